/** Keys as folders, a search among them, and one key with its value and history. */

import { html, useLayoutEffect, useRef, useState } from "./others/preact.js";
import { fromBase64, fromText, plain, shellWord, toBase64 } from "./bytes.js";
import { bytes as size, count } from "./format.js";
import { Copy } from "./frame.js";
import { Refused, about, ask } from "./gateway.js";
import { History } from "./history.js";
import { folderOf, linkTo, placeOf } from "./key-address.js";
import { list } from "./key-list.js";
import { Bytes, Command, Failure, Panel, Title, Wide, useAnswer } from "./parts.js";
import { Value } from "./value.js";

/** @typedef {{ key: Uint8Array, value: Uint8Array, created: number, changed: number, version: number, lease: string }} Pair */
/** @typedef {import("./key-address.js").Place} Place */

/** Folders in the path above a list. */
const PATH_MAX = 12;
const FIELDS = /** @type {const} */ (["prefix", "search", "revision"]);

const bytesOf = (/** @type {string} */ key) => fromBase64(btoa(key));
const textOf = (/** @type {string} */ key) => plain(bytesOf(key));

/** @param {any} kv @returns {Pair} */
export const pairOf = (kv) => ({
  key: fromBase64(kv.key),
  value: fromBase64(kv.value),
  created: Number(kv.create_revision ?? 0),
  changed: Number(kv.mod_revision ?? 0),
  version: Number(kv.version ?? 0),
  lease: String(kv.lease ?? "0"),
});

/** One key, as of a revision; 0 for now. @param {string} key in base64 @param {number} revision @param {AbortSignal} [signal] */
async function read(key, revision, signal) {
  const found = await ask("range", { key, revision }, signal);
  return found.kvs?.[0] ? pairOf(found.kvs[0]) : null;
}

/** @param {Place} place @param {AbortSignal} signal */
async function readChosen({ keyspace, revision, key }, signal) {
  if (!keyspace) return read(btoa(key ?? ""), Number(revision), signal);
  const { results } = await ask("ranged", { keyspace, operations: [{ get: { key: btoa(key ?? "") } }] }, signal);
  return results[0].found.pairs?.map(pairOf)[0] ?? null;
}

/** @param {Place} place @param {string} name @param {string} rest */
const command = ({ keyspace }, name, rest) => `flotilla ${name} --endpoints ${location.origin}${keyspace && ` -k ${shellWord(bytesOf(keyspace))}`} ${rest}`;

/** @param {{ place: Place }} props */
function Chosen({ place }) {
  const { keyspace, revision, key } = place;
  const { answer, error, isAsking, again } = useAnswer((signal) => readChosen(place, signal), []);
  if (error) return html`<${Failure} error=${error} again=${again} />`;
  const name = html`<h2 class="key"><${Bytes} of=${bytesOf(key ?? "")} most=${4096} /></h2>`;
  if (!answer) return html`<section class="panel">${name}<p class="empty">${isAsking ? "Reading …" : "This key does not exist."}</p></section>`;
  const word = shellWord(answer.key);
  const revisions = keyspace ? [] : [[count(answer.changed), "modified at revision"], [count(answer.created), "created at revision"], [count(answer.version), "times written"]];
  return html`<section class="panel">${name}
      <div class="facts wrap">${[...revisions, [size(answer.value.length), "value"]].map(([value, what]) => html`<div><b>${value}</b><span>${what}</span></div>`)}
        ${answer.lease === "0" ? null : html`<div><b class="mono">${BigInt(answer.lease).toString(16)}</b><span>expires with this lease</span></div>`}
        <div class="push"><${Copy} text=${new URL(linkTo({ keyspace, revision, key }), location.href).href} what="this key" say="Copy link" /></div></div>
      <${Value} of=${answer.value} key=${answer.changed} />
      <div class="body"><${Command} before="Read it:" text=${word && command(place, "get", `-- ${word}`)} />${word ? html`<${Command} before="Delete it:" text=${command(place, "del", `-- ${word}`)} />` : null}</div>
    </section>${keyspace ? null : html`<${History} of=${answer} read=${read} key=${answer.changed} />`}`;
}

/** A link to each folder above the list. @param {{ place: Place }} props */
function Path({ place: { keyspace, range, revision, prefix } }) {
  const link = (/** @type {string} */ to, /** @type {unknown} */ name) => html`<a href=${linkTo({ keyspace, range, revision, prefix: to })}>${name}</a>`;
  const parts = [...prefix.matchAll(/[^/]*\/|[^/]+/g)].slice(-PATH_MAX);
  return html`<p class="path mono">${range ? html`<a href=${linkTo({ keyspace })}>All ranges</a>` : null}${link("", range ? `Range ${textOf(range)}` : "All keys")}${parts.map(({ 0: part, index }) =>
    link(prefix.slice(0, index) + part, html`<${Bytes} of=${bytesOf(part)} most=${64} />`))}</p>`;
}

/** @param {{ place: Place, of: Awaited<ReturnType<typeof list>> }} props */
function Rows({ place, of: { rows, seen, isFlat, next } }) {
  const { keyspace, range, revision, prefix, search, from } = place;
  const keys = (/** @type {number} */ number, more = "") => `${count(number)}${more} ${number === 1 && !more ? "key" : "keys"}`;
  const row = (/** @type {import("./key-list.js").Row} */ one) => {
    const isChosen = !one.keys && one.key === place.key;
    const name = (!isFlat && one.key.slice(folderOf(prefix).length)) || one.key;
    return html`<tr key=${one.key} class=${isChosen ? "chosen" : ""}>
      <td class="keys"><a class=${`link mono ${one.keys ? "folder" : ""}`} aria-current=${isChosen}
        href=${linkTo(one.keys ? { keyspace, range, revision, prefix: one.key } : { ...place, key: one.key })}><${Bytes} of=${bytesOf(name)} most=${256} /></a></td>
      ${one.keys ? html`<td class="num dim" colspan="2">${keys(one.keys, one.hasMore ? "+" : "")}</td>`
      : keyspace ? html`<td class="num">${size(atob(one.kv.value ?? "").length)}</td>`
      : html`<td class="num">${count(one.kv.version)}</td><td class="num dim">${count(one.kv.mod_revision)}</td>`}</tr>`;
  };
  const isFiltered = search || (isFlat && prefix);
  const note = isFiltered ? `${count(rows.length)} found in ${keys(seen)}` : `${count(rows.length)} shown`;
  return html`<${Panel} title="Keys" note=${from ? `${note}, continued` : note}><${Path} place=${place} />
    ${rows.length
      ? html`<${Wide} label="Keys"><table><thead><tr><th>Key</th>${(keyspace ? ["Size"] : ["Version", "Modified at"]).map((name) => html`<th class="num">${name}</th>`)}</tr></thead>
          <tbody>${rows.map(row)}</tbody></table><//>`
      : next ? null
      : from ? html`<p class="empty">No more keys found.</p>`
      : search || range || revision ? html`<p class="empty">No keys found.</p>`
      : prefix ? html`<p class="empty">No key has this prefix. <a href=${linkTo({ keyspace, search: prefix })}>Search all keys for it</a></p>`
      : html`<p class="empty">There are no keys. <code>${command(place, "put", "greeting hello")}</code> writes one.</p>`}
    ${next ? html`<p class="rest" role="status">The ${isFiltered ? "search" : "list"} stopped before the last key. <a href=${linkTo({ ...place, from: next })}>Continue</a></p>` : null}<//>`;
}

/** @param {{ place: Place }} props */
function Browser({ place }) {
  const { answer, error, again } = useAnswer((signal) => list(place, signal), []);
  const failure = error ? html`<${Failure} error=${error} again=${again} />` : null;
  if (error instanceof Refused && error.kind === "login") return failure;
  // A user may be allowed to read a key, but not its folder.
  return html`<div class="two">${failure ?? (answer ? html`<${Rows} place=${place} of=${answer} />` : html`<${Panel} title="Keys" note="Reading …" />`)}
    <div class="col" aria-live="polite">${place.key === null
      ? html`<section class="panel"><p class="empty">Choose a key to see its value.</p></section>`
      : html`<${Chosen} key=${place.key} place=${place} />`}</div></div>`;
}

export function Keys() {
  const place = placeOf(location.hash);
  const [times, repeat] = useState(0);
  const ranged = useAnswer(async (signal) => ((await about).ranges ? ask("ranges", {}, signal) : null), []);
  const names = new Set(["", place.keyspace, ...(ranged.answer?.keyspaces ?? []).map((/** @type {any} */ one) => one.name)]);
  const submit = (/** @type {SubmitEvent} */ event) => {
    event.preventDefault();
    const form = new FormData(/** @type {HTMLFormElement} */ (event.currentTarget));
    // A field shows some bytes as escapes. They stay the same bytes unless the user edits it.
    const [prefix = "", search = "", revision = ""] = FIELDS.map((name) => {
      const text = String(form.get(name) ?? "");
      return text === textOf(place[name]) ? place[name] : atob(toBase64(fromText(text)));
    });
    const link = linkTo({ keyspace: place.keyspace, range: place.range, prefix, search, revision });
    if (link === location.hash) repeat(times + 1);
    else location.hash = link;
  };
  const fields = useRef(/** @type {any} */ (null));
  useLayoutEffect(() => {
    for (const name of FIELDS) if (fields.current[name]) fields.current[name].value = textOf(place[name]);
  }, [place.keyspace, ...FIELDS.map((name) => place[name])]);
  const field = (/** @type {string} */ name, /** @type {string} */ hint) => html`<input name=${name} class="mono" spellcheck=${false} autocomplete="off" placeholder=${hint} />`;
  return html`<${Title} title="Keys" note="Read with your permissions. This page never modifies keys." />
    <form class="panel ask" ref=${fields} onSubmit=${submit}>
      ${names.size > 1 ? html`<label>Keyspace <select onChange=${(/** @type {any} */ event) => (location.hash = linkTo({ keyspace: event.target.value }))}>
        ${[...names].map((name) => html`<option key=${name} value=${name} selected=${name === place.keyspace}>${name ? textOf(name) : "etcd’s keys"}</option>`)}</select></label>` : null}
      <label class="grow">Prefix ${field("prefix", "all keys")}</label>
      <label class="grow">Search ${field("search", "any part of a key")}</label>
      ${place.keyspace ? null : html`<label>As of revision <input name="revision" type="number" min="1" placeholder="newest" /></label>`}
      <button>Show</button></form>
    <${Browser} key=${times + linkTo({ ...place, key: null })} place=${place} />`;
}
