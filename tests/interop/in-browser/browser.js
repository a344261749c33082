/** Chromium, and what it must never do on any page: say something in its console, or ask another site. */

import assert from "node:assert/strict";
import { existsSync, mkdirSync, readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { extname, join, normalize } from "node:path";
import { chromium } from "playwright-core";

/** @typedef {import("playwright-core").Page} Page */

const AXE = readFileSync(createRequire(import.meta.url).resolve("axe-core/axe.min.js"), "utf8");
const PICTURES = process.env.SCREENSHOTS;
export const WIDTHS = [360, 768, 1280, 1920, 2560];
const FOLDER = process.env.PAGE_FROM;
const KINDS = /** @type {Record<string, string>} */ ({ ".html": "text/html; charset=utf-8", ".js": "text/javascript", ".css": "text/css", ".svg": "image/svg+xml" });
const QUIET = ["--disable-quic", "--no-first-run", "--disable-background-networking", "--disable-component-update", "--disable-sync", "--host-resolver-rules=MAP far.example 127.0.0.1"];

export const start = () => chromium.launch({ executablePath: process.env.CHROMIUM ?? "/usr/bin/chromium", args: QUIET });

/**
 * A visit to one server in a profile of its own. `check` fails if the page said something, or asked somebody else.
 * @param {import("playwright-core").Browser} browser
 * @param {string} url
 * @param {import("playwright-core").BrowserContextOptions} [options]
 * @param {string} [home] the page's path; the files are beside it
 */
export async function visit(browser, url, options = {}, home = "/ui/index.html") {
  const context = await browser.newContext({ viewport: { width: 1440, height: 960 }, ...options });
  /** @type {string[]} */
  const troubles = [];
  /** @type {string[]} */
  const asked = [];
  // A request that nobody answers is a line in the console, whatever the page does about it.
  let isAway = false;
  context.on("console", (line) => isAway || troubles.push(`console: ${line.text()}`));
  context.on("weberror", (error) => troubles.push(`error: ${error.error().stack}`));
  context.on("request", (request) => {
    asked.push(request.url());
    if (new URL(request.url()).origin !== url && !request.url().startsWith("blob:")) troubles.push(`asked ${request.url()}`);
  });
  context.on("page", (page) => page.on("dialog", (dialog) => troubles.push(`dialog: ${dialog.message()}`) && dialog.dismiss()));
  if (FOLDER) {
    const base = home.slice(0, home.lastIndexOf("/") + 1);
    await context.route(`${url}${base}**`, async (route) => {
      const path = normalize(new URL(route.request().url()).pathname.slice(base.length));
      const file = join(FOLDER, path === "." ? home.slice(base.length) : path);
      if (!existsSync(file) || !KINDS[extname(file)]) return route.continue();
      const served = await route.fetch({ url: url + base });
      return route.fulfill({ body: readFileSync(file), headers: { ...served.headers(), "content-type": KINDS[extname(file)] ?? "" } });
    });
  }
  const page = await context.newPage();
  return {
    page,
    context,
    asked,
    /** @param {boolean} away */
    expectSilence: (away) => void (isAway = away),
    check: () => assert.deepEqual(troubles, []),
    close: async () => {
      await context.close();
      assert.deepEqual(troubles, []);
    },
  };
}

/** Opens a part of the page by its name in the address. @param {Page} page @param {string} url @param {string} part */
export async function open(page, url, part) {
  await page.goto(`${url}/ui/#/${part}`);
  await page.locator(`main.page-${part} h1`).waitFor();
}

/** Opens a link to keys in a new document, as its recipient would. @param {Page} page @param {string} url @param {string} link */
export async function follow(page, url, link) {
  await page.goto("about:blank");
  await page.goto(`${url}/ui/${link}`);
  await page.locator(".path, .notice").first().waitFor();
}

/** Fails if axe-core finds something that people with other eyes or hands stumble over. @param {Page} page @param {string} where */
export async function isForAll(page, where) {
  // Messages fade in and out as they move. Their contrast counts at full opacity, wherever axe happens to catch them.
  await page.evaluate(() => {
    const opaque = new CSSStyleSheet();
    opaque.replaceSync(".msg { opacity: 1 !important }");
    document.adoptedStyleSheets = [opaque];
  });
  /** @type {{ id: string, nodes: { html: string, failureSummary: string }[] }[]} */
  const findings = await page.evaluate(`${AXE}; axe.run().then((found) => found.violations)`);
  await page.evaluate("document.adoptedStyleSheets = []");
  const told = findings.map(({ id, nodes }) => `${id}: ${nodes.map((node) => `${node.html} ${node.failureSummary}`).join("\n")}`);
  assert.deepEqual(told, [], where);
}

/** Keeps a picture, if somebody wants them. @param {Page} page @param {string} name @param {boolean} [fullPage] */
export async function photograph(page, name, fullPage = false) {
  if (!PICTURES) return;
  mkdirSync(PICTURES, { recursive: true });
  // Members glide to their places.
  if (await page.locator(".stage").count()) await page.waitForTimeout(800);
  await page.screenshot({ path: join(PICTURES, `${name}.png`), fullPage });
}

/** Fails if one has to scroll sideways. @param {Page} page @param {string} where */
export async function fits(page, where) {
  const excess = await page.evaluate(() => document.documentElement.scrollWidth - document.documentElement.clientWidth);
  assert.ok(excess <= 0, `${where} is ${excess} pixels too wide`);
}

/** All addresses that links of the page lead to. @param {Page} page */
export const links = (page) => page.locator("a[href]").evaluateAll((all) => all.map((link) => link.getAttribute("href")));
