/** The page of `flotilla demo`: its cluster ten times a second, and buttons that do what they say. */

import { html, render, useEffect, useState } from "./others/preact.js";
import { Bank } from "./demo-bank.js";
import { Clients } from "./demo-clients.js";
import { Lesson } from "./demo-lesson.js";
import { count, millis, span } from "./format.js";
import { Sails, Theme } from "./frame.js";
import { Logs } from "./logs.js";
import { Stage } from "./stage.js";

/** @typedef {import("./demo-picture.js").Picture} Picture */

/** Behind `#`, which no server sees. Without it the page shows everything, and can do nothing. */
const key = new URLSearchParams(location.hash.slice(1)).get("key") ?? "";
const NEWS = 12;
/** From one attempt to the next while the demo does not answer. */
const PAUSE_MS = 1_000;
/** More writes in a second are shown without words. */
const WORDS_MAX = 20;

/** @param {unknown} order */
async function send(order) {
  const answer = await fetch("/do", { method: "POST", headers: { "flotilla-page-key": key }, body: JSON.stringify(order) }).catch(() => null);
  return answer?.ok ?? false;
}

/** With what the drawing says of each member. @param {Picture} of @returns {Picture} */
const drawn = (of) => ({
  ...of,
  busy: of.clients.rate > WORDS_MAX,
  members: of.members.map((member) => ({ ...member, note: `${member.slow ? "slow disk: " : ""}syncs in ${millis(member.sync_ms)}` })),
});

/** @param {string} act */
const act = (act) => send({ do: act });

/** What keys do, as in the terminal. @param {KeyboardEvent} event */
function press(event) {
  if (event.ctrlKey || event.metaKey || event.altKey || !key) return;
  const acts = { k: "kill", c: "cut", C: "cut-out", s: "slow-disk", l: "lose-disk", h: "heal", a: "add", w: "load", t: "transfer", r: "split" };
  const order = acts[/** @type {keyof typeof acts} */ (event.key === "C" ? "C" : event.key.toLowerCase())];
  if (order) act(order);
  else if (/^\d$/.test(event.key)) send({ lesson: (Number(event.key) + 9) % 10 });
  else if (event.key.toLowerCase() === "p") send({ lesson: 10 });
  else if (event.key === "Escape") send({ steer: "leave" });
}

/** @param {{ name: string, say: string, order: string, isOn?: boolean, isHinted?: boolean, kind?: string }} props */
const Button = ({ name, say, order, isOn = false, isHinted = false, kind = "" }) =>
  html`<button class=${`${kind} ${isHinted ? "hint" : ""}`} aria-pressed=${isOn} disabled=${!key} onClick=${() => act(order)}><kbd>${name}</kbd>${say}</button>`;

/** @param {{ of: Picture }} props */
function Buttons({ of }) {
  const chosen = of.members.find((member) => member.name === of.chosen);
  const [name, isDown, isCut] = [chosen?.name ?? "the leader", chosen?.phase === "down", (chosen?.cut ?? "none") !== "none"];
  const leads = chosen?.name === of.leader;
  return html`<footer>
    <div role="group" aria-label="Break"><span>Break</span>
      <${Button} name="K" order="kill" isOn=${isDown} isHinted=${of.hint} say=${isDown ? `Start ${name}` : leads ? "Kill the leader" : `Kill ${name}`} />
      <${Button} name="C" order="cut" isOn=${isCut} say=${isCut ? `Reconnect ${name}` : `Cut off ${name}`} />
      <${Button} name="S" order="slow-disk" isOn=${chosen?.slow ?? false} say="Slow disk" />
      <${Button} name="L" order="lose-disk" say="Lose a disk" /></div>
    <div role="group" aria-label="Fix"><span>Fix</span>
      <${Button} name="H" order="heal" say="Heal all" /><${Button} name="A" order="add" say="Add a member" /></div>
    <div role="group" aria-label="Use"><span>Use</span>
      <${Button} name="W" order="load" kind=${of.clients.rate ? "on" : ""} say=${of.clients.rate ? `${count(of.clients.rate)} writes /s` : "No writes"} />
      <${Button} name="T" order="transfer" say="Transfer" /><${Button} name="R" order="split" say="Split a range" /></div>
    ${key ? null : html`<span class="push dim">To use the buttons, open the full URL that the demo printed, including the part after #.</span>`}
  </footer>`;
}

/** @param {{ of: Picture }} props */
const News = ({ of }) => html`<section class="feed" aria-label="What happened"><h2>What happened</h2><ol>
  ${of.news.slice(0, NEWS).map(
    ({ ago, text, by_hand }) => html`<li key=${text + Math.round(of.up - ago)}><time>−${ago < 10 ? `${ago.toFixed(1)} s` : span(ago)}</time>
      <span>${text.replace(/^./u, (first) => (/^\w\b/.test(text) ? first : first.toUpperCase()))}${by_hand ? html`<code tabindex="0">${by_hand}</code>` : null}</span></li>`,
  )}</ol></section>`;

function Demo() {
  const [picture, show] = useState(/** @type {Picture | null} */ (null));
  const [isAway, miss] = useState(false);
  useEffect(() => {
    const follow = async () => {
      for (;;) {
        try {
          const answer = await fetch("/picture");
          const next = await answer.json();
          if (next.members) show(drawn(next));
          miss(false);
        } catch {
          miss(true);
          await new Promise((resolve) => setTimeout(resolve, PAUSE_MS));
        }
      }
    };
    follow();
    addEventListener("keydown", press);
  }, []);
  const up = picture?.members.find((member) => member.phase === "serves");
  const to = (/** @type {string} */ part, /** @type {string} */ words) =>
    up ? html`<a href=${`${up.url}/ui/#/${part}`} target="_blank" rel="noreferrer">${words} ↗</a>` : null;
  return html`
    <header class="bar">
      <span class="mark"><${Sails} />flotilla demo</span>
      <nav aria-label="Pages"><a aria-current="page" href=${location.hash}>Cluster</a>${to("overview", "Overview")}${to("keys", "Keys")}${to("disk", "Log and disk")}</nav>
      <span class="push dim opt">${picture ? html`real servers on this computer, <span class="mono">${picture.members[0]?.url.slice(7)}</span>` : null}</span>
      <${Theme} />
    </header>
    ${isAway ? html`<p class="away" role="alert">The demo is not responding: it has exited or is shutting down.</p>` : null}
    ${picture
      ? html`<main>
          <div class="left"><${Stage} of=${picture} held=${picture.held} choose=${(/** @type {string} */ name) => key && send({ select: name })} /><${Clients} of=${picture.clients} />
            ${picture.bank ? html`<${Bank} of=${picture.bank} />` : null}<${Logs} of=${picture} /></div>
          <aside><${Lesson} of=${picture} send=${send} mayAct=${key !== ""} /><${News} of=${picture} /></aside>
        </main><${Buttons} of=${picture} />`
      : null}`;
}

render(html`<${Demo} />`, document.body);
