/** A value as text, as JSON or in hex. */

import { html, useState } from "./others/preact.js";
import { fromText, hex, indented, isText, pieces } from "./bytes.js";
import { bytes as size } from "./format.js";
import { Bytes } from "./parts.js";

/** More of a value is not shown: a long one would hold the page up. It can be saved. */
export const SHOWN_MAX = 64 << 10;

/** @typedef {"text" | "json" | "hex"} Form */
const FORMS = /** @type {[Form, string][]} */ ([["text", "Text"], ["json", "JSON"], ["hex", "Hex"]]);

/** The start of a value as lines of text. @param {Uint8Array} value @param {Form} form */
export function linesOf(value, form) {
  const shown = value.subarray(0, SHOWN_MAX);
  const json = form === "json" && value.length <= SHOWN_MAX ? indented(value) : null;
  if (form === "hex") return hex(shown);
  return pieces(json === null ? shown : fromText(json), { lines: true }).map((piece) => piece.text).join("");
}

/** The form that says most. @param {Uint8Array} value @returns {Form} */
export function bestForm(value) {
  if (!isText(value)) return "hex";
  return /^\s*[{[]/.test(new TextDecoder().decode(value.subarray(0, 64))) && value.length <= SHOWN_MAX && indented(value) !== null ? "json" : "text";
}

/** Under a name that does not come from the data. @param {Uint8Array} value */
function save(value) {
  const url = URL.createObjectURL(new Blob([Uint8Array.from(value)], { type: "application/octet-stream" }));
  const link = document.createElement("a");
  [link.href, link.download] = [url, "value.bin"];
  link.click();
  setTimeout(() => URL.revokeObjectURL(url), 10_000);
}

/** @param {{ form: Form, choose: (form: Form) => void }} props */
export const Forms = ({ form, choose }) =>
  html`<span class="spans" role="group" aria-label="Show values as">${FORMS.map(
    ([name, words]) => html`<button class="link" aria-pressed=${name === form} onClick=${() => choose(name)}>${words}</button>`,
  )}</span>`;

/** @param {{ of: Uint8Array }} props */
export function Value({ of }) {
  const [form, choose] = useState(/** @type {Form | null} */ (null));
  const shown = form ?? bestForm(of);
  const json = shown === "json" && of.length <= SHOWN_MAX ? indented(of) : null;
  const note = shown === "json" && json === null ? "This value is not JSON, or is too long to validate." : of.length > SHOWN_MAX ? `The first ${size(SHOWN_MAX)} of ${size(of.length)}.` : "";
  return html`<div class="value-head"><${Forms} form=${shown} choose=${choose} /><span class="dim">${note}</span>
      <button class="small push" onClick=${() => save(of)}>Save as a file</button></div>
    <pre class="value" tabindex="0" aria-label="Value">${shown === "hex"
      ? hex(of.subarray(0, SHOWN_MAX))
      : html`<${Bytes} of=${json === null ? of.subarray(0, SHOWN_MAX) : fromText(json)} most=${4 * SHOWN_MAX} lines=${true} />`}</pre>`;
}
