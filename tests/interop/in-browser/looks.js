/** Each page in light and dark, on phones and wide screens, for people who see it, hear it, or have a keyboard alone. */

import assert from "node:assert/strict";
import { WIDTHS, fits, isForAll, open, photograph, visit } from "./browser.js";
import { PARTS, filled, tabTo } from "./parts.js";

/** @typedef {import("playwright-core").Browser} Browser */

/** @param {Browser} browser */
export async function each_page_is_used_by_keyboard_and_has_no_finding_of_axe(browser) {
  const server = await filled();
  for (const colorScheme of /** @type {const} */ (["light", "dark"])) {
    const { page, close } = await visit(browser, server.url, { colorScheme });
    await open(page, server.url, "overview");
    for (const [part, use] of Object.entries(PARTS)) {
      if (part !== "overview") {
        const name = await page.locator(`nav a[href="#/${part}"]`).innerText();
        await page.locator("body").evaluate(() => /** @type {HTMLElement} */ (document.activeElement)?.blur());
        await tabTo(page, name);
        await page.keyboard.press("Enter");
        await page.locator(`main.page-${part} h1`).waitFor();
      }
      await use(page);
      await isForAll(page, `${part} in ${colorScheme}`);
    }
    await close();
  }
  await server.stop();
}

/** @param {Browser} browser */
export async function each_page_fits_from_360_to_2560_pixels(browser) {
  const server = await filled();
  for (const [at, width] of WIDTHS.entries()) {
    const colorScheme = at % 2 === 0 ? "light" : "dark";
    const { page, close } = await visit(browser, server.url, { colorScheme, viewport: { width, height: width < 800 ? 740 : 1000 } });
    for (const [part, use] of Object.entries(PARTS)) {
      await open(page, server.url, part);
      await use(page);
      await fits(page, `${part} at ${width}`);
      await photograph(page, `${part}-${width}-${colorScheme}`, width < 800);
    }
    await close();
  }
  await server.stop();
}

/** @param {Browser} browser */
export async function chart_labels_keep_their_size_at_a_pixel_ratio_of_2(browser) {
  const server = await filled();
  const { page, close } = await visit(browser, server.url, { deviceScaleFactor: 2 });
  await page.addInitScript(() => {
    const { fillText } = CanvasRenderingContext2D.prototype;
    CanvasRenderingContext2D.prototype.fillText = function (...given) {
      this.canvas.dataset.smallest = `${Math.min(parseFloat(this.font), Number(this.canvas.dataset.smallest ?? Infinity))}`;
      fillText.apply(this, given);
    };
  });
  await open(page, server.url, "overview");
  assert.equal(await page.locator("canvas[data-smallest]").first().getAttribute("data-smallest"), "22");
  await close();
  await server.stop();
}
