/** Leases with the time that is left, and the keys that end with them. */

import { html, useState } from "./others/preact.js";
import { fromBase64 } from "./bytes.js";
import { count, span } from "./format.js";
import { ask } from "./gateway.js";
import { Bytes, Command, Failure, Panel, Title, Wide, useAnswer, useEvery } from "./parts.js";

/** Leases whose time is asked for, and keys of one that are shown. */
const [LEASES_MAX, KEYS_MAX] = [100, 20];
/** How many questions are under way at a time. */
const AT_ONCE = 4;

/** @typedef {{ id: string, granted: number, left: number, keys: Uint8Array[] }} Lease */

/** @param {AbortSignal} signal */
async function look(signal) {
  const ids = ((await ask("leases", {}, signal)).leases ?? []).map((/** @type {any} */ lease) => String(lease.ID));
  /** @type {Lease[]} */
  const leases = [];
  const wanted = ids.slice(0, LEASES_MAX);
  const next = async () => {
    for (let id = wanted.shift(); id !== undefined; id = wanted.shift()) {
      const found = await ask("lease", { ID: id, keys: true }, signal);
      const left = Number(found.TTL ?? 0);
      if (left >= 0) leases.push({ id, granted: Number(found.grantedTTL ?? 0), left, keys: (found.keys ?? []).map(fromBase64) });
    }
  };
  await Promise.all(Array.from({ length: AT_ONCE }, next));
  leases.sort((one, other) => one.left - other.left);
  return { leases, all: ids.length };
}

export function Leases() {
  const { answer, error, again } = useAnswer(look, []);
  const [chosen, choose] = useState(/** @type {string | null} */ (null));
  useEvery(() => error || again(), 5_000);
  const name = (/** @type {string} */ id) => BigInt(id).toString(16).padStart(16, "0");
  const rows = answer?.leases ?? [];
  const one = rows.find((lease) => lease.id === chosen);
  return html`<${Title} title="Leases" note="When a lease expires, its keys are deleted." />
    ${error ? html`<${Failure} error=${error} again=${again} />` : null}
    ${answer
      ? html`<${Panel} title="All" note=${answer.all > rows.length ? `${count(rows.length)} of ${count(answer.all)}` : count(answer.all)}>
          ${rows.length === 0 ? html`<p class="empty">No leases. <code>etcdctl lease grant 60</code> creates one.</p>` : html`<${Wide} label="Leases"><table>
            <thead><tr><th>Lease</th><th class="num">Time left</th><th class="num">TTL</th><th>Keys</th></tr></thead>
            <tbody>${rows.map((lease) => html`<tr key=${lease.id}><td><button class="link mono" aria-pressed=${lease.id === chosen} onClick=${() => choose(lease.id)}>${name(lease.id)}</button></td>
              <td class="num">${span(lease.left)}</td><td class="num dim">${span(lease.granted)}</td>
              <td class="keys">${lease.keys.length === 0 ? html`<span class="dim">none</span>` : lease.keys.slice(0, KEYS_MAX).map((key) => html`<${Bytes} of=${key} most=${64} />`)}
                ${lease.keys.length > KEYS_MAX ? html`<span class="dim">and ${count(lease.keys.length - KEYS_MAX)} more</span>` : null}</td></tr>`)}</tbody></table><//>`}
        <//>`
      : null}
    ${one ? html`<${Panel} title=${`Lease ${name(one.id)}`}><div class="body"><${Command} before="Revoke it and delete its keys:" text=${`etcdctl lease revoke ${name(one.id)}`} /></div><//>` : null}`;
}
