/**
 * The address of a list of keys, or of one key. It is behind `#`, which no server sees.
 * Keys are binary strings here, as `atob` returns them: one character for each byte.
 */

/**
 * `keyspace` names a ranged keyspace, and `range` one of its ranges. `from` is where the list continues.
 * @typedef {{ keyspace: string, range: string, prefix: string, search: string, revision: string, from: string, key: string | null }} Place
 */

/** @type {Place} */
const TOP = { keyspace: "", range: "", prefix: "", search: "", revision: "", from: "", key: null };

/** @param {string} key */
export const folderOf = (key) => key.slice(0, key.lastIndexOf("/") + 1);

/** Without a prefix, a key is shown in its folder. @param {string} hash @returns {Place} */
export function placeOf(hash) {
  const decoded = (/** @type {string} */ text) => text.replace(/%([0-9a-f]{2})/gi, (_, code) => String.fromCharCode(parseInt(code, 16)));
  const fields = [...hash.matchAll(/[?&](keyspace|range|prefix|search|revision|from|key)=([^&]*)/g)];
  const given = Object.fromEntries(fields.map(([, name, value = ""]) => [name, decoded(value)]));
  return { ...TOP, prefix: folderOf(given.key ?? ""), ...given };
}

/** @param {Partial<Place>} place */
export function linkTo(place) {
  const encoded = (/** @type {string} */ text) => text.replace(/[^\w./:@-]/g, (byte) => `%${byte.charCodeAt(0).toString(16).padStart(2, "0")}`);
  /** @type {Record<string, string | null>} */
  const implied = { ...TOP, prefix: folderOf(place.key ?? "") };
  const fields = Object.entries(place).filter(([name, value]) => value !== implied[name]);
  return `#/keys${fields.map(([name, value], at) => `${at ? "&" : "?"}${name}=${encoded(value ?? "")}`).join("")}`;
}
