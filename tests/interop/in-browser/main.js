/** Runs all checks, or those that are named, and says how long each took. One that fails does not stop the others. */

import * as cluster from "./cluster.js";
import * as demo from "./demo.js";
import * as keys from "./keys.js";
import * as looks from "./looks.js";
import * as replay from "./replay.js";
import * as users from "./users.js";
import { start } from "./browser.js";
import { end, logs, stopAll } from "./servers.js";

const wanted = process.argv.slice(2);
const all = Object.entries({ ...cluster, ...keys, ...users, ...looks, ...demo, ...replay });
const unknown = wanted.filter((name) => !all.some(([known]) => known === name));
if (unknown.length > 0) throw new Error(`there is no check ${unknown}; there are ${all.map(([name]) => name).join(", ")}`);

const browser = await start();
try {
  for (const [name, check] of all) {
    if (wanted.length > 0 && !wanted.includes(name)) continue;
    const begun = performance.now();
    try {
      const said = await check(browser);
      console.log(`ok: ${name.replaceAll("_", " ")}${said ? `: ${said}` : ""} (${((performance.now() - begun) / 1000).toFixed(1)} s)`);
    } catch (error) {
      console.error(`FAILED: ${name}\n${logs()}`, error);
      process.exitCode = 1;
      await Promise.all(browser.contexts().map((context) => context.close()));
      await stopAll();
    }
  }
} finally {
  await browser.close();
  await end();
}
