/** Folders, search and links, in etcd's keyspace and in ranged ones. */

import assert from "node:assert/strict";
import { fits, follow, isForAll, open, photograph, visit } from "./browser.js";
import { cluster, until } from "./servers.js";

/** @typedef {import("playwright-core").Browser} Browser */
/** @typedef {import("playwright-core").Page} Page */

/** @param {string} folder @param {number} length */
const numbered = (folder, length) => Array.from({ length }, (_, at) => `${folder}${`${at}`.padStart(6, "0")}`);

/** Waits until the list has these names. @param {Page} page @param {string[]} names */
const lists = (page, names) => until(async () => (await page.locator("td.keys a").allInnerTexts()).join() === names.join(), `the list is ${names}`);

/** @param {Page} page @param {string} name */
const click = (page, name) => page.getByRole("link", { name, exact: true }).click();

/** @param {Page} page @param {string} field @param {string} text */
async function enter(page, field, text) {
  await page.getByLabel(field).fill(text);
  await page.getByLabel(field).press("Enter");
}

/** @param {Browser} browser */
export async function large_keyspace_is_listed_and_searched_in_bounded_steps(browser) {
  const [server] = await cluster(["alone"], ["--max-txn-ops=5000"]);
  assert.ok(server);
  // More than one search reads.
  const many = numbered("/app/cache/", 105_000);
  for (let at = 0; at < many.length; at += 5_000) {
    await server.ask("/v3/kv/txn", { success: many.slice(at, at + 5_000).map((key) => ({ request_put: { key: btoa(key) } })) });
  }
  for (const key of ["/app/config", "/app/config/db.yaml", "/app/config/web.yaml", "/app/version", "greeting"]) await server.put(key, "host: db1");
  const { page, asked, close } = await visit(browser, server.url);
  const reads = () => asked.splice(0).filter((url) => url.endsWith("/v3/kv/range")).length;
  await open(page, server.url, "keys");
  await lists(page, ["/", "greeting"]);
  await click(page, "/");
  await lists(page, ["app/"]);
  reads();
  await click(page, "app/");
  await lists(page, ["cache/", "config", "config/", "version"]);
  await page.getByRole("row", { name: "cache/ 105,000 keys" }).waitFor();
  assert.equal(reads(), 3, "a large folder is counted and skipped");
  await click(page, "version");
  await page.locator(".history li").waitFor();
  await isForAll(page, "folders");
  await photograph(page, "folders");

  await click(page, "All keys");
  await lists(page, ["/", "greeting"]);
  reads();
  await enter(page, "Search", "DB.yaml");
  await page.getByText("The search stopped before the last key").waitFor();
  assert.ok(reads() <= 50);
  assert.equal(await page.getByText("No keys found").count(), 0);
  await isForAll(page, "a search that stopped");
  await photograph(page, "search-stopped");
  // A slow machine needs more steps.
  while (await page.locator(".rest").count()) {
    const before = page.url();
    await click(page, "Continue");
    await until(async () => page.url() !== before && (await page.locator(`.rest a[href="${new URL(page.url()).hash}"]`).count()) === 0, "the search continues");
    await page.locator(".path").waitFor();
  }
  await click(page, "/app/config/db.yaml");
  await page.locator("pre.value", { hasText: "host: db1" }).waitFor();
  await page.goBack();
  await page.getByText("Choose a key").waitFor();

  await follow(page, server.url, "#/keys?key=/app/config/db.yaml");
  await lists(page, ["db.yaml", "web.yaml"]);
  await follow(page, server.url, "#/keys?prefix=db.yaml&key=gone");
  await page.getByText("No key has this prefix").waitFor();
  await page.getByText("This key does not exist").waitFor();
  await follow(page, server.url, "#/keys?prefix=/app/&revision=2");
  await page.getByRole("row", { name: "cache/ 5,000 keys" }).waitFor();
  await close();
  await server.stop();
}

/** @param {Browser} browser */
export async function ranges_show_their_keys_and_sizes_without_a_write(browser) {
  const [server] = await cluster(["alone"]);
  assert.ok(server);
  await server.ask("/v1/ranged/create", { name: "docs", split_keys: [btoa("m")] });
  await server.ask("/v1/ranged/create", { name: "users", hashed: true, ranges: 2 });
  const keys = [...numbered("logs/", 300), "about", "news/today", "zoo"];
  for (const keyspace of ["docs", "users"]) {
    await server.ask("/v1/ranged/execute", { keyspace, operations: keys.map((key) => ({ put: { key: btoa(key), value: btoa("text") } })) });
  }
  const { page, close } = await visit(browser, server.url, { viewport: { width: 390, height: 740 }, deviceScaleFactor: 2, colorScheme: "dark" });
  const operations = new Set();
  page.on("request", (request) => request.url().endsWith("/execute") && operations.add(request.postDataJSON().operations.flatMap(Object.keys).join()));
  server.sql("CREATE TABLE boats (id int PRIMARY KEY)");
  await open(page, server.url, "overview");
  await page.getByRole("link", { name: "All 4" }).waitFor();
  await page.getByRole("cell", { name: "sql:postgres" }).waitFor();
  await open(page, server.url, "keyspaces");
  await page.getByRole("button", { name: "Measure sizes" }).first().click();
  await page.getByRole("cell", { name: "21 bytes" }).waitFor();
  await fits(page, "ranges");
  await photograph(page, "range-sizes", true);
  await page.getByRole("region", { name: "Ranges of docs" }).getByRole("link").last().click();
  await lists(page, ["news/", "zoo"]);
  await click(page, "All ranges");
  await lists(page, ["about", "logs/", "news/", "zoo"]);
  await page.getByRole("row", { name: "logs/ 249+ keys" }).waitFor();
  await click(page, "zoo");
  await page.locator("pre.value", { hasText: "text" }).waitFor();
  await page.getByText("-k docs -- zoo").first().waitFor();
  await fits(page, "ranged keys");
  await isForAll(page, "ranged keys");
  await photograph(page, "ranged-keys", true);

  await page.getByLabel("Keyspace").selectOption("users");
  await page.getByText("The list stopped before the last key").waitFor();
  const first = await page.locator("td.keys a").allInnerTexts();
  await click(page, "Continue");
  await page.getByText("shown, continued").waitFor();
  assert.deepEqual([...first, ...(await page.locator("td.keys a").allInnerTexts())].sort(), [...keys].sort());
  await enter(page, "Prefix", "news/");
  await lists(page, ["news/today"]);
  assert.deepEqual([...operations].sort(), ["get", "scan"]);
  await close();
  await server.stop();
}
