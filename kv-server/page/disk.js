/** What this member has on its disk, and how fast that takes a sync. */

import { html } from "./others/preact.js";
import { fromText, shellWord } from "./bytes.js";
import { NONE, bytes, count, exactly, millis, moment } from "./format.js";
import { about, ask } from "./gateway.js";
import { Command, Failure, Panel, Title, Wide, useAnswer, useEvery } from "./parts.js";

/** @typedef {{ name: string, bytes: number, changed: number }} Stored */
/**
 * @typedef {{ free_bytes: number | null, syncs: { p50_ms: number, p99_ms: number, longest_ms: number } | null,
 *   segments: Stored[], snapshots: Stored[], segment_count: number, snapshot_count: number, log_bytes: number, snapshot_bytes: number, engine_bytes: number }} Disk
 */

/** The data directory as a word of a command, where this page may know it. @param {AbortSignal} signal */
async function place(signal) {
  const { calls, open } = await about;
  const settings = /** @type {import("./settings.js").Setting[]} */ (calls && open ? (await ask("settings", {}, signal)).settings : []);
  const dir = settings.find((one) => one.name === "data-dir")?.value;
  return dir ? shellWord(fromText(dir)) : null;
}

/** @param {{ title: string, note: string, files: Stored[], all: number }} props */
const Files = ({ title, note, files, all }) => html`<${Panel} title=${title} note=${note}>${files.length === 0
  ? html`<p class="empty">None.</p>`
  : html`<${Wide} label=${title}><table><thead><tr><th>File</th><th class="num">Size</th><th class="num">Modified</th></tr></thead>
      <tbody>${files.map((file) => html`<tr key=${file.name}><td class="mono">${file.name}</td><td class="num">${bytes(file.bytes)}</td>
        <td class="num dim" title=${exactly(file.changed)}>${moment(file.changed, Date.now() / 1000)}</td></tr>`)}</tbody></table><//>
      ${all > files.length ? html`<p class="empty">The newest ${count(files.length)} of ${count(all)}.</p>` : null}`}<//>`;

export function Disk() {
  const { answer, error, again } = useAnswer((signal) => ask("disk", {}, signal), []);
  const { answer: known } = useAnswer(place, []);
  const dir = known ?? "DATA_DIR";
  useEvery(again, 5_000);
  const disk = /** @type {Disk | null} */ (answer);
  if (!disk) return html`<${Title} title="Log and disk" />${error ? html`<${Failure} error=${error} again=${again} />` : null}`;
  const facts = [
    [bytes(disk.free_bytes), "free disk space"],
    [bytes(disk.log_bytes), "log"],
    [bytes(disk.engine_bytes), "keys and tables"],
    [bytes(disk.snapshot_bytes), "snapshots"],
    [disk.syncs ? millis(disk.syncs.p50_ms) : NONE, "median sync"],
    [disk.syncs ? millis(disk.syncs.p99_ms) : NONE, "99 of 100 syncs"],
    [disk.syncs ? millis(disk.syncs.longest_ms) : NONE, "longest sync"],
  ];
  return html`<${Title} title="Log and disk" note="This member only. Sync times cover the last minute." />
    <section class="panel facts wrap">${facts.map(([value, name]) => html`<div><b>${value}</b><span>${name}</span></div>`)}</section>
    <${Files} title="Log" note="A write is durable on this member once it is synced to the newest segment." files=${disk.segments} all=${disk.segment_count} />
    <${Files} title="Snapshots" note="Full copies of the state, for members that are too far behind the log." files=${disk.snapshots} all=${disk.snapshot_count} />
    <${Panel} title="Inspect"><div class="body"><${Command} before="Read the log:" text=${`flotilla log show ${dir}`} />
      <${Command} before="Verify it:" text=${`flotilla log verify ${dir}`} /></div><//>`;
}
