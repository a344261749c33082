/** The services of Consul's clients with their health, and the keys that sessions hold as locks. */

import { html, useState } from "./others/preact.js";
import { fromBase64 } from "./bytes.js";
import { count } from "./format.js";
import { ask } from "./gateway.js";
import { Bytes, Failure, Panel, Title, Wide, Words, useAnswer, useEvery } from "./parts.js";

/** @typedef {"passing" | "warning" | "critical"} Status */
/** @typedef {{ id: string, node: string, address: string, port: number, status: Status, checks: { name: string, status: Status, output: string }[] }} Instance */
/** @typedef {{ name: string, tags: string[], count: number, instances: Instance[] }} Service */
/** @typedef {{ key: string, session: string, name: string, node: string }} Lock */
/** @typedef {{ name: string, service_count: number, services: Service[], locks: Lock[], more_locks: boolean }} Datacenter */

const SIGNS = /** @type {const} */ ({ passing: ["●", "ok"], warning: ["▲", "warn"], critical: ["■", "bad"] });

/** @param {{ of: Status, children?: import("./parts.js").Child }} props */
function Health({ of, children }) {
  const [sign, kind] = SIGNS[of] ?? SIGNS.critical;
  return html`<span class=${`tag ${kind}`}>${sign} ${children ?? of}</span>`;
}

/** The worst state that there is, and how many instances have it. @param {{ of: Service }} props */
function Summary({ of }) {
  const having = (/** @type {Status} */ status) => of.instances.filter((one) => one.status === status).length;
  const worst = /** @type {Status[]} */ (["critical", "warning"]).find(having) ?? "passing";
  const [some, all] = [having(worst), of.instances.length];
  return html`<${Health} of=${worst}>${some === all ? "" : `${count(some)} of ${count(all)} `}${worst}<//>`;
}

/** @param {{ of: Service }} props */
const Chosen = ({ of }) => html`<${Panel} title=${html`<${Words} of=${of.name} />`} note=${of.count > of.instances.length ? `${count(of.instances.length)} of ${count(of.count)}` : count(of.count)}>
  <${Wide} label="Instances"><table><thead><tr><th>Instance</th><th>Node</th><th>Address</th><th>Health</th></tr></thead>
    <tbody>${of.instances.map((one) => html`<tr key=${`${one.node} ${one.id}`}><td class="mono"><${Words} of=${one.id} /></td><td><${Words} of=${one.node} /></td>
      <td class="mono"><${Words} of=${one.port ? `${one.address}:${one.port}` : one.address} /></td>
      <td class="checks">${one.checks.length === 0 ? html`<span class="dim">no checks</span>` : one.checks.map((check) => html`<div><${Health} of=${check.status} /> <${Words} of=${check.name} />
        ${check.status !== "passing" && check.output ? html`<span class="dim"> <${Words} of=${check.output} /></span>` : null}</div>`)}</td></tr>`)}</tbody></table><//><//>`;

/** @param {{ of: Datacenter }} props */
function Content({ of }) {
  const [chosen, choose] = useState(/** @type {string | null} */ (null));
  const one = of.services.find((service) => service.name === chosen);
  const all = of.service_count > of.services.length ? `${count(of.services.length)} of ${count(of.service_count)}` : count(of.service_count);
  return html`<div class="two"><${Panel} title="Services" note=${all}>${of.services.length === 0
        ? html`<p class="empty">No services are registered.</p>`
        : html`<${Wide} label="Services"><table><thead><tr><th>Name</th><th>Health</th><th class="num">Instances</th><th>Tags</th></tr></thead>
            <tbody>${of.services.map((service) => html`<tr key=${service.name} class=${service.name === chosen ? "chosen" : ""}>
              <td><button class="link" aria-pressed=${service.name === chosen} onClick=${() => choose(service.name)}><${Words} of=${service.name} /></button></td>
              <td><${Summary} of=${service} /></td><td class="num">${count(service.count)}</td>
              <td class="dim">${service.tags.map((tag, at) => html`${at ? ", " : ""}<${Words} of=${tag} />`)}</td></tr>`)}</tbody></table><//>`}<//>
      <div class="col" aria-live="polite">${one ? html`<${Chosen} of=${one} />` : html`<section class="panel"><p class="empty">Choose a service to see where it runs.</p></section>`}</div></div>
    <${Panel} title="Locks" note=${of.more_locks ? `the first ${count(of.locks.length)}` : count(of.locks.length)}>${of.locks.length === 0
      ? html`<p class="empty">No session holds a key.</p>`
      : html`<${Wide} label="Locks"><table><thead><tr><th>Key</th><th>Held by</th><th>Node</th><th>Session</th></tr></thead>
          <tbody>${of.locks.map((lock) => html`<tr key=${lock.key}><td class="keys mono"><${Bytes} of=${fromBase64(lock.key)} most=${256} /></td>
            <td>${lock.name ? html`<${Words} of=${lock.name} />` : html`<span class="dim">no name</span>`}</td><td><${Words} of=${lock.node} /></td>
            <td class="mono dim"><${Words} of=${lock.session} /></td></tr>`)}</tbody></table><//>`}<//>`;
}

export function Services() {
  const { answer, error, again } = useAnswer((signal) => ask("services", {}, signal), []);
  const [chosen, choose] = useState(0);
  useEvery(() => error || again(), 2_000);
  const all = /** @type {Datacenter[]} */ (answer?.datacenters ?? []);
  const one = all[chosen] ?? all[0];
  return html`<${Title} title="Services" note="As Consul's clients see them." />
    ${error ? html`<${Failure} error=${error} again=${again} />` : null}
    ${answer?.protected ? html`<div class="notice"><p><b>ACLs protect these services.</b> List them with your token: <code>consul catalog services</code></p></div>` : null}
    ${all.length > 1
      ? html`<p class="spans" role="group" aria-label="Datacenters">${all.map(({ name }, at) => html`<button class="link" aria-pressed=${all[at] === one} onClick=${() => choose(at)}><${Words} of=${name} /></button>`)}</p>`
      : null}
    ${one ? html`<${Content} key=${one.name} of=${one} />` : null}`;
}
