/**
 * Calls of etcd's API by its JSON gateway, as the user who logged in. The page asks and never writes: `READS` are all the
 * calls that it can make.
 */

import { visible } from "./bytes.js";

const READS = /** @type {const} */ ({
  range: "/v3/kv/range",
  watch: "/v3/watch",
  leases: "/v3/lease/leases",
  lease: "/v3/lease/timetolive",
  login: "/v3/auth/authenticate",
  ranges: "/v1/ranged/list",
  // Only with `get` and `scan`.
  ranged: "/v1/ranged/execute",
  measure: "/v1/admin/measure",
  sql: "/v1/admin/listdatabases",
  tables: "/v1/sql/tables",
  statements: "/v1/sql/statements",
  requests: "/ui/requests",
  services: "/ui/services",
  settings: "/ui/settings",
  disk: "/ui/disk",
  about: "/ui/about",
});

/** @typedef {keyof typeof READS} Read */
/** What everybody may ask. @type {Read[]} */
const FREE = ["about", "disk", "login"];

/** A call that was refused, or that nobody answered. */
export class Refused extends Error {
  /** @param {string} message @param {"login" | "forbidden" | "away" | "other"} kind */
  constructor(message, kind) {
    super(visible(message));
    this.kind = kind;
  }
}

/** Only here, so that it ends with the page. */
let token = "";
let user = "";
let logouts = 0;
/** @type {Set<() => void>} */
const listeners = new Set();

/** Who is logged in; empty for nobody. */
export const whoami = () => user;

/** How many logins have ended. */
export const countLogouts = () => logouts;

/** @param {() => void} listener */
export function onLogin(listener) {
  listeners.add(listener);
  return () => void listeners.delete(listener);
}

/** @param {string} name @param {string} given */
function know(name, given) {
  if (token) logouts++;
  [user, token] = [name, given];
  for (const listener of listeners) listener();
}

export const logout = () => know("", "");

/** @param {string} name @param {string} password */
export async function login(name, password) {
  logout();
  const answer = await ask("login", { name, password });
  know(name, answer.token);
}

/** Whether keys can be asked for at this address, and whether without a login; and whether there are services and ranges. */
export const about = ask("about").then(
  (/** @type {{ calls: boolean, open: boolean, services?: boolean, ranges?: boolean }} */ found) => found,
  () => ({ calls: true, open: true, services: false, ranges: false }),
);

/** A password may only go where nobody can read it on the way: by https, or within this machine. */
export const mayLogin = () => isSecureContext;

/** @param {Response} answer */
async function refusal(answer) {
  let text = "";
  try {
    const said = await answer.json();
    text = String(said.message ?? said.error?.message ?? "");
  } catch {
    // Not from the server itself.
  }
  text = text.replace(/^(etcdserver|flotilla|auth): /, "");
  const isUnknown = answer.status === 401 || /user name is empty|invalid auth token|revision .* is old/.test(text);
  if (isUnknown) (await about).open = false;
  if (isUnknown && token) know("", "");
  const kind = isUnknown ? "login" : answer.status === 403 ? "forbidden" : "other";
  return new Refused(text || `the server responded with status ${answer.status}`, kind);
}

/**
 * @param {Read} read
 * @param {object} body
 * @param {AbortSignal} [signal]
 */
async function send(read, body, signal) {
  // A question that will be refused is not asked.
  if (!FREE.includes(read) && !token && !(await about).open) throw new Refused("", "login");
  const path = READS[read];
  // What the page is told beside etcd's API has no parameters.
  const how = /^\/(ui|v1\/sql)\//.test(path) ? {} : { method: "POST", body: JSON.stringify(body) };
  /** @type {Record<string, string>} */
  const headers = token ? { authorization: token } : {};
  const answer = await fetch(path, { ...how, headers, signal: signal ?? null }).catch((error) => {
    if (signal?.aborted) throw error;
    throw new Refused("this server is not responding", "away");
  });
  if (!answer.ok) throw await refusal(answer);
  return answer;
}

/** One answer. @param {Read} read @param {object} [body] @param {AbortSignal} [signal] @returns {Promise<any>} */
export async function ask(read, body = {}, signal) {
  const answer = await send(read, body, signal);
  return answer.json();
}

/** An answer that goes on, one object for each line. @param {Response} answer @returns {AsyncGenerator<any>} */
export async function* linesOf(answer) {
  const reader = answer.body?.pipeThrough(new TextDecoderStream()).getReader();
  if (!reader) return;
  /** @type {string[]} */
  let begun = [];
  try {
    for (;;) {
      const { done, value } = await reader.read();
      if (done) return;
      const parts = value.split("\n");
      for (const part of parts.slice(0, -1)) {
        const line = begun.join("") + part;
        begun = [];
        if (line) yield JSON.parse(line);
      }
      begun.push(parts.at(-1) ?? "");
    }
  } finally {
    reader.cancel().catch(() => {});
  }
}

/** Follows keys. @param {object} what a `WatchCreateRequest` @param {AbortSignal} signal */
export async function* watch(what, signal) {
  const answer = await send("watch", { create_request: what }, signal);
  for await (const line of linesOf(answer)) {
    if (line.error) throw new Refused(String(line.error.message ?? "the watch ended"), "other");
    yield line.result;
  }
}
