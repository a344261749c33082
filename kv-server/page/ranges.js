/** The ranges of each ranged keyspace, as a map by leader and as a table. */

import { html, useState } from "./others/preact.js";
import { fromBase64 } from "./bytes.js";
import { NONE, bytes as size, count } from "./format.js";
import { Refused, about, ask } from "./gateway.js";
import { linkTo } from "./key-address.js";
import { Bytes, Failure, Panel, Wide, Words, useAnswer, useEvery } from "./parts.js";

/** @typedef {import("./cluster.js").Member} Member */
/** @typedef {{ number: string, start?: string, end?: string, leader?: string, replicas?: string[] }} Range */
/** @typedef {{ name: string, hashed?: boolean, ranges?: Range[] }} Ranged */

/** Ranges that are shown at a time. */
const ROWS = 32;

/** A boundary: a key, a row of a database, or in a hashed keyspace two bytes of a hash before it.
 * @param {{ of?: string, hashed?: boolean, rows?: Record<string, string>, none: string }} props */
function Bound({ of, hashed, rows, none }) {
  if (!of) return html`<span class="dim">${none}</span>`;
  if (rows?.[of]) return html`<${Words} of=${rows[of]} most=${128} />`;
  const bytes = fromBase64(of);
  if (!hashed) return html`<${Bytes} of=${bytes} most=${128} />`;
  const hash = [...bytes.subarray(0, 2)].map((byte) => byte.toString(16).padStart(2, "0")).join("");
  return html`${hash} ${bytes.length > 2 ? html`<${Bytes} of=${bytes.subarray(2)} most=${128} />` : null}`;
}

/** A split changes the bounds, and so discards the size. @param {Range} range */
const idOf = ({ number, start, end }) => [number, start, end].join();

/** Measures ranges on request, one at a time: the server reads all their keys. */
function useSizes() {
  const [wanted, measure] = useState(/** @type {Range[]} */ ([]));
  const [sizes, know] = useState(/** @type {Record<string, string>} */ ({}));
  const state = useAnswer(async (signal) => {
    let failure = null;
    for (const range of wanted) {
      try {
        const { bytes = 0 } = await ask("measure", { range: range.number }, signal);
        know((last) => ({ ...last, [idOf(range)]: size(bytes) }));
      } catch (error) {
        // One unavailable range does not hide the sizes of the others.
        if (!(error instanceof Refused) || error.kind !== "other") throw error;
        failure ??= error;
      }
    }
    if (failure) throw failure;
  }, [wanted]);
  const start = (/** @type {Range[]} */ ranges) => {
    know({});
    measure(ranges);
  };
  return { ...state, isAsking: state.isAsking && wanted.length > 0, sizes, start };
}

/** @param {{ of: Ranged, members: Member[] }} props */
function Keyspace({ of, members }) {
  const [from, turn] = useState(0);
  const { sizes, start, error, isAsking, again } = useSizes();
  const sql = useAnswer((signal) => ask("sql", {}, signal), []).answer?.databases?.find((/** @type {any} */ one) => one.keyspace === of.name);
  const all = of.ranges ?? [];
  const described = useAnswer(async (signal) => (sql ? ask("tables", {}, signal) : null), [sql?.name, all.map(idOf).join()]).answer;
  const rows = described?.databases?.find((/** @type {any} */ one) => one.name === sql?.name)?.bounds;
  const title = sql ? `sql:${sql.name}` : of.name;
  const shown = all.slice(from, from + ROWS);
  // The gateway writes ids as decimal numbers, and health as hexadecimal ones.
  const place = (id = "0") => members.findIndex((member) => member.id === BigInt(id).toString(16));
  const name = (/** @type {string} */ id) => members[place(id)]?.name ?? BigInt(id).toString(16);
  const note = `${count(all.length)} ${all.length === 1 ? "range" : "ranges"}, ${of.hashed ? "sharded by key hash" : "sharded in key order"}`;
  const isLast = from + ROWS >= all.length;
  const more = html`<a href=${linkTo({ keyspace: of.name })}>Browse keys</a>
    <button title="Reads all keys of these ranges" onClick=${() => isAsking || start(shown)}>${isAsking ? "Measuring …" : "Measure sizes"}</button>
    ${all.length > ROWS ? html`<button onClick=${() => turn(isLast ? 0 : from + ROWS)}>${isLast ? "First" : "Next"} ${ROWS}</button>` : null}`;
  return html`<${Panel} title=${html`<${Words} of=${title} />`} note=${note} more=${more} class="ranges">
    ${error ? html`<div class="body"><${Failure} error=${error} again=${again} /></div>` : null}
    <div class="map" aria-hidden="true">${shown.map(({ number, leader }) =>
      html`<span key=${number} class=${leader ? `by${place(leader) % 4}` : "none"}>${leader ? name(leader) : "▲"}</span>`)}</div>
    <${Wide} label=${`Ranges of ${title}`}><table><thead><tr><th>Range</th><th>Size</th><th>From</th><th>Up to</th><th>Leader</th><th>Replicas</th></tr></thead>
      <tbody>${shown.map((range) => html`<tr key=${range.number}>
        <td class="mono">${of.hashed ? range.number : html`<a href=${linkTo({ keyspace: of.name, range: range.number })}>${range.number}</a>`}</td>
        <td>${sizes[idOf(range)] ?? NONE}</td>
        <td class="mono"><${Bound} of=${range.start} hashed=${of.hashed} rows=${rows} none="the start" /></td>
        <td class="mono"><${Bound} of=${range.end} hashed=${of.hashed} rows=${rows} none="the end" /></td>
        <td>${range.leader ? name(range.leader) : html`<span class="tag bad">▲ none</span>`}</td>
        <td class="dim">${(range.replicas ?? []).map(name).sort().join(", ")}</td></tr>`)}</tbody></table><//><//>`;
}

/** @param {{ members: Member[] }} props */
export function Ranges({ members }) {
  const { answer, error, isAsking, again } = useAnswer(async (signal) => ((await about).ranges ? ask("ranges", {}, signal) : null), []);
  useEvery(() => error || isAsking || again(), 2_000);
  if (error) return html`<h2 class="foot">Ranged keyspaces</h2><${Failure} error=${error} again=${again} />`;
  if (!answer) return null;
  const all = /** @type {Ranged[]} */ (answer.keyspaces ?? []);
  return html`${all.map((one) => html`<${Keyspace} key=${one.name} of=${one} members=${members} />`)}
    <p class="dim foot">A ranged keyspace shards its keys across many Raft groups: <code>flotilla ranges create NAME</code></p>`;
}
