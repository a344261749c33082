/** Real servers on this machine, each with a data directory of its own, and calls to them. */

import { execFileSync, spawn } from "node:child_process";
import { existsSync, mkdtempSync, openSync, readFileSync, rmSync, statfsSync } from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";

const BINARY = process.env.FLOTILLA ?? "flotilla";
/** Above it the system gives ports to outgoing connections, and could give one of ours. */
const PORTS = { from: 20_000, to: 32_000 };

/** Data lies in memory where there is room: a disk that other tests keep busy would cause elections and alerts of its own. */
const MEMORY = "/dev/shm";
// README's picture shows the syncs of a real disk.
const room = !process.env.PICTURE && existsSync(MEMORY) ? statfsSync(MEMORY) : null;
const work = mkdtempSync(join(room && room.bavail * room.bsize >= 4 * 2 ** 30 ? MEMORY : tmpdir(), "flotilla-browser-"));
/** @type {Set<Process>} */
const running = new Set();

/** @param {number} port */
const isFree = (port) =>
  new Promise((resolve) => {
    const server = createServer().once("error", () => resolve(false));
    server.listen(port, "127.0.0.1", () => server.close(() => resolve(true)));
  });

let last = PORTS.from + (process.pid % (PORTS.to - PORTS.from));
export async function freePort() {
  do last = last + 1 < PORTS.to ? last + 1 : PORTS.from;
  while (!(await isFree(last)));
  return last;
}

/** @param {() => Promise<boolean> | boolean} isTrue @param {string} what @param {number} [ms] */
export async function until(isTrue, what, ms = 30_000) {
  const end = Date.now() + ms;
  while (!(await isTrue())) {
    if (Date.now() > end) throw new Error(`this took more than ${ms} ms: ${what}`);
    await new Promise((resolve) => setTimeout(resolve, 20));
  }
}

class Process {
  /** @param {string} name @param {string} log */
  constructor(name, log) {
    this.name = name;
    this.log = log;
    /** @type {import("node:child_process").ChildProcess | null} */
    this.process = null;
  }

  /** @param {string[]} flags */
  run(flags) {
    const log = openSync(this.log, "a");
    this.process = spawn(BINARY, flags, { stdio: ["ignore", log, log], env: { ...process.env, TMPDIR: work } });
    running.add(this);
  }

  /** Its exit code is returned. @param {NodeJS.Signals} [signal] */
  async stop(signal = "SIGKILL") {
    const { process } = this;
    if (process && process.exitCode === null && process.signalCode === null) {
      const ended = new Promise((resolve) => process.once("exit", resolve));
      process.kill(signal);
      await ended;
    }
    running.delete(this);
    return process?.exitCode ?? null;
  }
}

/** The address of a page, which a process has printed. @param {string} log */
const addressIn = (log) => /^page +(\S+)$/m.exec(readFileSync(log, "utf8"))?.[1] ?? "";

/** `flotilla demo`, with lines in the place of a screen. */
export class Demo extends Process {
  constructor() {
    super("demo", join(work, "demo.log"));
    /** With the key to its buttons. */
    this.address = "";
  }

  async start() {
    const ports = [];
    // The page's, and two for each of four members.
    while (ports.length < 9) ports.push(await freePort());
    this.run(["demo", "--plain", `--ports=${ports}`]);
    await until(() => (this.address = addressIn(this.log)) !== "", "the demo names its page");
    return this;
  }
}

/** `flotilla sim --page`. */
export class Replay extends Process {
  static number = 1;

  constructor() {
    super("replay", join(work, `replay-${Replay.number++}.log`));
    /** With the key, and the run that was asked for. */
    this.address = "";
  }

  /** @param {string[]} flags */
  async start(flags) {
    this.run(["sim", "--page", `--port=${await freePort()}`, ...flags]);
    await until(() => (this.address = addressIn(this.log)) !== "", "the simulator names its page");
    return this;
  }
}

export class Server extends Process {
  /** @param {string} name @param {number} port @param {number} peerPort @param {string[]} flags */
  constructor(name, port, peerPort, flags) {
    super(name, join(work, `${port}.log`));
    this.url = `http://127.0.0.1:${port}`;
    this.peer = `http://127.0.0.1:${peerPort}`;
    this.flags = flags;
    this.data = join(work, `${port}`);
  }

  start() {
    const own = {
      name: this.name, "data-dir": this.data, "listen-client-urls": this.url, "advertise-client-urls": this.url,
      "listen-peer-urls": this.peer, "initial-advertise-peer-urls": this.peer,
    };
    const flags = Object.entries(own).map(([flag, value]) => `--${flag}=${value}`);
    this.run(["server", ...flags, ...this.flags]);
  }

  /** Runs each text as one transaction. @param {string[]} texts */
  sql(...texts) {
    execFileSync(BINARY, ["sql", "--endpoints", this.url, ...texts.flatMap((text) => ["-c", text])]);
  }

  async isReady() {
    const health = await fetch(`${this.url}/health`).catch(() => null);
    return health?.ok ?? false;
  }

  /** @param {string} path @param {object} body @param {string} [token] @returns {Promise<any>} */
  async ask(path, body, token) {
    const answer = await fetch(this.url + path, { method: "POST", headers: token ? { authorization: token } : {}, body: JSON.stringify(body) });
    if (!answer.ok) throw new Error(`${path}: ${await answer.text()}`);
    return answer.json();
  }

  /** @param {string | Buffer} key @param {string | Buffer} value @param {object} [more] */
  put(key, value, more = {}) {
    return this.ask("/v3/kv/put", { key: Buffer.from(key).toString("base64"), value: Buffer.from(value).toString("base64"), ...more });
  }

  /** The same process at the address of another keyspace. @param {string} url @returns {Server} */
  at(url) {
    return Object.assign(Object.create(this), { url });
  }

  /** Has Consul's API do something, at the address that `--consul` names. @param {string} path @param {object | string} body @returns {Promise<any>} */
  async consul(path, body) {
    const url = this.flags.find((flag) => flag.startsWith("--consul="))?.slice("--consul=".length);
    const answer = await fetch(url + path, { method: "PUT", body: typeof body === "string" ? body : JSON.stringify(body) });
    const text = await answer.text();
    if (!answer.ok) throw new Error(`${path}: ${text}`);
    return text && JSON.parse(text);
  }
}

/** A cluster that is ready. @param {string[]} names @param {string[]} [flags] of all @param {() => Promise<string[]>} [own] of each one */
export async function cluster(names, flags = [], own = async () => []) {
  const servers = [];
  for (const name of names) servers.push(new Server(name, await freePort(), await freePort(), flags));
  const all = servers.map((server) => `${server.name}=${server.peer}`).join(",");
  for (const server of servers) {
    server.flags = [...flags, ...(await own()), `--initial-cluster=${all}`];
    server.start();
  }
  for (const server of servers) await until(() => server.isReady(), `${server.name} serves; its log is ${server.log}`);
  return servers;
}

/** A server that Consul's clients can use as well. @param {string} name */
export async function withConsul(name) {
  const url = `http://127.0.0.1:${await freePort()}`;
  const [server] = await cluster([name], [`--consul=${url}`]);
  if (!server) throw new Error("it was started just now");
  await until(async () => (await fetch(`${url}/v1/status/leader`).catch(() => null))?.ok ?? false, "Consul's API is served");
  return server;
}

/** The last lines of all logs. */
export const logs = () => [...running].map((server) => `--- ${server.name}\n${readFileSync(server.log, "utf8").split("\n").slice(-12).join("\n")}`).join("\n");

export const stopAll = () => Promise.all([...running].map((server) => server.stop()));

export async function end() {
  await stopAll();
  rmSync(work, { recursive: true, force: true });
}
