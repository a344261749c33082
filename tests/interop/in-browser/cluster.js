/** What the page says of a cluster whose members die and come back. */

import assert from "node:assert/strict";
import { open, visit } from "./browser.js";
import { cluster, until } from "./servers.js";

/** @typedef {import("playwright-core").Browser} Browser */
/** @typedef {import("playwright-core").Page} Page */

/** @param {Page} page */
const verdict = (page) => page.locator(".verdict h1").innerText();
/** @param {Page} page */
const leader = (page) => page.locator(".verdict .facts div").nth(1).locator("b").innerText();

/** @param {Browser} browser */
export async function a_browser_is_led_to_the_page_and_paints_it_at_once(browser) {
  const [server] = await cluster(["alone"]);
  assert.ok(server);
  const { page, close } = await visit(browser, server.url);
  await page.goto(server.url);
  assert.equal(page.url(), `${server.url}/ui/`);
  await until(async () => (await verdict(page)) === "Healthy", "a healthy server is shown as one");
  const paint = await page.evaluate(() => performance.getEntriesByName("first-contentful-paint")[0]?.startTime ?? Infinity);
  await close();
  await server.stop();
  return `first paint after ${Math.round(paint)} ms`;
}

/** @param {Browser} browser */
export async function a_killed_leader_and_its_successor_are_shown(browser) {
  const servers = await cluster(["a", "b", "c"]);
  const [first] = servers;
  assert.ok(first);
  const look = await visit(browser, first.url);
  await open(look.page, first.url, "overview");
  const led = async () => {
    const shown = await leader(look.page);
    return servers.find((server) => server.name === shown);
  };
  await until(async () => (await led()) !== undefined, "there is a leader");
  const killed = await led();
  const other = servers.find((server) => server !== killed);
  assert.ok(killed && other);
  const old = killed.name;
  const { page, check, close } = await visit(browser, other.url);
  await open(page, other.url, "overview");
  await until(async () => (await leader(page)) === old, "all members tell of the same leader");
  look.expectSilence(true);
  await killed.stop();
  const begun = Date.now();
  await until(async () => ![old, "nobody"].includes(await leader(page)), "a new leader is shown");
  const took = Date.now() - begun;
  await until(async () => (await page.locator(".feed").innerText()).includes(`${await leader(page)} leads`), "the change is told");
  check();
  killed.start();
  await until(async () => (await page.locator(".tag.warn", { hasText: "unreachable" }).count()) === 0 && (await verdict(page)) === "Healthy", "all is well again", 60_000);
  await close();
  await look.context.close();
  await Promise.all(servers.map((server) => server.stop()));
  return `the new one after ${took} ms`;
}

/** @param {Browser} browser */
export async function a_server_that_restarts_is_missed_and_found_again(browser) {
  const [server] = await cluster(["alone"]);
  assert.ok(server);
  const { page, expectSilence, close } = await visit(browser, server.url);
  await open(page, server.url, "overview");
  await until(async () => (await verdict(page)) === "Healthy", "it is healthy");
  expectSilence(true);
  await server.stop();
  await until(async () => (await verdict(page)) === "Unreachable", "it is missed");
  await until(async () => (await page.title()).includes("Unreachable"), "the tab says so");
  server.start();
  await until(async () => (await verdict(page)) === "Healthy", "it is found again, without a click");
  await close();
  await server.stop();
}
