/** Lists a folder, or searches keys, with a bounded number of ordinary reads. The server checks the user's permissions for each. */

import { fromBase64 } from "./bytes.js";
import { ask } from "./gateway.js";

/** @typedef {import("./key-address.js").Place} Place */
/** A key, or a folder with at least `keys` keys. @typedef {{ key: string, keys?: number, hasMore?: boolean, kv?: any }} Row */

/** A list stops at the first of these limits. */
const [ROWS_MAX, READS_MAX, BYTES_MAX, MS_MAX] = [200, 50, 32 << 20, 5_000];
/** Keys in one read. */
const [LISTED, SEARCHED] = [250, 2_000];

const decoder = new TextDecoder();
const folded = (/** @type {string} */ base64) => decoder.decode(fromBase64(base64)).toLowerCase();

/** The first key after all that have the prefix; empty if there is none. @param {string} prefix */
function after(prefix) {
  let last = prefix.length - 1;
  while (prefix[last] === "\xff") last--;
  return last < 0 ? "" : prefix.slice(0, last) + String.fromCharCode(prefix.charCodeAt(last) + 1);
}

/** @param {Place} place @param {string} from @param {string} end @param {number} limit 0 to count only @param {AbortSignal} signal */
async function read({ keyspace, revision }, from, end, limit, signal) {
  if (keyspace) {
    const { results } = await ask("ranged", { keyspace, operations: [{ scan: { start: btoa(from), end: btoa(end), limit } }] }, signal);
    const { pairs = [], next = "" } = results[0].found;
    return { kvs: pairs, next: atob(next) };
  }
  const span = { key: btoa(from || "\0"), range_end: btoa(end || "\0"), revision: revision || 0 };
  const { kvs = [], more, count = 0 } = await ask("range", { ...span, limit, keys_only: true, count_only: !limit }, signal);
  return { kvs, next: more && limit ? `${atob(kvs.at(-1).key)}\0` : "", count: Number(count) };
}

/** `next` is where to continue, and empty if the list is complete. @param {Place} place @param {AbortSignal} signal */
export async function list(place, signal) {
  const { keyspace, prefix, search } = place;
  const ranged = keyspace ? (await ask("ranges", { keyspace }, signal)).keyspaces[0] : {};
  const range = place.range ? !ranged.hashed && ranged.ranges?.find((/** @type {any} */ one) => one.number === place.range) : {};
  if (!range) throw new Error("this keyspace has no such range of ordered keys");
  // A hashed keyspace has no order, so it has no folders, and a prefix is only a filter.
  const [isFlat, within] = [Boolean(ranged.hashed || search), ranged.hashed ? "" : prefix];
  const end = [after(within), atob(range.end ?? "")].filter(Boolean).sort()[0] ?? "";
  let next = [within, place.from, atob(range.start ?? "")].sort()[2] ?? "";
  const [wanted, deadline] = [folded(btoa(search)), performance.now() + MS_MAX];
  /** @type {Row[]} */
  const rows = [];
  let [reads, bytes, seen] = [0, 0, 0];
  const isPast = () => end !== "" && next >= end;
  const result = () => ({ rows, seen, isFlat, next: isPast() ? "" : next });
  while (!isPast()) {
    const found = await read(place, next, end, search || prefix !== within ? SEARCHED : LISTED, signal);
    for (const kv of found.kvs) {
      const key = atob(kv.key);
      const folder = isFlat ? "" : key.slice(0, key.indexOf("/", prefix.length) + 1);
      const last = rows.at(-1);
      bytes += key.length + (kv.value?.length ?? 0);
      if (last?.keys && last.key === folder) last.keys++;
      else if (key.startsWith(prefix) && (!search || folded(kv.key).includes(wanted))) {
        // Only the server knows places in a hashed keyspace, so such a read is used whole.
        if (rows.length >= ROWS_MAX && !ranged.hashed) return { ...result(), next: key };
        rows.push(folder ? { key: folder, keys: 1 } : { key, kv });
      }
      seen++;
    }
    next = found.next;
    const open = rows.at(-1);
    if (open?.keys && next.startsWith(open.key)) {
      // The rest of a folder is skipped, not read.
      next = after(open.key);
      if (keyspace) open.hasMore = true;
      else open.keys = (await read(place, open.key, next, 0, signal)).count || open.keys;
    }
    if (!next || rows.length >= ROWS_MAX || ++reads >= READS_MAX || bytes > BYTES_MAX || performance.now() > deadline) break;
  }
  return result();
}
