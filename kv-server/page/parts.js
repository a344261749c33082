/** Parts that several pages are made of. */

import { html, useEffect, useRef, useState } from "./others/preact.js";
import { fromText, pieces, visible } from "./bytes.js";
import { bytes as size } from "./format.js";
import { Copy } from "./frame.js";
import { Refused, login, logout, mayLogin, onLogin, whoami } from "./gateway.js";
import { follow, now } from "./state.js";

/** @typedef {import("./others/preact.js").Child} Child */

/** The state of the cluster; the caller is drawn again with each change. */
export function useCluster() {
  const [, redraw] = useState(0);
  useEffect(() => follow(() => redraw((times) => times + 1)), []);
  return now();
}

/** The user who is logged in. */
export function useUser() {
  const [user, know] = useState(whoami);
  useEffect(() => onLogin(() => know(whoami())), []);
  return user;
}

/**
 * Bytes of a user, as text nodes. What cannot be shown as it is stands there by its number.
 * @param {{ of: Uint8Array, most?: number, lines?: boolean }} props
 */
export function Bytes({ of, most = 512, lines = false }) {
  if (of.length === 0) return html`<span class="dim">empty</span>`;
  const shown = pieces(of.subarray(0, most), { lines });
  // Letters that are written from the right keep to themselves, and the rest stays where it is.
  return html`<bdi class="bytes" dir="ltr">${shown.map(({ text, raw }) => (raw ? html`<bdi class="raw" dir="ltr">${text}</bdi>` : text))}</bdi>${
    of.length > most ? html`<span class="dim"> … ${size(of.length)}</span>` : null
  }`;
}

/** Words of clients, which may be any. @param {{ of: string, most?: number }} props */
export const Words = ({ of, most }) => html`<${Bytes} of=${fromText(of)} most=${most} />`;

/** A command to run elsewhere: the page itself changes nothing. @param {{ text: string | null, before?: string }} props */
export function Command({ text, before = "" }) {
  if (text === null) return html`<p class="dim">This key contains a zero byte, so it cannot be passed on a command line.</p>`;
  return html`<div class="do">${before ? html`<span>${before}</span>` : null}<code tabindex="0">${text}</code><${Copy} text=${text} what="the command" /></div>`;
}

/** @param {{ title: Child, note?: Child, more?: Child, class?: string, children?: Child }} props */
export function Panel({ title, note = null, more = null, class: kind = "", children }) {
  return html`<section class=${`panel ${kind}`}><div class="head"><h2>${title}</h2><span class="dim">${note}</span>${
    more ? html`<span class="push">${more}</span>` : null
  }</div>${children}</section>`;
}

/** A table that scrolls by itself where the page is narrow. @param {{ label: string, children?: Child }} props */
export const Wide = ({ label, children }) => html`<div class="wide" role="region" aria-label=${label} tabindex="0">${children}</div>`;

/** @param {{ title: string, note?: string }} props */
export const Title = ({ title, note = "" }) => html`<div class="title"><h1>${title}</h1><p class="dim">${note}</p></div>`;

/** Says why there is nothing to see, and how that changes. @param {{ error: unknown, again: () => void }} props */
export function Failure({ error, again }) {
  const user = useUser();
  const refused = error instanceof Refused ? error : new Refused(error instanceof Error ? error.message : String(error), "other");
  if (refused.kind === "login") return html`<${Login} done=${again} />`;
  if (refused.kind === "forbidden") {
    const who = visible(user) || "this user";
    return html`<div class="notice"><p><b>${who} may not read this.</b> ${refused.message}</p>${
      user ? html`<button onClick=${logout}>Log in as another user</button>` : null
    }</div>`;
  }
  return html`<div class="notice" role="alert"><p><b>The request failed.</b> ${refused.message}</p><button onClick=${again}>Retry</button></div>`;
}

/** @param {{ done: () => void }} props */
function Login({ done }) {
  const [trouble, say] = useState("");
  const [isBusy, work] = useState(false);
  if (!mayLogin()) {
    return html`<div class="notice"><p><b>This requires a login, which is disabled on insecure connections.</b>
      Your password could be intercepted. Open the page over HTTPS, or on the server itself.</p></div>`;
  }
  const submit = async (/** @type {SubmitEvent} */ event) => {
    event.preventDefault();
    const form = new FormData(/** @type {HTMLFormElement} */ (event.currentTarget));
    work(true);
    try {
      await login(String(form.get("name")), String(form.get("password")));
      done();
    } catch (error) {
      say(error instanceof Error ? error.message : String(error));
      work(false);
    }
  };
  return html`<form class="notice login" onSubmit=${submit}>
    <p><b>Log in to read this.</b> Requests use your permissions. Closing the page logs you out.</p>
    <label>User <input name="name" autocomplete="username" required /></label>
    <label>Password <input name="password" type="password" autocomplete="current-password" required /></label>
    <button disabled=${isBusy}>Log in</button>
    <p role="alert" class="trouble">${trouble}</p>
  </form>`;
}

/**
 * Asks, and asks anew when `of` or the user changes. The answer to an older question is dropped.
 * @template T
 * @param {(signal: AbortSignal) => Promise<T>} question
 * @param {unknown[]} of
 * @returns {{ answer: T | null, error: unknown, isAsking: boolean, again: () => void }}
 */
export function useAnswer(question, of) {
  const user = useUser();
  const [times, again] = useState(0);
  const [state, set] = useState(/** @type {{ answer: T | null, error: unknown, isAsking: boolean }} */ ({ answer: null, error: null, isAsking: true }));
  useEffect(() => {
    const end = new AbortController();
    set((last) => ({ ...last, isAsking: true }));
    question(end.signal).then(
      (answer) => end.signal.aborted || set({ answer, error: null, isAsking: false }),
      (error) => end.signal.aborted || set({ answer: null, error, isAsking: false }),
    );
    return () => end.abort();
  }, [...of, user, times]);
  return { ...state, again: () => again((last) => last + 1) };
}

/** Runs something every so often while the page can be seen. @param {() => void} run @param {number} ms */
export function useEvery(run, ms) {
  const latest = useRef(run);
  latest.current = run;
  useEffect(() => {
    const timer = setInterval(() => document.hidden || latest.current(), ms);
    return () => clearInterval(timer);
  }, [ms]);
}
