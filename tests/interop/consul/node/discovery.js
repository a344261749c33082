/**
 * npm's client against an agent on 127.0.0.1, as programs use it that fill in templates, find services, and elect one of them. The port
 * is in CONSUL_PORT.
 */

import assert from "node:assert/strict";
import { on } from "node:events";
import { test } from "node:test";
import Consul from "consul";

const consul = new Consul({ host: "127.0.0.1", port: Number(process.env.CONSUL_PORT) });

/** A limit for each test, and for the longest query that waits. */
const TIMEOUT = 10_000;
const WAIT = "5s";

/** @typedef {{ Key: string, Value: string }} Entry */
/** @typedef {{ Node: { Address: string }, Service: { ID: string, Address: string, Port: number }, Checks: { Status: string }[] }} Instance */

/**
 * What a watch sees, one change after the other.
 * @param {Function} method
 * @param {Record<string, string>} options
 */
function follow(method, options) {
  const watch = consul.watch({ method, options: { wait: WAIT, ...options } });
  const changes = on(watch, "change");
  return {
    next: async () => (await changes.next()).value?.[0],
    end: () => {
      watch.end();
      changes.return?.();
    },
  };
}

/** @param {Entry[] | undefined} entries */
const lines = (entries) => (entries ?? []).map(({ Key, Value }) => `${Key}=${Value}`);

/** @param {Instance[]} instances */
const addresses = (instances) => instances.map(({ Node, Service }) => `${Service.Address || Node.Address}:${Service.Port}`);

test("a template is filled in again when one of its keys changes", { timeout: TIMEOUT }, async () => {
  await consul.kv.set("template/a", "1");
  const template = follow(consul.kv.get, { key: "template/", recurse: "true" });
  assert.deepEqual(lines(await template.next()), ["template/a=1"]);
  await consul.kv.set("template/b", "ü");
  assert.deepEqual(lines(await template.next()), ["template/a=1", "template/b=ü"]);
  // Neither another key nor the same value again wakes it.
  await consul.kv.set("other", "1");
  await consul.kv.set("template/b", "ü");
  await consul.kv.del("template/a");
  assert.deepEqual(lines(await template.next()), ["template/b=ü"]);
  await consul.kv.del({ key: "template/", recurse: true });
  assert.deepEqual(lines(await template.next()), []);
  template.end();
});

test("a service is found while its check passes", { timeout: TIMEOUT }, async () => {
  const service = { service: "api", passing: "true" };
  const found = follow(consul.health.service, service);
  assert.deepEqual(await found.next(), []);
  for (const port of [8001, 8002]) {
    const check = { name: "alive", ttl: "30s", timeout: "1s" };
    await consul.agent.service.register({ name: "api", id: `api-${port}`, address: "10.0.0.1", port, tags: ["v1"], meta: { zone: "a" }, check });
  }
  await consul.agent.check.pass({ id: "service:api-8001", note: "ready" });
  /** @param {string[]} expected */
  const until = async (expected) => {
    // Changes that follow each other closely may be seen as one.
    while (addresses(await found.next()).join() !== expected.join());
  };
  await until(["10.0.0.1:8001"]);
  await consul.agent.check.pass("service:api-8002");
  await until(["10.0.0.1:8001", "10.0.0.1:8002"]);
  await consul.agent.check.fail({ id: "service:api-8001", note: "tired" });
  await until(["10.0.0.1:8002"]);
  assert.equal((await consul.health.service("api")).length, 2);
  assert.deepEqual((await consul.catalog.service.list())["api"], ["v1"]);
  await consul.agent.service.deregister("api-8002");
  await until([]);
  await consul.agent.service.deregister("api-8001");
  found.end();
});

test("a query that waits ends with a change, or with its time", { timeout: TIMEOUT }, async () => {
  /** @param {object} options @returns {Promise<[{ headers: Record<string, string> }, Instance[]]>} */
  const ask = async (options) => {
    const response = await fetch(`http://127.0.0.1:${process.env.CONSUL_PORT}/v1/health/service/slow?${new URLSearchParams({ ...options })}`);
    return [{ headers: Object.fromEntries(response.headers) }, /** @type {Instance[]} */ (await response.json())];
  };
  const [{ headers }] = await ask({});
  const index = headers["x-consul-index"];
  const began = performance.now();
  assert.equal((await ask({ index, wait: "100ms" }))[0].headers["x-consul-index"], index);
  assert.ok(performance.now() - began >= 100);
  const waiting = ask({ index, wait: WAIT });
  await consul.agent.service.register("slow");
  const [later, instances] = await waiting;
  assert.ok(BigInt(later.headers["x-consul-index"]) > BigInt(index));
  assert.equal(instances[0].Service.ID, "slow");
  await consul.agent.service.deregister("slow");
});

test("one of two programs has a lock, and the other gets it after the end of its session", { timeout: TIMEOUT }, async () => {
  const key = "service/api/leader";
  const session = { ttl: "10s", lockdelay: "1ms", behavior: /** @type {const} */ ("release") };
  const [first, second] = [await consul.session.create({ ...session, name: "first" }), await consul.session.create({ ...session, name: "second" })];
  assert.equal(await consul.kv.set({ key, value: "first", acquire: first.ID }), true);
  // The client gives nothing for `false`.
  assert.ok(!(await consul.kv.set({ key, value: "second", acquire: second.ID })));
  assert.equal((await consul.session.renew(first.ID))[0].TTL, "10s");
  const lock = follow(consul.kv.get, { key });
  assert.equal((await lock.next()).Session, first.ID);
  await consul.session.destroy(first.ID);
  assert.equal((await lock.next()).Session, undefined);
  while (!(await consul.kv.set({ key, value: "second", acquire: second.ID })));
  const held = await lock.next();
  assert.deepEqual([held.Session, held.Value, held.LockIndex], [second.ID, "second", 2]);
  assert.equal(await consul.kv.set({ key, value: "", release: second.ID }), true);
  lock.end();
  await consul.session.destroy(second.ID);
});

test("several keys change together or not at all", { timeout: TIMEOUT }, async () => {
  const set = [{ KV: { Verb: "set", Key: "txn/a", Value: Buffer.from("1").toString("base64") } }, { KV: { Verb: "check-not-exists", Key: "txn/b" } }];
  const operations = /** @type {any} */ (set);
  assert.equal((await consul.transaction.create(operations)).Errors, null);
  await consul.kv.set("txn/b", "there");
  await assert.rejects(consul.transaction.create(operations), /conflict/i);
});
