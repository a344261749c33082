/** The members and what they say to each other. Nothing moves that was not sent. */

import { html, useEffect, useRef, useState } from "./others/preact.js";
import { NONE, count, span } from "./format.js";

/** @typedef {import("./scene.js").Scene} Scene */
/** @typedef {import("./scene.js").Member} Member */
/** @typedef {import("./scene.js").Message} Message */
/** @typedef {{ x: number, y: number }} Place */
/** A line between two places, which bends towards a third. @typedef {{ from: Place, to: Place, bend: Place }} Way */
/** `row` is for low places: all members side by side. @typedef {{ width: number, height: number, radius: number, middle: Place, reach: number, apart: Place, clients: Place, row?: true }} Form */
/** Width and height, the middle of those that can talk to each other, the way from it to each, the place for others, and for clients. */
const WIDE = { width: 1064, height: 566, radius: 54, middle: { x: 560, y: 300 }, reach: 152, apart: { x: 205, y: 300 }, clients: { x: 936, y: 300 } };
const TALL = { width: 520, height: 660, radius: 54, middle: { x: 300, y: 300 }, reach: 132, apart: { x: 92, y: 300 }, clients: { x: 300, y: 600 } };
const ROW = /** @type {const} */ ({ ...WIDE, width: 944, height: 250, radius: 44, middle: { x: 472, y: 122 }, row: true });
const NARROW_ROW = /** @type {const} */ ({ ...ROW, width: 520, height: 270, middle: { x: 260, y: 122 } });
const MOVE_MS = 700;
/** A way shows one message of a kind in so many milliseconds. */
const PAUSE_MS = 380;
/** How far messages of a moment that stands still have come. */
const HELD = 0.4;
const WORDS = ["No", "One", "Two", "Three", "Four", "Five", "Six", "Seven"];
const SAID = 6;

/** @param {Member} member */
const isReached = (member) => member.phase === "serves" && member.cut === "none";

/** Where each member is drawn. @param {Member[]} members @param {Form} form @returns {Map<string, Place>} */
function places(members, form) {
  if (form.row) return new Map(members.map(({ name }, at) => [name, { x: (form.width * (at + 0.5)) / members.length, y: form.middle.y }]));
  const [here, away] = [members.filter(isReached), members.filter((member) => !isReached(member))];
  const all = /** @type {Map<string, Place>} */ (new Map());
  const { middle, reach, apart } = form;
  here.forEach(({ name }, at) => {
    // Two stand one above the other; more make a ring, the first on the left.
    const angle = here.length === 2 ? Math.PI * (at - 0.5) : Math.PI * (1 + (2 * at) / here.length);
    const far = here.length === 1 ? 0 : here.length > 3 ? 1.25 * reach : reach;
    all.set(name, { x: middle.x + far * Math.cos(angle) * (here.length === 2 ? 0 : 1), y: middle.y + far * Math.sin(angle) });
  });
  const gap = Math.min(190, (form.height - 2 * form.radius - 60) / Math.max(1, away.length - 1));
  away.forEach(({ name }, at) => all.set(name, { x: apart.x, y: apart.y + gap * (at - (away.length - 1) / 2) }));
  return all;
}

/** From the edge of one circle to that of the other; in a row, over those between them. @param {Form} form @param {Place} from @param {Place} to @param {number} between @param {number} [end] @returns {Way} */
function way(form, from, to, between, end = form.radius) {
  if (form.row && between > 0) {
    const side = Math.sign(to.x - from.x) * form.radius * 0.5;
    const top = from.y - form.radius * 0.87;
    return { from: { x: from.x + side, y: top }, to: { x: to.x - side, y: top }, bend: { x: (from.x + to.x) / 2, y: top - 40 - 26 * between } };
  }
  const far = Math.hypot(to.x - from.x, to.y - from.y) || 1;
  const at = (/** @type {number} */ part) => ({ x: from.x + (to.x - from.x) * part, y: from.y + (to.y - from.y) * part });
  const [first, last] = [at(form.radius / far), at(1 - end / far)];
  return { from: first, to: last, bend: { x: (first.x + last.x) / 2, y: (first.y + last.y) / 2 } };
}

/** A place on the way, as a part of it. @param {Way} way @param {number} part */
function along({ from, to, bend }, part) {
  const [before, middle, after] = [(1 - part) ** 2, 2 * part * (1 - part), part ** 2];
  return { x: before * from.x + middle * bend.x + after * to.x, y: before * from.y + middle * bend.y + after * to.y };
}

/** @param {Way} way */
const path = ({ from, to, bend }) => `M${from.x} ${from.y}Q${bend.x} ${bend.y} ${to.x} ${to.y}`;

/** In a few words, for the side of a dot. @param {Message} message */
export function words(message) {
  const { says, granted, index, last } = message;
  if (says === "entries") return message.count === 1 ? `entry ${count(last)}` : `${count(message.count)} entries`;
  if (says === "has") return `${count(last)} is on my disk`;
  if (says === "would-you-vote") return "“would you vote for me?”";
  if (says === "asks-for-vote") return `“vote for me in term ${message.term}”`;
  if (says === "votes" || says === "would-vote") return granted ? "“yes”" : "“no”";
  if (says === "lacks") return `“I am missing ${count(index)}”`;
  if (says === "hands-over") return "“take over”";
  // Requests that members pass on, and signs of life, are seen without words.
  return "";
}

/** @param {Member} of @param {Scene} all */
function state(of, all) {
  if (of.phase === "down") return ["✕ down", `for ${span(of.since)}`];
  if (of.phase === "starts") return ["starting", "reading its log"];
  const note = of.note ?? "";
  if (of.cut === "both") return ["⊘ cut off", of.leads ? "thinks it leads" : "has no leader"];
  if (of.cut === "out") return ["⊘ cannot send", note];
  if (of.name === all.leader) return ["★ leader", note];
  return [all.leader ? "follower" : "no leader", note];
}

/** @param {Scene} of */
function headline(of) {
  const here = of.members.filter(isReached).length;
  const all = of.members.length;
  const leader = of.members.find((member) => member.name === of.leader);
  const many = here === all ? `All ${(WORDS[all] ?? `${all}`).toLowerCase()}` : `${WORDS[here] ?? here} of ${(WORDS[all] ?? `${all}`).toLowerCase()}`;
  if (leader && isReached(leader)) return [here === all ? `${many} are healthy` : `${many} are serving`, `${leader.name} leads in term ${leader.term}`];
  return here > all / 2 ? ["No leader", "the next election is a second or two away"] : ["Writes are blocked", `${here} of ${all} is not a majority`];
}

/** Lets dots travel, and takes them away again; or holds them on their way. @param {Scene} of @param {Map<string, Place>} at @param {Form} form @param {boolean} isHeld */
function useDots(of, at, form, isHeld) {
  const group = useRef(/** @type {SVGGElement | null} */ (null));
  const last = useRef(/** @type {Map<string, number>} */ (new Map()));
  const saved = useRef(0);
  useEffect(() => {
    const into = group.current;
    if (!into) return;
    if (isHeld || into.dataset.held) {
      into.replaceChildren();
      last.current.clear();
    }
    if (isHeld) into.dataset.held = "yes";
    else delete into.dataset.held;
    /** @param {string} name @param {Way} way @param {string} kind @param {string} text @param {number} ms @param {boolean} isLost */
    const travel = (name, way, kind, text, ms, isLost) => {
      const now = performance.now();
      const { from, to } = way;
      if (now - (last.current.get(name) ?? 0) < PAUSE_MS * (kind === "here" ? 4 : 1)) return;
      last.current.set(name, now);
      const dot = document.createElementNS("http://www.w3.org/2000/svg", "g");
      const circle = document.createElementNS("http://www.w3.org/2000/svg", "circle");
      circle.setAttribute("r", isLost ? "6" : "7");
      const label = document.createElementNS("http://www.w3.org/2000/svg", "text");
      // Answers have their words on the other side, for they meet what they answer.
      const isLeft = (to.x < from.x - 60 || from.x < form.middle.x - 60) !== (kind === "ack" && name !== "saved");
      const [x, y, anchor] = form.row ? ["0", kind === "ack" ? "24" : "-13", "middle"] : isLeft ? ["-13", "4", "end"] : ["13", "4", "start"];
      label.setAttribute("x", x);
      label.setAttribute("y", y);
      label.setAttribute("text-anchor", anchor);
      label.textContent = text;
      dot.setAttribute("class", `msg ${isLost ? "lost" : kind}`);
      dot.append(circle, label);
      into.append(dot);
      const place = (/** @type {number} */ part) => {
        const { x, y } = along(way, part);
        return `translate(${x}px, ${y}px)`;
      };
      if (isHeld) {
        dot.style.transform = place(HELD);
        return;
      }
      const steps = isLost
        ? [{ transform: place(0), opacity: 1 }, { transform: place(0.42), opacity: 1, offset: 0.6 }, { transform: place(0.42), opacity: 0 }]
        : [0, 0.15, 0.3, 0.5, 0.7, 0.85, 1].map((part) => ({ transform: place(part), opacity: part % 1 ? 1 : 0.2, offset: part }));
      dot.animate(steps, { duration: ms, easing: "linear" }).finished.then(() => dot.remove(), () => dot.remove());
    };
    const names = [...at.keys()];
    for (const message of of.messages) {
      const [from, to] = [at.get(message.from), at.get(message.to)];
      // That a member is there is worth a dot only where it does not get through.
      if (!from || !to || (message.says === "here" && !message.lost)) continue;
      const kind = ["has", "votes", "would-vote"].includes(message.says) ? "ack" : message.says === "here" ? "here" : "";
      const text = of.busy && ["entries", "has", "requests"].includes(message.says) ? "" : words(message);
      const between = Math.abs(names.indexOf(message.from) - names.indexOf(message.to)) - 1;
      travel(`${message.from}${message.to}${kind}`, way(form, from, to, between), kind, text, MOVE_MS + (message.late_ms ?? 0), message.lost ?? false);
    }
    const leader = at.get(of.leader ?? "");
    const { clients } = of;
    if (leader && clients && clients.saved > saved.current) travel("saved", way(form, leader, form.clients, 0, 70), "ack", of.busy ? "" : "“saved”", MOVE_MS, false);
    saved.current = clients?.saved ?? 0;
  }, [of]);
  return group;
}

/** @param {string} query */
function useMedia(query) {
  const [holds, know] = useState(() => matchMedia(query).matches);
  useEffect(() => {
    const media = matchMedia(query);
    const change = () => know(media.matches);
    media.addEventListener("change", change);
    return () => media.removeEventListener("change", change);
  }, [query]);
  return holds;
}

/** The last messages as a list, for people who want nothing to move. @param {{ of: Scene }} props */
function Said({ of }) {
  const said = useRef(/** @type {string[]} */ ([]));
  const news = of.messages.filter((message) => message.says !== "here").map((message) => `${message.from} to ${message.to}: ${words(message)}${message.lost ? ", lost" : ""}`);
  said.current = [...said.current, ...news].slice(-SAID);
  return html`<ul class="said">${said.current.map((text) => html`<li>${text}</li>`)}</ul>`;
}

/** @param {{ of: Member, at: Place, all: Scene, form: Form, choose: (name: string) => void }} props */
function Node({ of, at, all, form, choose }) {
  const [role, more] = state(of, all);
  const isBelow = form.row || at.x < form.middle.x - 20 || form === TALL;
  const [left, whole] = of.patience ?? [0, 0];
  const silent = whole > 0 && all.leader !== of.name ? Math.min(1, Math.max(0, 1 - left / whole)) : 0;
  const kind = `node ${all.leader === of.name ? "lead" : ""} ${isReached(of) ? "" : "away"} ${all.chosen === of.name ? "chosen" : ""}`;
  const pick = (/** @type {KeyboardEvent} */ event) => ["Enter", " "].includes(event.key) && choose(of.name);
  return html`<g class=${kind} style=${{ transform: `translate(${at.x}px, ${at.y}px)` }} role="button" tabindex="0" aria-pressed=${all.chosen === of.name}
      onClick=${() => choose(of.name)} onKeyDown=${pick}>
    <circle class="body" r=${form.radius} />
    <circle class="timer" r=${form.radius + 7} pathLength="100" stroke-dasharray=${`${100 * silent} 100`} opacity=${silent > 0.12 ? 0.75 : 0} transform="rotate(-90)" />
    <text class="name" y="4">${of.name}</text>${" "}<text class="term" y="23">${of.phase === "down" ? NONE : `term ${of.term}`}</text>${" "}
    <g text-anchor=${isBelow ? "middle" : "start"} transform=${isBelow ? `translate(0 ${form.radius + 33})` : `translate(${form.radius + 16} -6)`}>
      <text class="say">${role}</text>${" "}<text y="19">${more}</text></g></g>`;
}

/** In a `row`, members stand side by side, without clients; of a moment that is `held`, messages stay on their way. @param {{ of: Scene, choose: (name: string) => void, row?: boolean, held?: boolean }} props */
export function Stage({ of, choose, row = false, held = false }) {
  const isNarrow = useMedia("(max-width: 700px)");
  const form = /** @type {Form} */ (row ? (isNarrow ? NARROW_ROW : ROW) : isNarrow ? TALL : WIDE);
  const isStill = useMedia("(prefers-reduced-motion: reduce)");
  const at = places(of.members, form);
  const dots = useDots(isStill ? { ...of, messages: [], clients: undefined } : of, at, form, held);
  const [title, more] = headline(of);
  const here = of.members.filter(isReached);
  const isMajority = !row && here.length > of.members.length / 2 && here.length < of.members.length;
  const place = (/** @type {string} */ name) => at.get(name) ?? form.middle;
  const links = of.members.flatMap((one, index) => of.members.slice(index + 1).map((other, between) => /** @type {const} */ ([one, other, between])));
  const isHeard = (/** @type {Member} */ one, /** @type {Member} */ other) => isReached(one) && isReached(other) && !of.broken?.has(`${one.name} ${other.name}`);
  const box = { left: Math.min(...here.map(({ name }) => place(name).x)) - 92, right: Math.max(...here.map(({ name }) => place(name).x)) + (form === WIDE ? 192 : 92) };
  const cut = row ? undefined : of.members.find((member) => member.phase !== "down" && member.cut !== "none");
  const cutAt = (form.apart.x + form.radius + box.left) / 2 + 12;
  const leader = at.get(of.leader ?? "");
  const { clients, height } = form;
  return html`<section class="stage" aria-label="The cluster">
    <div class="state" aria-live="polite"><b>${title}</b><span class="dim">${more}</span></div>
    <svg viewBox=${`0 0 ${form.width} ${form.height}`} role="group" aria-label="Members">
      ${isMajority
        ? html`<rect class="most" x=${box.left} y="76" width=${box.right - box.left} height=${height - 118 - (form === TALL ? 90 : 0)} rx="34" />
            <text class="mark" x=${(box.left + box.right) / 2} y="66" text-anchor="middle">a majority: ${(WORDS[here.length] ?? "").toLowerCase()} of ${(WORDS[of.members.length] ?? "").toLowerCase()}</text>`
        : null}
      ${links.map(([one, other, between]) => html`<path key=${one.name + other.name} class=${`link ${isHeard(one, other) ? "" : "broken"}`} d=${path(way(form, place(one.name), place(other.name), between))} />`)}
      ${leader && of.clients ? html`<path class="link" d=${path(way(form, leader, clients, 0, 70))} />` : null}
      ${cut && here.length > 0
        ? html`<line class="cut" x1=${cutAt} x2=${cutAt} y1="96" y2=${height - 62} /><text class="cut-text" x=${cutAt} y="84" text-anchor="middle">cut off for ${cut.since.toFixed(1)} s</text>`
        : null}
      ${of.clients && html`<g><rect class="clients" x=${clients.x - 78} y=${clients.y - 32} width="156" height="64" rx="9" />
        <text class="say" x=${clients.x} y=${clients.y - 4} text-anchor="middle">clients</text>
        <text x=${clients.x} y=${clients.y + 15} text-anchor="middle">${count(of.clients.rate)} writes, 20 reads /s</text></g>`}
      ${of.members.map((member) => html`<${Node} key=${member.name} of=${member} at=${place(member.name)} all=${of} form=${form} choose=${choose} />`)}
      <g ref=${dots} aria-hidden="true"></g>
    </svg>
    ${isStill ? html`<${Said} of=${of} />` : null}
  </section>`;
}
