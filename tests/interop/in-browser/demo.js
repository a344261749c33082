/** The page of `flotilla demo`: a leader is killed, a range split and a lesson played, by keyboard alone, and all of it fits. */

import assert from "node:assert/strict";
import { WIDTHS, fits, isForAll, photograph, visit } from "./browser.js";
import { tabTo } from "./parts.js";
import { Demo, until } from "./servers.js";

/** @typedef {import("playwright-core").Browser} Browser */
/** @typedef {import("playwright-core").Page} Page */

/** @param {Page} page */
const state = (page) => page.locator(".state").innerText();
/** @param {Page} page @param {string} words */
const isSaid = (page, words) => until(async () => (await state(page)).includes(words), `the page says: ${words}`);

/** @param {Page} page */
async function kill_the_leader(page) {
  const old = await page.locator(".node.lead .name").textContent();
  await page.keyboard.press("k");
  await isSaid(page, "Two of three are serving");
  assert.notEqual(await page.locator(".node.lead .name").textContent(), old);
  await photograph(page, "demo-killed");
  await page.keyboard.press("h");
  await isSaid(page, "All three are healthy");
  await page.getByText("All members follow").waitFor();
}

/** @param {Page} page */
async function transfer_and_split(page) {
  const ranges = page.locator(".bank li");
  await page.keyboard.press("t");
  await page.getByText("You moved 20 from anna to eva").waitFor();
  assert.equal(await ranges.count(), 2);
  await page.keyboard.press("r");
  await page.getByText("are two ranges now").waitFor();
  assert.equal(await ranges.count(), 3);
  assert.match(await page.locator(".bank").innerText(), /sum 1,000\s.*anna\s+105.*eva\s+145/s);
  await photograph(page, "demo-split");
}

/** Presses the lesson's button once it has these words. @param {Page} page @param {string} name */
async function goOn(page, name) {
  const button = page.getByRole("button", { name, exact: true, disabled: false });
  await button.waitFor();
  // The focus stays on the button, whatever it says.
  if (name === "Answer") await tabTo(page, name);
  await page.keyboard.press("Enter");
}

/** Chooses the answer at a place. @param {Page} page @param {RegExp} first the first of the answers @param {number} place */
async function answer(page, first, place) {
  await page.getByRole("radio", { name: first }).waitFor();
  await page.getByRole("button", { name: "Answer" }).waitFor();
  await page.getByText("The picture is paused").waitFor();
  await tabTo(page, first);
  for (let at = 0; at <= place; at++) {
    await page.keyboard.press(at === 0 ? "Space" : "ArrowDown");
    await page.locator(".ask label").nth(at).and(page.locator(".mine")).waitFor();
  }
  await goOn(page, "Answer");
  await page.locator(".ask .mine.right").waitFor();
}

/** @param {Page} page */
async function play_the_fourth_lesson(page) {
  await page.keyboard.press("4");
  await page.getByRole("heading", { name: "Which side wins a network partition?" }).waitFor();
  await answer(page, /They elect one of them/, 0);
  // The entries stay in sight, however long the learner thinks.
  await page.getByRole("button", { name: "No writes" }).waitFor();
  await goOn(page, "See who is elected");
  await answer(page, /appends them after/, 1);
  await page.locator(".cell.void", { hasText: "x1" }).waitFor();
  await photograph(page, "demo-lesson");
  await isForAll(page, "a lesson");
  await goOn(page, "Heal the partition");
  await answer(page, /lower id/, 2);
  await goOn(page, "Split the vote");
  await page.getByText("Each voted for itself, and nobody has a majority.").waitFor();
  await photograph(page, "demo-split-vote");
  await goOn(page, "Remove the delay");
  await goOn(page, "Done");
  await page.getByRole("heading", { name: "What would you like to know?" }).waitFor();
  await isSaid(page, "All three are healthy");
}

/** @param {Browser} browser */
export async function the_demo_is_used_by_keyboard_and_fits_all_screens(browser) {
  const demo = await new Demo().start();
  const { origin, hash } = new URL(demo.address);
  for (const colorScheme of /** @type {const} */ (["light", "dark"])) {
    const { page, close } = await visit(browser, origin, { colorScheme }, "/demo.html");
    await page.goto(`${origin}/${hash}`);
    await isSaid(page, "All three are healthy");
    for (const use of colorScheme === "light" ? [kill_the_leader, transfer_and_split] : [play_the_fourth_lesson]) await use(page);
    await isForAll(page, `the demo in ${colorScheme}`);
    for (const width of WIDTHS) {
      await page.setViewportSize({ width, height: width < 800 ? 740 : 1000 });
      await fits(page, `the demo at ${width}`);
      await photograph(page, `demo-${width}-${colorScheme}`, width < 800);
    }
    await close();
  }
  assert.equal(await demo.stop("SIGTERM"), 0, "nothing was lost");
}
