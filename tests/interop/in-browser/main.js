/**
 * Runs all checks, or those that are named, and says how long each took. One that fails does not stop the others.
 * `--without-layout` leaves out the slow checks of screen sizes and keyboard use.
 */

import * as cluster from "./cluster.js";
import * as demo from "./demo.js";
import * as folders from "./folders.js";
import * as keys from "./keys.js";
import * as looks from "./looks.js";
import * as replay from "./replay.js";
import * as users from "./users.js";
import { start } from "./browser.js";
import { end, logs, stopAll } from "./servers.js";

const WITHOUT_LAYOUT = "--without-layout";
const wanted = process.argv.slice(2).filter((name) => name !== WITHOUT_LAYOUT);
const all = Object.entries({ ...cluster, ...keys, ...folders, ...users, ...looks, ...demo, ...replay });
const unknown = wanted.filter((name) => !all.some(([known]) => known === name));
if (unknown.length > 0) throw new Error(`there is no check ${unknown}; there are ${all.map(([name]) => name).join(", ")}`);

const browser = await start();
try {
  for (const [name, check] of all) {
    if (wanted.length > 0 && !wanted.includes(name)) continue;
    if (process.argv.includes(WITHOUT_LAYOUT) && /_fits_|_by_keyboard_/.test(name)) {
      console.log(`left to .ci/long interop: ${name.replaceAll("_", " ")}`);
      continue;
    }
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
