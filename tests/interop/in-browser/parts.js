/** The parts of the page, and what people do there with the keyboard alone. */

import assert from "node:assert/strict";
import { until, withConsul } from "./servers.js";

/** @typedef {import("playwright-core").Page} Page */

/** @type {Record<string, (page: Page) => Promise<void>>} */
export const PARTS = {
  overview: async (page) => page.getByText("What happened").waitFor(),
  keyspaces: async (page) => {
    await page.getByRole("cell", { name: "default" }).waitFor();
    await page.getByRole("region", { name: "Ranges of docs" }).getByRole("row", { name: /^\d+ – h q db-1 db-1$/ }).waitFor();
    await tabTo(page, "Measure sizes");
    await page.keyboard.press("Enter");
    await page.getByRole("cell", { name: "0 bytes" }).nth(2).waitFor();
    await page.getByRole("region", { name: "Ranges of sql:postgres" }).getByRole("row", { name: /boats \(1000\) the end/ }).waitFor();
    await tabTo(page, "Next 32");
    await page.keyboard.press("Enter");
    await page.getByRole("region", { name: "Ranges of users" }).getByRole("row", { name: /^\d+ – f8e3 the end db-1/ }).waitFor();
  },
  sql: async (page) => {
    await page.getByRole("row", { name: /^public.boats \d+ id = 1000 the end db-1 db-1$/ }).waitFor();
    await page.getByRole("cell", { name: "id integer" }).waitFor();
    await page.getByRole("cell", { name: "SELECT pg_sleep(?), ?" }).waitFor();
  },
  keys: async (page) => {
    await tabTo(page, "Prefix");
    await page.keyboard.type("config/");
    await page.keyboard.press("Enter");
    await until(async () => (await page.locator("td.keys a").allInnerTexts()).join() === "app.json", "the keys of the prefix are shown");
    await tabTo(page, "app.json");
    await page.keyboard.press("Enter");
    await page.locator(".history li").nth(1).waitFor();
  },
  watch: async (page) => {
    await tabTo(page, "From revision");
    await page.keyboard.type("2");
    await page.keyboard.press("Enter");
    await page.getByRole("cell", { name: "config/app.json" }).first().waitFor();
  },
  leases: async (page) => {
    await page.locator("td button").first().waitFor();
    await tabTo(page, /^[0-9a-f]{16}$/);
    await page.keyboard.press("Enter");
    await page.getByText("etcdctl lease revoke").waitFor();
  },
  services: async (page) => {
    await tabTo(page, "orders");
    await page.keyboard.press("Enter");
    await page.getByRole("cell", { name: "10.0.0.7:8080" }).waitFor();
    await page.getByRole("cell", { name: "orders/leader" }).waitFor();
  },
  requests: async (page) => page.getByRole("heading", { name: "Slowest" }).waitFor(),
  disk: async (page) => page.getByText("free disk space").waitFor(),
  settings: async (page) => {
    await page.getByRole("button", { name: "Show defaults" }).waitFor();
    await tabTo(page, "Show defaults");
    await page.keyboard.press("Space");
    await page.getByText("--snapshot-count").waitFor();
  },
};

/** Presses Tab until what has the focus is called so. It must be seen to have it. @param {Page} page @param {string | RegExp} name */
export async function tabTo(page, name) {
  // It may not be on the page yet.
  for (const end = Date.now() + 30_000; Date.now() < end; ) {
    await page.keyboard.press("Tab");
    const focus = await page.evaluate(() => {
      const element = /** @type {HTMLInputElement} */ (document.activeElement);
      // After the last element the body has the focus, whose text is the whole page.
      if (element === document.body) return { label: "", outline: "" };
      const label = element.labels?.[0]?.textContent ?? element.getAttribute("aria-label") ?? element.textContent ?? "";
      return { label: label.trim(), outline: getComputedStyle(element).outlineStyle };
    });
    if (typeof name === "string" ? focus.label === name : name.test(focus.label)) {
      assert.notEqual(focus.outline, "none", `the focus on ${name} is not seen`);
      return;
    }
  }
  throw new Error(`no key leads to ${name}`);
}

/** A server with something to see in each part. */
export async function filled() {
  const server = await withConsul("db-1");
  const check = { CheckID: "up", Name: "answers", TTL: "10m", Status: "passing" };
  await server.consul("/v1/agent/service/register", { ID: "orders-1", Name: "orders", Tags: ["v2", "eu"], Address: "10.0.0.7", Port: 8080, Check: check });
  await server.consul("/v1/agent/service/register", { ID: "users-1", Name: "users", Address: "10.0.0.9", Port: 8080, Check: { ...check, CheckID: "down", Status: "critical", Notes: "" } });
  const session = await server.consul("/v1/session/create", { Name: "orders-1" });
  await server.consul(`/v1/kv/orders/leader?acquire=${session.ID}`, "10.0.0.7");
  await server.put("config/app.json", '{"name":"orders","replicas":2,"memory":"8Gi"}');
  const { ID } = await server.ask("/v3/lease/grant", { TTL: 600 });
  await server.put("workers/a", "alive", { lease: ID });
  await server.put("config/app.json", '{"name":"orders","replicas":3,"memory":"8Gi"}');
  await server.ask("/v1/ranged/create", { name: "docs", split_keys: ["h", "q"].map((key) => btoa(key)) });
  await server.ask("/v1/ranged/create", { name: "users", hashed: true, ranges: 36 });
  server.sql("CREATE TABLE boats (id int PRIMARY KEY)", "ALTER TABLE boats SPLIT AT VALUES (1000)", "SELECT pg_sleep(0.02), 'secret'");
  return server;
}
