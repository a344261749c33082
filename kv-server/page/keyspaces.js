/** The keyspaces of the cluster, each replicated by a group of its own, and below them the ranged ones. */

import { html } from "./others/preact.js";
import { NONE, bytes, rate } from "./format.js";
import { Panel, Title, Wide, useCluster } from "./parts.js";
import { Ranges } from "./ranges.js";

/** Above this part of its quota a keyspace asks for attention. */
const HOT = 0.8;

/** @param {{ of: import("./cluster.js").Keyspace }} props */
export function Quota({ of }) {
  if (!of.quota_bytes) return html`<span class="dim">no quota</span>`;
  const part = of.size_bytes / of.quota_bytes;
  const percent = Math.round(100 * part);
  return html`<span class="meter" aria-hidden="true"><i class=${part > HOT ? "hot" : ""} style=${{ width: `${Math.min(100, percent)}%` }}></i></span><b>${percent} %</b>`;
}

export function Keyspaces() {
  const { cluster } = useCluster();
  const all = cluster?.keyspaces ?? [];
  const hasRates = all.some((one) => typeof one.requests_per_second === "number");
  return html`<${Title} title="Keyspaces" note="Each keyspace has its own keys, users, revisions and leader." />
    <${Panel} title="Single-group keyspaces" note=${`${all.length}`}>
      <${Wide} label="Keyspaces"><table><thead><tr><th>Name</th><th>Leader</th>${hasRates ? html`<th class="num">Requests</th>` : null}
        <th class="num">Size</th><th class="num">Quota</th><th class="num">In use</th></tr></thead><tbody>
        ${all.map((one) => html`<tr key=${one.name}><td><b>${one.name}</b></td>
          <td>${one.leader ?? html`<span class="tag bad">▲ none</span>`}</td>${hasRates ? html`<td class="num">${rate(one.requests_per_second)}</td>` : null}
          <td class="num">${bytes(one.size_bytes)}</td><td class="num">${one.quota_bytes ? bytes(one.quota_bytes) : NONE}</td>
          <td class="num q"><${Quota} of=${one} /></td></tr>`)}
      </tbody></table><//>
    <//>
    <p class="dim foot">To serve another keyspace on its own address: <code>flotilla server --keyspace NAME=URL</code></p>
    <${Ranges} members=${cluster?.members ?? []} />`;
}
