/** The page of `flotilla sim --page`: a run is played, stopped and changed by keyboard alone, and its address brings it back. */

import assert from "node:assert/strict";
import { request } from "node:http";
import { WIDTHS, fits, isForAll, photograph, visit } from "./browser.js";
import { tabTo } from "./parts.js";
import { Replay, until } from "./servers.js";

/** @typedef {import("playwright-core").Browser} Browser */
/** @typedef {import("playwright-core").Page} Page */

const HOME = "/replay.html";

/** @param {Page} page */
const isPlayed = (page) => page.getByText("✓ all checks passed").waitFor();
/** The event that is shown. @param {Page} page */
const now = (page) => page.locator(".feed .now").innerText();
/** @param {Page} page @param {RegExp} part */
const isNamed = (page, part) => until(() => part.test(page.url()), `the address has ${part}`);

/** What is on the page, but for numbers that depend on the time of day. @param {Page} page */
const content = (page) => page.locator("main").innerText();

/** A request that no browser would send by itself. @param {URL} url @param {Record<string, string>} headers @param {string} body @returns {Promise<number | undefined>} */
const post = (url, headers, body) =>
  new Promise((resolve, reject) => {
    const sent = request(url, { method: "POST", headers }, (answer) => answer.resume().on("end", () => resolve(answer.statusCode)));
    sent.on("error", reject).end(body);
  });

/** @param {Browser} browser */
export async function a_run_is_played_and_changed_by_keyboard_and_fits_all_screens(browser) {
  const replay = await new Replay().start(["--seed=45", "--seconds=40"]);
  const { origin, hash } = new URL(replay.address);
  for (const colorScheme of /** @type {const} */ (["light", "dark"])) {
    const { page, close } = await visit(browser, origin, { colorScheme, viewport: { width: 1440, height: 900 } }, HOME);
    await page.goto(`${origin}/${hash}`);
    await isPlayed(page);
    await page.keyboard.press("Shift+ArrowRight");
    await until(async () => /m\d leads in term/.test(await now(page)), "the first stop is a leader that is elected");
    await isNamed(page, /&t=\d/);
    await photograph(page, `replay-elected-${colorScheme}`);
    // It plays until the next stop, ten seconds in one.
    await tabTo(page, "10");
    await page.keyboard.press("Enter");
    const before = page.url();
    await tabTo(page, "Play");
    // The film may reach its stop between two looks of this script, so the page itself watches the button.
    const button = await page.locator(":focus").evaluateHandle((element) => {
      const seen = { pause: false };
      const look = () => (seen.pause ||= element.outerHTML.includes("Pause"));
      new MutationObserver(look).observe(element, { attributes: true, characterData: true, childList: true, subtree: true });
      return seen;
    });
    await page.keyboard.press("Enter");
    await until(() => button.evaluate((seen) => seen.pause), "the button offers a pause");
    await page.getByRole("button", { name: "Play" }).waitFor();
    await until(() => page.url() !== before, "the film has moved on");
    await page.keyboard.press("k");
    await page.getByText(/^m\d is killed at/).waitFor();
    await isPlayed(page);
    await page.getByRole("columnheader", { name: "original" }).waitFor();
    await isNamed(page, /&what-if=kill-m\d@/);
    await isForAll(page, `the replay in ${colorScheme}`);
    for (const width of WIDTHS) {
      await page.setViewportSize({ width, height: width < 800 ? 740 : 1000 });
      await fits(page, `the replay at ${width}`);
      await photograph(page, `replay-${width}-${colorScheme}`, width < 800);
    }
    await close();
  }
  await replay.stop();
}

/** @param {Browser} browser */
export async function the_address_of_a_replay_brings_back_moment_and_changes(browser) {
  const replay = await new Replay().start(["--seed=45", "--seconds=20", "--what-if=cut-m1@5.00"]);
  const { origin } = new URL(replay.address);
  const first = await visit(browser, origin, {}, HOME);
  await first.page.goto(replay.address);
  await isPlayed(first.page);
  await first.page.getByText("m1 is cut off at 5.00 s").waitFor();
  await first.page.getByLabel("Time", { exact: true }).and(first.page.locator("input")).fill("700");
  await isNamed(first.page, /&t=7\.00&trace=[0-9a-f]{16}$/);
  // A message of some moment after that is lost.
  const lose = first.page.getByRole("button", { name: /^Drop: m/ }).first();
  for (let steps = 0; steps < 200 && !(await lose.isVisible()); steps++) {
    await first.page.locator("input[type=range]").press("ArrowRight");
  }
  await lose.click();
  await first.page.getByText(/^a message from m\d to m\d is lost at/).waitFor();
  await isPlayed(first.page);
  await isNamed(first.page, /what-if=cut-m1@5\.00,lose-m\d-m\d-\d+@7\.\d\d&t=7\.\d\d&trace=/);
  const second = await visit(browser, origin, {}, HOME);
  await second.page.goto(first.page.url());
  await isPlayed(second.page);
  assert.equal(await content(second.page), await content(first.page));
  // Back takes the change back.
  await first.page.goBack();
  await until(async () => (await first.page.getByText(/^a message from/).count()) === 0, "the change is gone");
  await first.close();
  await second.close();
  await replay.stop();
}

/** @param {Browser} browser */
export async function a_finding_ends_the_film_as_text_and_only_the_key_plays_runs(browser) {
  const replay = await new Replay().start(["--seed=1", "--seconds=5"]);
  const { origin, hash } = new URL(replay.address);
  const finding = "two leaders in term 3 <img src=x onerror=alert(1)>";
  const { page, context, expectSilence, close } = await visit(browser, origin, {}, HOME);
  // No bug is in a build that people use, so the answer gets one here.
  await context.route(`${origin}/film`, async (route) => {
    const film = await (await route.fetch()).json();
    film.events.push({ at: film.end, kind: "finding", text: finding });
    await route.fulfill({ json: { ...film, finding } });
  });
  await page.goto(replay.address);
  await page.getByRole("button", { name: /a check failed at/ }).click();
  assert.ok((await now(page)).includes(finding));
  assert.equal(await page.getByRole("region", { name: "What the check found" }).innerText(), `What the check found ${finding}`);
  await isForAll(page, "a run that failed");
  await photograph(page, "replay-finding");
  await context.unroute(`${origin}/film`);

  // Refusals are lines of the console.
  expectSilence(true);
  await page.goto("about:blank");
  await page.goto(`${origin}/#seed=1&seconds=5`);
  await page.getByRole("alert").getByText("the page key is missing or wrong").waitFor();
  const key = /key=([0-9a-f]+)/.exec(hash)?.[1] ?? "";
  const url = new URL("/film", origin);
  const wanted = JSON.stringify({ seed: "1", nodes: 3, seconds: 1, consul: false, faults: null, bug: null, what_if: [] });
  const own = { "flotilla-page-key": key };
  assert.equal(await post(url, own, wanted), 200);
  assert.equal(await post(url, { "flotilla-page-key": "0000000000000000" }, wanted), 403);
  assert.equal(await post(url, { ...own, origin: "http://elsewhere.example" }, wanted), 403);
  assert.equal(await post(url, { ...own, host: "elsewhere.example" }, wanted), 403);
  for (const wrong of ["{}", wanted.replace('"seconds":1', '"seconds":601'), wanted.replace("[]", '["burn-m1@1"]'), wanted.replace('"nodes":3', '"nodes":4')]) {
    assert.equal(await post(url, own, wrong), 400, wrong);
  }
  await close();
  await replay.stop();
}
