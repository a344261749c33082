/** Keys by prefix, now or as of an earlier revision. Keys travel in the bodies of requests, never in an address. */

import { html, useState } from "./others/preact.js";
import { endOf, fromBase64, fromText, plain, shellWord, toBase64 } from "./bytes.js";
import { bytes as size, count } from "./format.js";
import { ask } from "./gateway.js";
import { History } from "./history.js";
import { Bytes, Command, Failure, Panel, Title, Wide, useAnswer } from "./parts.js";
import { Value } from "./value.js";

/** @typedef {{ key: Uint8Array, value: Uint8Array, created: number, changed: number, version: number, lease: string }} Pair */

/** Keys on the page at a time. */
const KEYS_MAX = 200;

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

/** `etcdctl` with the address of this server, where that is not the usual one. @param {string} rest */
export const etcdctl = (rest) => `etcdctl ${location.host === "127.0.0.1:2379" || location.host === "localhost:2379" ? "" : `--endpoints ${location.origin} `}${rest}`;

/** @param {{ asked: string, revision: number }} props */
function Chosen({ asked, revision }) {
  const { answer, error, isAsking, again } = useAnswer((signal) => read(asked, revision, signal), [asked, revision]);
  const key = fromBase64(asked);
  if (error) return html`<${Failure} error=${error} again=${again} />`;
  if (!answer) return html`<${Panel} title="Key"><p class="empty">${isAsking ? "Reading …" : "This key has been deleted."}</p><//>`;
  const word = shellWord(key);
  const facts = [[count(answer.changed), "modified at revision"], [count(answer.created), "created at revision"], [count(answer.version), "times written"], [size(answer.value.length), "value"]];
  return html`<section class="panel"><h2 class="key"><${Bytes} of=${key} most=${4096} /></h2>
      <div class="facts wrap">${facts.map(([value, name]) => html`<div><b>${value}</b><span>${name}</span></div>`)}
        ${answer.lease === "0" ? null : html`<div><b class="mono">${BigInt(answer.lease).toString(16)}</b><span>expires with this lease</span></div>`}</div>
      <${Value} of=${answer.value} key=${`${asked} ${answer.changed}`} />
      <div class="body"><${Command} before="Read it:" text=${word && etcdctl(`get -- ${word}`)} />${word ? html`<${Command} before="Delete it:" text=${etcdctl(`del -- ${word}`)} />` : null}</div>
    </section><${History} of=${answer} read=${read} key=${`${asked} ${answer.changed}`} />`;
}

/** @typedef {{ prefix: string, revision: number, from: string | null }} Question */

/** @param {Question} question @param {AbortSignal} signal */
async function list({ prefix, revision, from }, signal) {
  const begin = fromText(prefix);
  const all = begin.length === 0;
  const key = from ?? toBase64(all ? Uint8Array.of(0) : begin);
  const found = await ask("range", { key, range_end: toBase64(all ? Uint8Array.of(0) : endOf(begin)), revision, limit: KEYS_MAX, keys_only: true }, signal);
  return { keys: /** @type {any[]} */ (found.kvs ?? []).map(pairOf), count: Number(found.count ?? 0), revision: Number(found.header?.revision ?? 0) };
}

/** The first key that comes after this one. @param {Uint8Array} key */
const after = (key) => toBase64(Uint8Array.of(...key, 0));

export function Keys() {
  const [question, put] = useState(/** @type {Question} */ ({ prefix: "", revision: 0, from: null }));
  const [chosen, choose] = useState(/** @type {string | null} */ (null));
  const { answer, error, again } = useAnswer((signal) => list(question, signal), [question]);
  const submit = (/** @type {SubmitEvent} */ event) => {
    event.preventDefault();
    const form = new FormData(/** @type {HTMLFormElement} */ (event.currentTarget));
    choose(null);
    put({ prefix: String(form.get("prefix")), revision: Number(form.get("revision") || 0), from: null });
  };
  const keys = answer?.keys ?? [];
  const last = keys.at(-1);
  const hasMore = answer !== null && answer.count > keys.length;
  return html`<${Title} title="Keys" note="Read with your permissions. This page never modifies keys." />
    <form class="panel ask" onSubmit=${submit}>
      <label class="grow">Prefix <input name="prefix" class="mono" spellcheck=${false} autocomplete="off" placeholder="all keys" /></label>
      <label>As of revision <input name="revision" type="number" min="1" placeholder=${answer ? `${answer.revision}` : "newest"} /></label>
      <button>Show</button></form>
    ${error ? html`<${Failure} error=${error} again=${again} />` : null}
    ${answer
      ? html`<div class="two"><${Panel} title="Keys" note=${hasMore || question.from ? `${count(keys.length)} of ${count(answer.count)}${question.from ? " remaining" : ""}` : count(answer.count)}
          more=${hasMore && last ? html`<button class="small" onClick=${() => put({ ...question, from: after(last.key) })}>Next ${KEYS_MAX}</button>` : null}>
          ${keys.length === 0
            ? html`<p class="empty">No keys found. <code>${etcdctl("put greeting hello")}</code> writes one.</p>`
            : html`<${Wide} label="Keys"><table><thead><tr><th>Key</th><th class="num">Version</th><th class="num">Modified at</th></tr></thead>
                <tbody>${keys.map((one) => {
                  const id = toBase64(one.key);
                  const label = plain(one.key.subarray(0, 512)) || "empty";
                  return html`<tr key=${id} class=${id === chosen ? "chosen" : ""}>
                    <td class="keys"><button class="link mono" aria-pressed=${id === chosen} aria-label=${label} onClick=${() => choose(id)}>
                      <${Bytes} of=${one.key} most=${256} /></button></td>
                    <td class="num">${count(one.version)}</td><td class="num dim">${count(one.changed)}</td></tr>`;
                })}</tbody></table><//>`}<//>
          <div class="col" aria-live="polite">${chosen
            ? html`<${Chosen} key=${chosen} asked=${chosen} revision=${question.revision} />`
            : html`<section class="panel"><p class="empty">Choose a key to see its value and its history.</p></section>`}</div></div>`
      : null}`;
}
