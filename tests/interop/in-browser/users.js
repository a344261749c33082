/** Who may read what, and where a password may be given. */

import assert from "node:assert/strict";
import { open, visit } from "./browser.js";
import { cluster, until } from "./servers.js";

/** @typedef {import("playwright-core").Browser} Browser */

const base64 = (/** @type {string} */ text) => Buffer.from(text).toString("base64");

/** @param {Browser} browser */
export async function users_log_in_and_read_what_their_roles_allow(browser) {
  const [server] = await cluster(["alone"], ["--ui=on", "--host-whitelist=far.example", "--bcrypt-cost=4"]);
  assert.ok(server);
  await server.put("orders/1", "paid");
  await server.put("secret", "s3cret");
  for (const [name, password] of [["root", "top"], ["alice", "wonder"]]) await server.ask("/v3/auth/user/add", { name, password });
  await server.ask("/v3/auth/role/add", { name: "orders" });
  await server.ask("/v3/auth/role/grant", { name: "orders", perm: { permType: "READ", key: base64("orders/"), range_end: base64("orders0") } });
  await server.ask("/v3/auth/user/grant", { user: "alice", role: "orders" });
  await server.ask("/v3/auth/role/add", { name: "root" });
  await server.ask("/v3/auth/user/grant", { user: "root", role: "root" });
  await server.ask("/v1/ranged/create", { name: "docs" });
  await server.ask("/v3/auth/enable", {});

  const { page, context, expectSilence, close } = await visit(browser, server.url);
  await open(page, server.url, "overview");
  await page.getByText("Healthy").waitFor();
  await open(page, server.url, "disk");
  await page.getByText("free disk space").waitFor();
  // Refusals are lines of the console.
  expectSilence(true);
  await open(page, server.url, "keyspaces");
  await page.getByText("Log in to read this").waitFor();
  await open(page, server.url, "keys");
  const login = async (/** @type {string} */ name, /** @type {string} */ password) => {
    await page.getByLabel("User").fill(name);
    await page.getByLabel("Password").fill(password);
    await page.getByLabel("Password").press("Enter");
  };
  await login("alice", "wrong");
  await page.getByText("authentication failed").waitFor();
  await login("alice", "wonder");
  await page.getByText("alice may not read this").waitFor();
  await page.getByLabel("Prefix").fill("orders/");
  await page.getByLabel("Prefix").press("Enter");
  await page.getByRole("link", { name: "1", exact: true }).click();
  await page.locator("pre.value", { hasText: "paid" }).waitFor();
  // A search, a link and a ranged keyspace give her nothing more; a key that she may read needs no permission for its folder.
  for (const [link, refusals] of /** @type {const} */ ([["search=secret", 1], ["key=secret", 2], ["keyspace=docs&key=a", 2], ["prefix=&key=orders/1", 1]])) {
    await page.goto(`${server.url}/ui/#/keys?${link}`);
    await until(async () => (await page.getByText("alice may not read this").count()) === refusals, `${link} is refused`);
  }
  await page.locator("pre.value", { hasText: "paid" }).waitFor();
  assert.equal(await page.getByText("s3cret").count(), 0);
  await page.getByRole("link", { name: "Settings" }).click();
  await page.getByText("alice may not read this").waitFor();
  await page.getByRole("button", { name: "Log out" }).click();
  await login("root", "top");
  await page.getByText("--host-whitelist").waitFor();
  // A logout ends a watch, and removes its rows.
  await page.getByRole("link", { name: "Watch" }).click();
  await page.getByLabel("From revision").fill("1");
  await page.getByRole("button", { name: "Watch", exact: true }).click();
  await page.getByText("s3cret").waitFor();
  const aborted = page.waitForEvent("requestfailed", (request) => request.url().endsWith("/v3/watch"));
  await page.getByRole("button", { name: "Log out" }).click();
  await aborted;
  await page.getByText("s3cret").waitFor({ state: "detached" });
  await page.getByRole("link", { name: "Settings" }).click();
  await login("root", "top");
  await page.getByText("--host-whitelist").waitFor();
  const kept = await page.evaluate(() => [document.cookie, localStorage.length, sessionStorage.length]);
  assert.deepEqual([kept, await context.cookies()], [["", 0, 0], []], "the token is in the memory of the page alone");
  await page.reload();
  await page.getByText("Log in to read this").waitFor();
  await close();

  const far = server.url.replace("127.0.0.1", "far.example");
  const away = await visit(browser, far);
  away.expectSilence(true);
  await open(away.page, far, "keys");
  await away.page.getByText("disabled on insecure connections").waitFor();
  assert.equal(await away.page.locator("input[type=password]").count(), 0);
  await away.close();
  await server.stop();
}
