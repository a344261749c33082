/** The earlier revisions of a key, each with what it changed, as far as history goes back. */

import { html, useEffect, useState } from "./others/preact.js";
import { toBase64 } from "./bytes.js";
import { changes } from "./changes.js";
import { bytes as size, count } from "./format.js";
import { Panel } from "./parts.js";
import { Forms, bestForm, linesOf } from "./value.js";

/** @typedef {import("./keys.js").Pair} Pair */

/** Revisions that are asked for at a time, and lines that are shown of each. */
const [STEP, LINES_MAX] = [10, 60];

/** Without an earlier value there is nothing to compare with. @param {{ from: Pair | null, to: Pair, form: import("./value.js").Form }} props */
function Change({ from, to, form }) {
  const next = linesOf(to.value, form);
  const sign = to.created === to.changed ? "+" : " ";
  const lines = from ? changes(linesOf(from.value, form), next) : next.split("\n").map((text) => ({ sign, text }));
  return html`<pre class="changes">${lines.slice(0, LINES_MAX).map(({ sign, text }) => {
    const kind = sign === "+" ? "added" : sign === "-" ? "removed" : "same";
    return html`<span class=${kind}><b>${sign} </b>${text.slice(0, 2_000)}${"\n"}</span>`;
  })}${lines.length > LINES_MAX ? html`<span class="same">… ${count(lines.length - LINES_MAX)} more lines</span>` : null}</pre>`;
}

/** @param {{ of: Pair, read: (key: string, revision: number) => Promise<Pair | null> }} props */
export function History({ of, read }) {
  const [older, add] = useState(/** @type {Pair[]} */ ([]));
  const [end, stop] = useState("");
  const [form, choose] = useState(() => bestForm(of.value));
  const [wanted, want] = useState(STEP);
  useEffect(() => {
    let isOver = false;
    const found = [...older];
    const look = async () => {
      while (!isOver && found.length < wanted) {
        const last = found.at(-1) ?? of;
        if (last.changed === last.created) return stop("created");
        const one = await read(toBase64(of.key), last.changed - 1);
        if (!one) return stop("created");
        found.push(one);
        if (!isOver) add([...found]);
      }
    };
    look().catch((error) => isOver || stop(String(error.message)));
    return () => {
      isOver = true;
    };
  }, [wanted]);
  const all = [of, ...older];
  const isCreated = end === "created";
  // While there may be an older one, the last is there to be compared with.
  const known = end ? all : all.slice(0, -1);
  return html`<${Panel} title="History" note=${of.version === 1 ? "written once" : `written ${count(of.version)} times`} more=${html`<${Forms} form=${form} choose=${choose} />`}>
    <ol class="history">${known.map((one, at) => html`<li key=${one.changed}><div><b>Revision ${count(one.changed)}</b>
        <span class="dim">${one.changed === one.created ? "created" : `version ${count(one.version)}`}, ${size(one.value.length)}</span></div>
      <${Change} from=${all[at + 1] ?? null} to=${one} form=${form} /></li>`)}</ol>
    ${end && !isCreated ? html`<p class="empty">Earlier revisions are unavailable: ${end}.</p>` : null}
    ${!end && all.length > wanted ? html`<p class="empty"><button onClick=${() => want(wanted + STEP)}>Older revisions</button></p>` : null}<//>`;
}
