/** This member's slowest SQL statements, and the databases with their tables and the tables' ranges. */

import { html } from "./others/preact.js";
import { NONE, count, exactly, millis, moment } from "./format.js";
import { ask } from "./gateway.js";
import { Failure, Panel, Title, Wide, Words, useAnswer, useCluster, useEvery } from "./parts.js";

/** @typedef {{ at: number, took_ms: number, database: string, text: string }} Slow */
/** @typedef {{ schema: string, table: string, rows?: string, columns?: string, key?: string, range_id: string, start_key?: string, end_key?: string, leader?: string, replicas: string }} Range */
/** @typedef {{ name: string, ranges?: Range[], more?: boolean, error?: string }} Database */

/** @param {{ of: Slow[] }} props */
const Statements = ({ of }) => html`<${Panel} title="Slowest statements" note="this member, last hour">${of.length === 0
  ? html`<p class="empty">No statement took 10 ms or more.</p>`
  : html`<${Wide} label="Slowest statements"><table><thead><tr><th class="num">Took</th><th>Statement</th><th>Database</th><th class="num">Finished</th></tr></thead>
      <tbody>${of.map((one) => html`<tr><td class="num"><b>${millis(one.took_ms)}</b></td>
        <td class="keys mono">${one.text ? html`<${Words} of=${one.text} most=${2048} />` : html`<span class="dim">unknown</span>`}</td>
        <td><${Words} of=${`sql:${one.database}`} /></td>
        <td class="num dim" title=${exactly(one.at)}>${moment(one.at, Date.now() / 1000)}</td></tr>`)}</tbody></table><//>`}<//>`;

/** @param {{ of: Database }} props */
function Tables({ of }) {
  const members = useCluster().cluster?.members ?? [];
  const name = (/** @type {string} */ id) => members.find((member) => member.id === id)?.name ?? id;
  const bound = (/** @type {Range} */ range, /** @type {string | undefined} */ values, /** @type {string} */ none) =>
    html`<td class="mono">${values === undefined ? html`<span class="dim">${none}</span>`
      : html`<${Words} of=${range.key ? `${range.key} = ${values}` : values} most=${128} />`}</td>`;
  const contents = (/** @type {Range} */ range) => range.start_key !== undefined ? html`<td></td><td></td>`
    : html`<td class="dim"><${Words} of=${range.columns ?? ""} most=${256} /></td>
      <td class="num" title="As of the last ANALYZE">${range.rows === undefined ? NONE : count(Number(range.rows))}</td>`;
  const ranges = of.ranges ?? [];
  const tables = ranges.filter((range) => range.start_key === undefined).length;
  const note = of.error ? "" : `${of.more ? "the first " : ""}${count(tables)} ${tables === 1 ? "table" : "tables"}`;
  return html`<${Panel} title=${html`<${Words} of=${`sql:${of.name}`} />`} note=${note}>${ranges.length === 0
    ? html`<p class="empty"><${Words} of=${of.error ?? "It has no tables."} /></p>`
    : html`<${Wide} label="Tables"><table><thead><tr><th>Table</th><th>Columns</th><th class="num">Rows</th><th>Range</th><th>From</th><th>Up to</th><th>Leader</th><th>Replicas</th></tr></thead>
        <tbody>${ranges.map((range) => html`<tr><td class=${range.start_key === undefined ? "" : "dim"}><${Words} of=${`${range.schema}.${range.table}`} /></td>
          ${contents(range)}<td class="mono">${range.range_id}</td>${bound(range, range.start_key, "the start")}${bound(range, range.end_key, "the end")}
          <td>${range.leader ? name(range.leader) : html`<span class="tag bad">▲ none</span>`}</td>
          <td class="dim">${range.replicas.split(",").map(name).sort().join(", ")}</td></tr>`)}</tbody></table><//>`}<//>`;
}

export function Sql() {
  // Two requests, because the statements can be listed even while the cluster has no majority.
  const slow = useAnswer((signal) => ask("statements", {}, signal), []);
  const tables = useAnswer((signal) => ask("tables", {}, signal), []);
  const error = slow.error ?? tables.error;
  useEvery(() => [slow, tables].forEach((one) => one.error || one.isAsking || one.again()), 10_000);
  const title = html`<${Title} title="SQL" note="Databases, their tables, and the ranges that hold the tables’ rows." />`;
  if (String(error).endsWith("status 404")) return html`${title}<div class="notice"><p>This member does not serve SQL.</p></div>`;
  const databases = /** @type {Database[] | undefined} */ (tables.answer?.databases);
  return html`${title}
    ${error ? html`<${Failure} error=${error} again=${() => [slow, tables].forEach((one) => one.again())} />` : null}
    ${databases?.map((one) => html`<${Tables} key=${one.name} of=${one} />`)}
    ${databases?.length === 0 ? html`<${Panel} title="Databases"><p class="empty">There are no tables yet. Create one with <code>flotilla sql</code>.</p><//>` : null}
    ${slow.answer ? html`<${Statements} of=${slow.answer.statements} />` : null}`;
}
