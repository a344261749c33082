/** Hostile keys and values in every view: they stay text, and the server gets them only in the bodies of requests. */

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { follow, links, open, visit } from "./browser.js";
import { HOSTILE, UNSEEN } from "./hostile.js";
import { cluster, until, withConsul } from "./servers.js";

/** @typedef {import("playwright-core").Browser} Browser */
/** @typedef {import("playwright-core").Page} Page */

const NAME = "<b>db\u202e</b>";
const MENU = ["overview", "keyspaces", "keys", "watch", "leases", "sql", "services", "requests", "disk", "settings"].map((part) => `#/${part}`);

/** Nothing on the page is made of data but text. @param {Page} page @param {string} view */
async function isText(page, view) {
  const made = await page.locator("main img, main script, main iframe, main svg, main object, main b > b").count();
  assert.equal(made, 0, `${view} has elements that a key made`);
  for (const link of await links(page)) assert.ok(["#content", ...MENU].includes(link ?? "") || /^#\/keys\?[\w./:@%&=-]+$/.test(link ?? ""), `${view} has a link to ${link}`);
  const text = (await page.locator("main").innerText()).replaceAll(/[\n\t]/g, "");
  assert.doesNotMatch(text, UNSEEN, `${view} has characters that are not seen`);
  const touched = await page.evaluate(() => [Object.keys(Object.prototype).length, document.cookie, localStorage.length, sessionStorage.length]);
  assert.deepEqual(touched, [0, "", 0, 0], view);
}

/** @param {Browser} browser */
export async function hostile_keys_are_text_in_every_view(browser) {
  const server = await withConsul(NAME);
  const { ID } = await server.ask("/v3/lease/grant", { TTL: 600 });
  for (const key of HOSTILE) await server.put(key, key);
  for (const key of HOSTILE) await server.put(key, Buffer.concat([key, Buffer.from("\n"), key]), { lease: ID });
  const { page, context, asked, close } = await visit(browser, server.url);

  await open(page, server.url, "keys");
  const [folders, keys] = [["#/keys"], /** @type {string[]} */ ([])];
  for (const folder of folders) {
    await follow(page, server.url, folder);
    await isText(page, folder);
    for (const row of await page.locator("td.keys a").all()) {
      const isFolder = (await row.getAttribute("class"))?.includes("folder");
      (isFolder ? folders : keys).push((await row.getAttribute("href")) ?? "");
    }
  }
  assert.equal(keys.length, HOSTILE.length, "the folders lead to all keys");
  const unseen = new Set(HOSTILE.map((key) => Buffer.concat([key, Buffer.from("\n"), key]).toString("hex")));
  for (const name of keys) {
    await follow(page, server.url, name);
    await until(async () => (await page.locator(".history li").count()) === 2, `both revisions of ${name} are shown`);
    for (const form of ["Text", "JSON", "Hex"]) {
      for (const choice of await page.getByRole("button", { name: form, exact: true }).all()) await choice.dispatchEvent("click");
      await isText(page, `${form} of ${name}`);
    }
    const [saved] = await Promise.all([page.waitForEvent("download"), page.getByRole("button", { name: "Save as a file" }).click()]);
    assert.equal(saved.suggestedFilename(), "value.bin");
    assert.ok(unseen.delete(readFileSync(await saved.path()).toString("hex")), `${name} leads to a key of its own, whose value is saved as it is`);
  }

  await open(page, server.url, "leases");
  await until(async () => (await page.locator("td.keys .bytes").count()) >= HOSTILE.length, "the keys of the lease are shown");
  await isText(page, "leases");

  await open(page, server.url, "watch");
  await page.getByLabel("From revision").fill("2");
  await page.getByRole("button", { name: "Watch", exact: true }).click();
  await until(async () => (await page.locator("tbody tr").count()) === 2 * HOSTILE.length, "all changes are shown");
  await server.put("<b>late</b>", "one");
  await until(async () => (await page.locator("tbody tr").first().innerText()).includes("<b>late</b>"), "a new change comes by itself");
  await isText(page, "watch");

  const session = await server.consul("/v1/session/create", { Name: NAME });
  for (const [at, key] of HOSTILE.entries()) {
    const text = key.toString();
    await server.consul("/v1/agent/service/register", { ID: `${at}`, Name: text, Tags: [text], Address: text, Check: { TTL: "10m", Name: text } });
    await server.consul(`/v1/kv/${encodeURIComponent(text)}?acquire=${session.ID}`, text);
  }
  await open(page, server.url, "services");
  const services = page.locator(".two td button");
  // And `consul` itself.
  await until(async () => (await services.count()) === HOSTILE.length + 1, "all services are shown");
  await services.last().click();
  await page.getByRole("region", { name: "Instances" }).waitFor();
  await isText(page, "services");

  await server.ask("/v1/ranged/create", { name: "docs", split_keys: [...HOSTILE].sort(Buffer.compare).map((key) => key.toString("base64")) });
  await open(page, server.url, "keyspaces");
  await until(async () => (await page.locator(".ranges tbody tr").count()) === HOSTILE.length + 1, "a range begins at each key");
  await page.locator(".map").getByText("<b>db\\u202e</b>").first().waitFor();
  await isText(page, "ranges");
  server.sql(`CREATE TABLE "${NAME}" (k text PRIMARY KEY)`, `ALTER TABLE "${NAME}" SPLIT AT VALUES ('<img src=x>')`, `SELECT pg_sleep(0.02) AS "${NAME}"`);
  await open(page, server.url, "sql");
  for (const text of ["<img src=x>", "pg_sleep"]) await page.getByText(text).first().waitFor();
  await isText(page, "sql");
  // The server itself has such a name.
  for (const part of ["overview", "settings"]) {
    await open(page, server.url, part);
    await page.getByText("<b>db\\u202e</b>").first().waitFor();
    await isText(page, part);
  }

  const paths = new Set(asked.filter((url) => !url.startsWith("blob:")).map((url) => url.slice(server.url.length)));
  for (const path of paths) assert.match(path, /^\/(ui\/[a-z./-]*(#\/[a-z]+|#\/keys\?.*)?|v3\/[a-z/]+|v1\/ranged\/list|v1\/admin\/listdatabases|v1\/sql\/[a-z]+|health\?follow)$/i, "keys travel in bodies");
  assert.deepEqual(await context.cookies(), []);
  await close();
  await server.stop();
  return `${HOSTILE.length} keys`;
}

/** @param {Browser} browser */
export async function long_values_and_lists_do_not_freeze_the_page(browser) {
  const [server] = await cluster(["alone"]);
  assert.ok(server);
  await server.put("a-line", "x".repeat(1_000_000));
  await server.put("lines", Array.from({ length: 100_000 }, (_, at) => `${at}`).join("\n"));
  await server.put("lines", Array.from({ length: 100_000 }, (_, at) => `${at * 7}`).join("\n"));
  await server.put("deep", `${"[".repeat(30_000)}${"]".repeat(30_000)}`);
  for (let at = 0; at < 500; at += 100) await Promise.all(Array.from({ length: 100 }, (_, more) => server.put(`many/${at + more}`, "")));
  const { page, close } = await visit(browser, server.url);
  await open(page, server.url, "keys");
  let longest = 0;
  for (const key of ["a-line", "deep", "lines"]) {
    const begun = performance.now();
    await page.getByRole("link", { name: key, exact: true }).click();
    await until(async () => (await page.locator("h2.key").count()) === 1 && (await page.locator("h2.key").innerText()) === key, "it is shown");
    await page.locator("pre.value").waitFor();
    longest = Math.max(longest, performance.now() - begun);
    const length = await page.locator("pre.value").evaluate((value) => value.textContent?.length ?? 0);
    assert.ok(length <= 6 * 65_536, `${length} characters of ${key} are on the page`);
  }
  await page.getByRole("link", { name: "many/" }).click();
  await until(async () => (await page.locator("tbody tr").count()) === 200, "200 keys are shown at a time");
  await page.getByRole("link", { name: "Continue" }).click();
  await page.getByRole("link", { name: "279", exact: true }).waitFor();
  await close();
  await server.stop();
  return `the slowest took ${Math.round(longest)} ms`;
}
