/** The picture of README: a cluster under load that has lost its leader a moment ago. `node picture.js FILE`. */

import assert from "node:assert/strict";
import { open, start, visit } from "./browser.js";
import { cluster, end, freePort, until } from "./servers.js";

const FILE = process.argv[2] ?? "page.png";
/** How long it runs before it loses the leader, and after that, in milliseconds. */
const [BEFORE, AFTER] = [150_000, 60_000];
const MIB = 1 << 20;

/** @param {number} ms */
const pause = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

const browser = await start();
try {
  /** @type {string[]} */
  const others = [];
  const servers = await cluster(["db-1", "db-2", "db-3"], [`--quota-backend-bytes=${64 * MIB}`], async () => {
    others.push(`http://127.0.0.1:${await freePort()}`);
    return [`--keyspace=staging=${others.at(-1)}`];
  });
  assert.ok(servers[0]);
  const running = new Set(servers);
  let [number, isOver] = [0, false];
  const one = () => [...running][number++ % running.size] ?? servers[0];
  /** Calls at a rate that goes up and down a little. @param {number} rate @param {() => Promise<unknown>} call */
  const load = async (rate, call) => {
    for (let drift = 0; !isOver; drift = 0.97 * drift + 0.06 * (Math.random() - 0.5)) {
      call().catch(() => {}); // one that is under way when the leader dies
      await pause((1000 / rate) * (1 + drift) * 2 * Math.random());
    }
  };
  const key = () => `orders/${Math.floor(5_000 * Math.random())}`;
  const order = () => JSON.stringify({ state: "paid", total: Math.floor(20_000 * Math.random()), items: "x".repeat(900) });
  for (let at = 0; at < 20; at++) await one().put(`images/${at}`, Buffer.alloc(MIB, `${at}`));
  const staging = servers[0].at(others[0] ?? "");
  await until(async () => staging.put("ready", "yes").then(() => true, () => false), "the other keyspace is served");
  for (let at = 0; at < 50; at++) await staging.put(`images/${at}`, Buffer.alloc(MIB, `${at}`));
  void load(90, () => one().put(key(), order()));
  void load(260, () => one().ask("/v3/kv/range", { key: Buffer.from(key()).toString("base64") }));
  await pause(BEFORE);
  const { performance } = await (await fetch(`${one().url}/health?detail`)).json();
  const lost = servers.find((server) => server.name === performance.current_leader);
  assert.ok(lost);
  running.delete(lost);
  await lost.stop();
  await pause(AFTER);
  const { url } = one();
  const { page, close } = await visit(browser, url, { colorScheme: "dark", viewport: { width: 1280, height: 860 }, deviceScaleFactor: 2 });
  await open(page, url, "overview");
  await page.getByText("A member is unreachable").waitFor();
  await pause(2_000);
  await page.screenshot({ path: FILE });
  await close();
  isOver = true;
} finally {
  await browser.close();
  await end();
}
