/** Changes of keys as they happen, or from an earlier revision on. */

import { html, useEffect, useRef, useState } from "./others/preact.js";
import { endOf, fromText, toBase64 } from "./bytes.js";
import { count } from "./format.js";
import { watch } from "./gateway.js";
import { pairOf } from "./keys.js";
import { Bytes, Failure, Panel, Title, Wide } from "./parts.js";

/** Changes that stay on the page; older ones make room. */
const CHANGES_MAX = 200;
/** The page is drawn so often at most, however many changes come. */
const DRAW_MS = 200;

/** @typedef {{ number: number, isDelete: boolean, pair: import("./keys.js").Pair }} Change */
/** @typedef {{ prefix: string, revision: number }} Question */

export function Watch() {
  const [question, put] = useState(/** @type {Question | null} */ (null));
  const [shown, show] = useState(/** @type {Change[]} */ ([]));
  const [error, fail] = useState(/** @type {unknown} */ (null));
  const [gone, tellGone] = useState(0);
  const seen = useRef(0);
  useEffect(() => {
    if (!question) return;
    const end = new AbortController();
    /** @type {Change[]} */
    let newest = [];
    seen.current = 0;
    show([]);
    fail(null);
    tellGone(0);
    let timer = 0;
    const draw = () => {
      timer = 0;
      show(newest);
    };
    const begin = fromText(question.prefix);
    const all = begin.length === 0;
    const what = { key: toBase64(all ? Uint8Array.of(0) : begin), range_end: toBase64(all ? Uint8Array.of(0) : endOf(begin)), start_revision: question.revision };
    const run = async () => {
      for await (const answer of watch(what, end.signal)) {
        if (answer.canceled) {
          if (answer.compact_revision) tellGone(Number(answer.compact_revision));
          else fail(new Error(answer.cancel_reason || "the server ended the watch"));
          return put(null);
        }
        for (const event of answer.events ?? []) newest = [{ number: ++seen.current, isDelete: event.type === "DELETE", pair: pairOf(event.kv) }, ...newest.slice(0, CHANGES_MAX - 1)];
        timer ||= setTimeout(draw, DRAW_MS);
      }
      if (!end.signal.aborted) throw new Error("the server ended the watch");
    };
    run().catch((error) => {
      if (end.signal.aborted) return;
      fail(error);
      put(null);
    });
    return () => {
      end.abort();
      clearTimeout(timer);
    };
  }, [question]);
  const submit = (/** @type {SubmitEvent} */ event) => {
    event.preventDefault();
    const form = new FormData(/** @type {HTMLFormElement} */ (event.currentTarget));
    put(question ? null : { prefix: String(form.get("prefix")), revision: Number(form.get("revision") || 0) });
  };
  return html`<${Title} title="Watch" note="Changes to keys, as they are committed." />
    <form class="panel ask" onSubmit=${submit}>
      <label class="grow">Prefix <input name="prefix" class="mono" spellcheck=${false} autocomplete="off" placeholder="all keys" disabled=${!!question} /></label>
      <label>From revision <input name="revision" type="number" min="1" placeholder="now" disabled=${!!question} /></label>
      <button>${question ? "Stop" : "Watch"}</button></form>
    ${error ? html`<${Failure} error=${error} again=${() => fail(null)} />` : null}
    ${gone ? html`<div class="notice" role="alert"><p><b>History goes back to revision ${count(gone)}.</b> Earlier revisions have been compacted.</p></div>` : null}
    ${question || shown.length > 0
      ? html`<${Panel} title="Changes" note=${question ? `${count(seen.current)} so far` : `${count(seen.current)}, stopped`}>
          ${shown.length === 0
            ? html`<p class="empty">Nothing has changed yet.</p>`
            : html`<${Wide} label="Changes"><table><thead><tr><th class="num">Revision</th><th>Change</th><th>Key</th><th>Value</th></tr></thead>
                <tbody>${shown.map(({ number, isDelete, pair }) => html`<tr key=${number}><td class="num">${count(pair.changed)}</td>
                  <td><span class=${`tag ${isDelete ? "bad" : ""}`}>${isDelete ? "− deleted" : pair.version === 1 ? "+ created" : "written"}</span></td>
                  <td class="keys half mono"><${Bytes} of=${pair.key} most=${256} /></td>
                  <td class="keys half mono dim">${isDelete ? "" : html`<${Bytes} of=${pair.value} most=${256} />`}</td></tr>`)}</tbody></table><//>`}<//>`
      : null}`;
}
