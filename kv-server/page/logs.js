/** The ends of the logs on the members' disks, entry below entry. */

import { html, useEffect, useState } from "./others/preact.js";
import { count } from "./format.js";

/** @typedef {import("./scene.js").Scene} Scene */

/** Entries side by side, by the width of the page. */
const columns = () => (innerWidth < 560 ? 5 : innerWidth < 1100 ? 9 : 15);

/** @param {{ of: Scene }} props */
export function Logs({ of }) {
  const [most, fit] = useState(columns);
  useEffect(() => {
    const resize = () => fit(columns());
    addEventListener("resize", resize);
    return () => removeEventListener("resize", resize);
  }, []);
  const last = Math.max(most, ...of.members.map((member) => member.log.at(-1)?.[0] ?? 0));
  const indexes = Array.from({ length: most }, (_, at) => last - most + 1 + at);
  const committed = Math.max(0, ...of.members.map((member) => member.commit));
  const logs = of.members.map((member) => new Map(member.log.map(([index, term, text]) => /** @type {const} */ ([index, { term, text }]))));
  const terms = [...new Set(of.members.flatMap((member) => member.log.filter(([index]) => index > last - most).map(([, term]) => term)))].sort((a, b) => a - b).slice(-4);
  const leader = of.members.findIndex((member) => member.name === of.leader);
  /**
   * Entries of a member that no other one has. A log that others are just about to catch up with is no such case.
   * @param {number} member @param {number} index @param {number} term
   */
  const isAlone = (member, index, term) => {
    const others = logs.filter((_, other) => other !== member).map((log) => log.get(index)?.term);
    const isApart = of.members[member]?.cut !== "none" || others.some((other) => other !== undefined && other !== term);
    return member !== leader && isApart && !others.includes(term);
  };
  return html`<section class="logs" aria-label="Each member’s log">
    <div class="head"><h2>Each member’s log</h2>${terms.map((term) => html`<span class="key"><i class=${`t${term % 4}`}></i>term ${term}</span>`)}
      <span class="key"><i class="open"></i>not yet committed</span><span class="key"><i class="void"></i>on no other member</span></div>
    <div class="log" style=${{ "--columns": most }}>
      <span></span>${indexes.map((index) => html`<span class="ix">${count(index)}</span>`)}<span class="end"></span>
      ${of.members.map((member, at) => html`<span class="who">${member.name}${member.name === of.leader ? " ★" : ""}</span>
        ${indexes.map((index) => {
          const cell = logs[at]?.get(index);
          if (!cell) return html`<span></span>`;
          const kind = isAlone(at, index, cell.term) ? "void" : index > committed ? "open" : "";
          const words = kind === "void" ? ", on no other member" : kind ? ", not yet committed" : "";
          return html`<span class=${`cell t${cell.term % 4} ${kind} ${cell.text === "begins" ? "first" : ""}`} title=${`entry ${count(index)} of term ${cell.term}${words}`}><bdi>${cell.text}</bdi></span>`;
        })}
        <span class="end">committed to ${count(member.commit)}</span>`)}
    </div></section>`;
}
