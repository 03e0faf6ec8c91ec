// Tries the built site in Chromium, at the widths of a desktop and a phone. `docs/build-site --browser` runs this.
// Usage: node tests/packaging/site/browser.js SITE SCREENSHOTS. CHROMIUM selects a browser that is not on the PATH.

/* global document, innerWidth */

import assert from "node:assert/strict";
import { once } from "node:events";
import { existsSync } from "node:fs";
import { readFile } from "node:fs/promises";
import { createServer } from "node:http";
import { delimiter, extname, join } from "node:path";
import { after, afterEach, describe, it } from "node:test";
import { pathToFileURL } from "node:url";
import playwright from "../../external/dashboard/node_modules/playwright-core/index.js";

const [site, screenshots] = process.argv.slice(2);
/** The site must work below the root of a server, too. */
const PREFIX = "/manual/";
const TYPES = new Map([
  [".html", "text/html"],
  [".css", "text/css"],
  [".js", "text/javascript"],
  [".svg", "image/svg+xml"],
]);
const SCREENS = {
  desktop: { viewport: { width: 1400, height: 900 } },
  phone: { viewport: { width: 375, height: 740 }, colorScheme: /** @type {const} */ ("dark"), hasTouch: true },
};
const PAGES = ["index", "guides/socketio", "reference/api", "reference/api/clients", "reference/api/schemas"];
/** Each query, and a page that must be among its first three results. */
const SEARCHES = [
  ["rolling upgrade", "operations/upgrades.html"],
  ["/clients/{id}/queue", "reference/api/clients.html"],
  ["min_queued", "reference/api/clients.html"],
  ["queue_limit_bytes", "reference/api/schemas.html"],
];

function findChromium() {
  const directories = (process.env.PATH ?? "").split(delimiter);
  const names = ["chromium", "chromium-browser", "google-chrome"];
  const candidates = names.flatMap((name) => directories.map((directory) => join(directory, name)));
  const found = process.env.CHROMIUM ?? candidates.find(existsSync);
  assert.ok(found, "Chromium is not on the PATH; run tests/tools/prepare, or set CHROMIUM");
  return found;
}

const browser = await playwright.chromium.launch({ executablePath: findChromium(), args: ["--disable-gpu"] });
const server = createServer((request, response) => {
  const path = new URL(request.url ?? "", "http://localhost").pathname;
  if (!path.startsWith(PREFIX)) return void response.writeHead(404).end();
  const type = TYPES.get(extname(path)) ?? "application/octet-stream";
  readFile(join(site, path.slice(PREFIX.length))).then(
    (body) => response.writeHead(200, { "content-type": type }).end(body),
    () => response.writeHead(404).end(),
  );
});
await once(server.listen(0, "127.0.0.1"), "listening");
const served = `http://127.0.0.1:${/** @type {{port: number}} */ (server.address()).port}${PREFIX}`;

/** @type {string[]} */
const problems = [];

/**
 * Opens a tab that records errors, and blocks and records every request outside the site.
 * @param {string} base
 * @param {Parameters<typeof browser.newPage>[0]} screen
 */
async function openTab(base, screen) {
  const page = await browser.newPage({ ...screen, reducedMotion: "reduce" });
  page.setDefaultTimeout(120_000);
  page.on("pageerror", (error) => problems.push(String(error.stack)));
  page.on("console", (message) => {
    if (message.type() === "error") problems.push(`${message.text()} ${message.location().url}`);
  });
  await page.route(
    (url) => !url.href.startsWith(base),
    (route) => {
      problems.push(`a request to ${route.request().url()}`);
      return route.abort();
    },
  );
  return page;
}

/**
 * Searches, and returns the links of the results.
 * @param {Awaited<ReturnType<typeof openTab>>} page
 * @param {string} query
 */
async function search(page, query) {
  const field = page.getByRole("searchbox");
  if (!(await field.isVisible())) await page.locator("#mdbook-search-toggle").click();
  await field.fill(query);
  await field.press("End"); // The search starts when a key is released.
  await page.locator("#mdbook-searchresults-header").getByText(`for '${query}'`).waitFor();
  return page.locator("#mdbook-searchresults a");
}

describe("the site", () => {
  afterEach(() => assert.deepEqual(problems.splice(0), []));
  after(async () => {
    await browser.close();
    server.close();
  });

  for (const [name, screen] of Object.entries(SCREENS)) {
    it(`fits the screen of a ${name}`, async () => {
      const page = await openTab(served, screen);
      for (const path of PAGES) {
        await page.goto(`${served}${path}.html`);
        await page.screenshot({ path: join(screenshots, `${name}-${path.replaceAll("/", "-")}.png`) });
        const fits = await page.evaluate(() => {
          const content = document.querySelector("#mdbook-content");
          const contentFits = content !== null && content.scrollWidth <= content.clientWidth;
          return contentFits && document.documentElement.scrollWidth <= innerWidth;
        });
        assert.ok(fits, `${path}.html scrolls horizontally`);
      }
      await page.close();
    });
  }

  it("finds pages, routes, parameters and fields", async () => {
    const page = await openTab(served, SCREENS.desktop);
    await page.goto(`${served}index.html`);
    for (const [query, expected] of SEARCHES) {
      const results = await search(page, query);
      const found = await results.evaluateAll((links) => links.map((link) => link.getAttribute("href")));
      assert.ok(found.slice(0, 3).some((link) => link?.startsWith(expected)), `"${query}" found: ${found.join(" ")}`);
    }
    await search(page, "retained message");
    await page.screenshot({ path: join(screenshots, "desktop-search.png") });
    await page.close();
  });

  it("leads from the sidebar to a route and its schema, also from the disk", async () => {
    const base = `${pathToFileURL(site)}/`;
    const page = await openTab(base, SCREENS.phone);
    await page.goto(`${base}index.html`);
    await page.locator("#mdbook-sidebar-toggle").click();
    await page.locator("#mdbook-sidebar").getByRole("link", { name: "HTTP API reference" }).click();
    await page.waitForURL(`${base}reference/api.html`);
    await (await search(page, "/publish")).filter({ hasText: "POST /api/v1/publish" }).click();
    await page.getByRole("main").getByRole("link", { name: "PublishRequest" }).click();
    await page.locator("h2:target", { hasText: "PublishRequest" }).waitFor();
    await page.screenshot({ path: join(screenshots, "phone-schema.png") });
    await page.close();
  });
});
