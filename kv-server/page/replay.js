/** The page of `flotilla sim --page`: a run of the simulator as a film, with stops, in which one thing can be made different. */

import { html, render, useEffect, useMemo, useRef, useState } from "./others/preact.js";
import { read, write } from "./address.js";
import { SECOND, develop, placeAt, sceneAt, seconds } from "./film.js";
import { count } from "./format.js";
import { Copy, Sails, Theme } from "./frame.js";
import { Logs } from "./logs.js";
import { Stage } from "./stage.js";
import { Timeline } from "./timeline.js";
import { WhatIf } from "./what-if.js";

/** @typedef {import("./reel.js").Film} Film */
/** @typedef {import("./reel.js").Wanted} Wanted */
/** @typedef {import("./reel.js").Kind} Kind */

const SPEEDS = /** @type {const} */ ([["1/100", 0.01], ["1/10", 0.1], ["1", 1], ["10", 10]]);
const STOPS = /** @type {const} */ ([
  ["elected", "a leader is elected"], ["overwritten", "entries are overwritten"], ["snapshot", "a snapshot is installed"],
  ["process", "a member stops or starts"], ["gap", "writes stall for 1 s"], ["fault", "a fault begins"],
]);
/** Events before the one that is shown, and after it. */
const [BEFORE, AFTER] = [4, 40];
/** Seeds that are short enough to be typed. */
const SEEDS = 1_000_000;
/** After so long at one moment the address names it. */
const SETTLED_MS = 200;

/** Runs that were played a moment ago, the oldest first. @type {Map<string, Promise<Film>>} */
const played = new Map();
const PLAYED = 6;

/** @param {string} key @param {Wanted} wanted */
function play(key, wanted) {
  const body = JSON.stringify(wanted);
  const ask = async () => {
    const answer = await fetch("/film", { method: "POST", headers: { "flotilla-page-key": key }, body }).catch(() => null);
    if (!answer) throw new Error("The simulator is not responding: it has exited.");
    if (!answer.ok) throw new Error(await answer.text());
    return develop(await answer.json());
  };
  const film = played.get(body) ?? ask();
  played.delete(body);
  played.set(body, film);
  film.catch(() => played.delete(body));
  for (const oldest of [...played.keys()].slice(0, -PLAYED)) played.delete(oldest);
  return film;
}

/** The film of a run and, if something was changed, that of the run without it. @param {string} key @param {Wanted} wanted */
function useFilm(key, wanted) {
  const [state, show] = useState(/** @type {{ film: Film | null, before: Film | null, trouble: string, isBusy: boolean }} */ ({ film: null, before: null, trouble: "", isBusy: true }));
  useEffect(() => {
    let isOver = false;
    show((last) => ({ ...last, isBusy: true }));
    const original = wanted.what_if.length > 0 ? play(key, { ...wanted, what_if: [] }) : null;
    Promise.all([play(key, wanted), original]).then(
      ([film, before]) => isOver || show({ film, before, trouble: "", isBusy: false }),
      (error) => isOver || show((last) => ({ ...last, trouble: error.message, isBusy: false })),
    );
    return () => void (isOver = true);
  }, [wanted]);
  return state;
}

/** @param {{ wanted: Wanted, bugs: string[], run: (wanted: Wanted) => void }} props */
function Run({ wanted, bugs, run }) {
  const other = (/** @type {Partial<Wanted>} */ change) => run({ ...wanted, faults: null, what_if: [], ...change });
  const submit = (/** @type {SubmitEvent} */ event) => {
    event.preventDefault();
    const form = new FormData(/** @type {HTMLFormElement} */ (event.currentTarget));
    other({ seed: String(form.get("seed")), nodes: Number(form.get("nodes")), seconds: Number(form.get("seconds")) });
  };
  return html`<form onSubmit=${submit} key=${JSON.stringify(wanted)}>
    <label>Seed <input name="seed" value=${wanted.seed} inputmode="numeric" pattern="[0-9]+" required /></label>
    <label>Members <select name="nodes">${[3, 5].map((nodes) => html`<option value=${nodes} selected=${nodes === wanted.nodes}>${nodes}</option>`)}</select></label>
    <label>Seconds <input name="seconds" value=${wanted.seconds} type="number" min="1" max="600" required /></label>
    <button>Run</button><button type="button" onClick=${() => other({ seed: `${Math.floor(SEEDS * Math.random())}` })}>Another seed</button>
    ${bugs.length > 0
      ? html`<label>Seeded bug <select onChange=${(/** @type {InputEvent} */ event) => other({ bug: /** @type {HTMLSelectElement} */ (event.currentTarget).value || null })}>
          <option value="">none</option>${bugs.map((bug) => html`<option value=${bug} selected=${bug === wanted.bug}>${bug}</option>`)}</select></label>`
      : null}</form>`;
}

/** @param {{ film: Film, at: number }} props */
function Events({ film, at }) {
  const now = placeAt(film.events, at);
  const first = Math.max(0, now - BEFORE);
  return html`<section class="feed" aria-label="Events"><h2>Events</h2><ol>${film.events.slice(first, now + AFTER).map(
    (event, place) => html`<li key=${first + place} class=${first + place === now ? "now" : first + place > now ? "later" : ""} aria-current=${first + place === now ? "step" : null}>
      <time>${seconds(event.at)}</time><span class=${event.kind}>${event.text}</span></li>`,
  )}</ol></section>`;
}

function Replay() {
  const [address, name] = useState(() => read(location.hash));
  const { key, wanted, trace } = address;
  const { film, before, trouble, isBusy } = useFilm(key, wanted);
  /** What is shown, and since when its messages are. */
  const [moment, show] = useState({ from: address.at - 1, at: address.at });
  const [isPlaying, roll] = useState(false);
  const [speed, hurry] = useState(/** @type {number} */ (0.1));
  const [stops, choose] = useState(/** @type {Set<Kind>} */ (new Set(["elected", "overwritten"])));
  const [member, pick] = useState("");
  const at = Math.min(moment.at, film?.end ?? moment.at);
  const isStop = (/** @type {{ kind: Kind }} */ { kind }) => kind === "finding" || stops.has(kind);

  const go = (/** @type {number} */ to) => {
    const next = Math.max(0, Math.min(film?.end ?? to, to));
    roll(false);
    show({ from: next - 1, at: next });
  };
  const on = (/** @type {(event: import("./reel.js").Event) => boolean} */ isWanted) => go(film?.events.find((event) => event.at > Math.floor(at) && isWanted(event))?.at ?? film?.end ?? 0);
  const back = (/** @type {(event: import("./reel.js").Event) => boolean} */ isWanted) => go(film?.events.findLast((event) => event.at < Math.floor(at) && isWanted(event))?.at ?? 0);
  const run = (/** @type {Wanted} */ next, isSame = false) => {
    const to = { key, wanted: next, at: isSame ? Math.floor(at) : 0, trace: "" };
    history.pushState(null, "", write(to));
    name(to);
    if (!isSame) go(0);
  };
  const change = (/** @type {string[]} */ what_if) => run({ ...wanted, what_if }, true);

  useEffect(() => {
    const follow = () => {
      const next = read(location.hash);
      name((last) => (JSON.stringify(last.wanted) === JSON.stringify(next.wanted) ? { ...next, wanted: last.wanted } : next));
      roll(false);
      show({ from: next.at - 1, at: next.at });
    };
    addEventListener("popstate", follow);
    return () => removeEventListener("popstate", follow);
  }, []);
  useEffect(() => {
    document.title = `Seed ${wanted.seed} · Flotilla replay`;
    if (isPlaying || isBusy || !film) return;
    const timer = setTimeout(() => history.replaceState(null, "", write({ key, wanted, at: Math.floor(at), trace: film.trace })), SETTLED_MS);
    return () => clearTimeout(timer);
  }, [film, at, isPlaying, isBusy]);

  const position = useRef(at);
  position.current = at;
  useEffect(() => {
    if (!isPlaying || !film) return;
    let [last, request] = [performance.now(), 0];
    const frame = (/** @type {number} */ time) => {
      const from = position.current;
      const next = Math.min(film.end, from + (Math.max(0, time - last) / 1000) * SECOND * speed);
      last = time;
      const stop = film.events.find((event) => event.at > from && event.at <= next && isStop(event));
      if (stop || next === film.end) return go(stop?.at ?? film.end);
      show({ from, at: next });
      request = requestAnimationFrame(frame);
    };
    request = requestAnimationFrame(frame);
    return () => cancelAnimationFrame(request);
  }, [isPlaying, film, speed, stops]);

  const scene = useMemo(() => film && sceneAt(film, moment.from, at), [film, moment, at]);
  const chosen = scene?.members.find((one) => one.name === member)?.name ?? scene?.leader ?? scene?.members[0]?.name ?? null;
  const press = (/** @type {KeyboardEvent} */ event) => {
    const target = /** @type {HTMLElement} */ (event.target);
    if (event.ctrlKey || event.metaKey || event.altKey || !film || target.matches("select, input:not([type=range], [type=checkbox])")) return;
    const isMine = !target.matches("input, button, [role=button]");
    const any = () => true;
    const chosenRuns = scene?.members.some(({ name, phase }) => name === chosen && phase === "serves") && at < film.calm;
    if (event.key === " " && isMine) roll(!isPlaying);
    else if (event.key === "ArrowRight" && !target.matches("input")) on(event.shiftKey ? isStop : any);
    else if (event.key === "ArrowLeft" && !target.matches("input")) back(event.shiftKey ? isStop : any);
    else if (event.key === "k" && chosenRuns) change([...wanted.what_if, `kill-${chosen}@${seconds(Math.floor(at))}`]);
    else if (event.key === "c" && chosenRuns) change([...wanted.what_if, `cut-${chosen}@${seconds(Math.floor(at))}`]);
    else return;
    event.preventDefault();
  };
  const latest = useRef(press);
  latest.current = press;
  useEffect(() => {
    const listen = (/** @type {KeyboardEvent} */ event) => latest.current(event);
    addEventListener("keydown", listen);
    return () => removeEventListener("keydown", listen);
  }, []);

  const verdict = !film || isBusy
    ? html`<span class="tag" role="status">${trouble ? "" : "simulating …"}</span>`
    : film.finding === null
      ? html`<span class="tag ok" role="status">✓ all checks passed</span>`
      : html`<button class="tag bad" onClick=${() => go(film.end)}>✕ a check failed at ${seconds(film.end)} s</button>`;
  return html`<header class="bar"><span class="mark"><${Sails} />flotilla replay</span>
      <span class="push dim opt">Flotilla’s real code in simulated time; this URL reproduces the run</span><${Theme} /></header>
    <section class="run" aria-label="The run"><h1 class="unseen">The run of seed ${wanted.seed}</h1><${Run} wanted=${wanted} bugs=${film?.bugs ?? []} run=${run} />
      <span class="push">${verdict}</span><${Copy} say="Copy link" what="the URL of this moment" text=${new URL(write({ key, wanted, at: Math.floor(at), trace: film?.trace ?? "" }), location.href).href} />
      <${Copy} say="Copy command" what="the command that reproduces this run" text=${film?.command ?? ""} /></section>
    ${trouble ? html`<p class="away" role="alert">${trouble}</p>` : null}
    ${film && trace && trace !== film.trace ? html`<p class="elsewhere" role="status">This link was made with another version of Flotilla, in which this seed produces a different run.</p>` : null}
    ${film && film.finding !== null ? html`<div class="found" tabindex="0" role="region" aria-label="What the check found"><b>What the check found</b> ${film.finding}</div>` : null}
    ${film && scene
      ? html`<main><div class="left">
          <${Stage} of=${{ ...scene, chosen, busy: isPlaying && speed >= 1 }} choose=${pick} row held=${!isPlaying} />
          <${Logs} of=${scene} />
          <section class="time" aria-label="Time"><div class="controls">
            <button aria-label="Previous stop" onClick=${() => back(isStop)}>|‹</button><button aria-label="Previous event" onClick=${() => back(() => true)}>‹</button>
            <button aria-label=${isPlaying ? "Pause" : "Play"} onClick=${() => (at >= film.end ? go(0) : null, roll(!isPlaying))}>${isPlaying ? "❚❚" : "▶"}</button>
            <button aria-label="Next event" onClick=${() => on(() => true)}>›</button><button aria-label="Next stop" onClick=${() => on(isStop)}>›|</button>
            <b>${seconds(at)} s</b><span class="dim">of ${(film.end / SECOND).toFixed(0)}</span>
            <span class="push speed" role="group" aria-label="Speed"><span class="dim">speed</span>${SPEEDS.map(([name, value]) => html`<button aria-pressed=${value === speed} onClick=${() => hurry(value)}>${name}</button>`)}</span></div>
            <${Timeline} film=${film} before=${before} at=${at} go=${go} /></section>
        </div><aside>
          <section class="stops"><h2>Stop when</h2>${STOPS.map(([kind, words]) => html`<label><input type="checkbox" checked=${stops.has(kind)} onChange=${() => choose((last) => new Set(last.has(kind) ? [...last].filter((other) => other !== kind) : [...last, kind]))} />
            ${words}<span class="push dim">${count(film.events.filter((event) => event.kind === kind).length)}</span></label>`)}</section>
          <${WhatIf} film=${film} before=${before} scene=${{ ...scene, chosen }} at=${at} changes=${wanted.what_if} change=${change} />
          <${Events} film=${film} at=${at} /></aside></main>`
      : null}`;
}

render(html`<${Replay} />`, document.body);
