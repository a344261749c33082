/** What if one thing had been different? Changes at the moment that is shown, those that were made, and what came of them. */

import { html } from "./others/preact.js";
import { SECOND, seconds } from "./film.js";
import { count } from "./format.js";
import { words } from "./stage.js";

/** @typedef {import("./reel.js").Film} Film */
/** @typedef {import("./scene.js").Scene} Scene */

/** Messages of a moment that are listed. */
const MESSAGES = 6;
/** So long after its beginning a fault can be left out from here: its crash may have come later. */
const AFTER = 3 * SECOND;

/** @param {import("./scene.js").Message} message */
const line = (message) => `${message.from} to ${message.to}: ${words(message) || (message.says === "requests" ? "a client’s request" : "a heartbeat")}`;

/** A change in words. @param {string} change @param {Film | null} before */
function sentence(change, before) {
  const [what = "", at] = change.split("@");
  const [deed, one, other] = what.split("-");
  const when = `at ${at} s`;
  if (deed === "kill") return `${one} is killed ${when}`;
  if (deed === "cut") return `${one} is cut off ${when}`;
  if (deed === "lose") return `a message from ${one} to ${other} is lost ${when}`;
  const fault = before?.faults.find(({ number }) => `${number}` === one);
  return `fault ${one} does not happen${fault ? `: ${fault.text}` : ""}`;
}

/** @type {[string, (film: Film) => string][]} */
const FIGURES = [
  ["leaders elected", ({ figures }) => count(figures.elected)],
  ["acknowledged writes", ({ figures }) => count(figures.saved)],
  ["longest write stall", ({ figures }) => `${(figures.gap / SECOND).toFixed(1)} s`],
  ["checks", ({ finding }) => (finding === null ? "passed" : "failed")],
];

/** @param {{ before: Film, film: Film }} props */
const Compared = ({ before, film }) => html`<table class="compared"><thead><tr><td></td><th class="num">original</th><th class="num">changed</th></tr></thead><tbody>
  ${FIGURES.map(
    ([name, value]) => html`<tr><td>${name}</td><td class="num">${value(before)}</td><td class=${`num ${value(before) === value(film) ? "" : "differs"}`}>${value(film)}</td></tr>`,
  )}</tbody></table>`;

/**
 * `changes` are those that were made, and `change` makes others of them.
 * @param {{ film: Film, before: Film | null, scene: Scene, at: number, changes: string[], change: (changes: string[]) => void }} props
 */
export function WhatIf({ film, before, scene, at, changes, change }) {
  const now = Math.floor(at);
  const add = (/** @type {string} */ one) => change([...changes, one]);
  const chosen = scene.members.find(({ name }) => name === scene.chosen);
  const isOver = now >= film.calm;
  const isDown = chosen?.phase !== "serves";
  const sent = film.messages.filter((message) => message.at === now && !message.lost).slice(0, MESSAGES);
  const faults = film.faults.filter((fault) => !fault.asked && fault.at <= now && now <= Math.max(fault.until, fault.at + AFTER));
  const name = chosen?.name ?? "a member";
  return html`<section class="if" aria-label="What if"><h2>What if, at ${seconds(now)} s …</h2>
    ${isOver
      ? html`<p class="dim">${film.finding === null ? "No more faults are injected: the members must now converge." : "The run has ended here. Go back to change something."}</p>`
      : html`<div class="go"><button disabled=${isDown} onClick=${() => add(`kill-${name}@${seconds(now)}`)}><kbd>K</kbd>Kill ${name}</button>
            <button disabled=${isDown} onClick=${() => add(`cut-${name}@${seconds(now)}`)}><kbd>C</kbd>Cut off ${name}</button></div>
          <ul>${faults.map(({ number, text }) => html`<li key=${number}><span>fault ${number}: ${text}</span><button class="small" aria-label=${`Skip: fault ${number}`} onClick=${() => add(`spare-${number}`)}>Skip</button></li>`)}
            ${sent.map((message) => html`<li key=${`${message.from}${message.to}${message.nth}`}><span>${line(message)}</span>
              <button class="small" aria-label=${`Drop: ${line(message)}`} onClick=${() => add(`lose-${message.from}-${message.to}-${message.nth}@${seconds(now)}`)}>Drop</button></li>`)}</ul>`}
    ${changes.length > 0
      ? html`<h2>Your changes</h2><ul>${changes.map((one) => html`<li key=${one}><span>${sentence(one, before)}</span>
            <button class="small" aria-label=${`Undo: ${sentence(one, before)}`} onClick=${() => change(changes.filter((other) => other !== one))}>Undo</button></li>`)}</ul>
          ${before ? html`<${Compared} before=${before} film=${film} />` : null}`
      : null}
  </section>`;
}
