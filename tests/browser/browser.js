// Chromium, and the checks that every page must pass.

const assert = require("node:assert/strict");
const axe = require("axe-core");
const { chromium } = require("playwright-core");

const SCREENS = {
  "1280-light": { width: 1280, height: 900, colorScheme: "light" },
  "390-dark": { width: 390, height: 844, colorScheme: "dark" },
  "1280-dark": { width: 1280, height: 900, colorScheme: "dark" },
  "390-light": { width: 390, height: 844, colorScheme: "light" },
};

// Runs `test` with a page. Afterwards, the page must have shown no error, and must have asked no other host.
async function withPage(origin, test) {
  const args = ["--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking", "--disable-component-update"];
  const browser = await chromium.launch({ executablePath: process.env.CHROMIUM, args, timeout: 120_000 });
  try {
    const page = await browser.newPage();
    page.setDefaultTimeout(90_000);
    const errors = [];
    page.on("console", (message) => ["error", "warning"].includes(message.type()) && errors.push(message.text()));
    page.on("pageerror", (error) => errors.push(error.stack));
    page.on("request", (request) => request.url().startsWith(origin) || errors.push(`request for ${request.url()}`));
    await test(page, errors);
    assert.deepEqual(errors, []);
  } finally {
    await browser.close();
  }
}

let inspections = 0;

// Checks the page as it is now, each time on the next screen. With BATON_SCREENSHOTS, it takes all four, and keeps pictures there.
async function inspect(page, name) {
  const pictures = process.env.BATON_SCREENSHOTS;
  const screens = Object.entries(SCREENS);
  await page.evaluate(axe.source);
  for (const [screen, { width, height, colorScheme }] of pictures ? screens : [screens[inspections++ % 4]]) {
    await page.setViewportSize({ width, height });
    await page.emulateMedia({ colorScheme });
    const { violations } = await page.evaluate(() => axe.run({ resultTypes: ["violations"] }));
    const found = violations.map(({ id, impact, nodes }) => `${impact} ${id}: ${nodes[0].html} ${nodes[0].failureSummary}`);
    assert.deepEqual(found, [], `${name} at ${screen}`);
    assert.ok((await page.evaluate(() => document.documentElement.scrollWidth)) <= width, `${name} is wider than ${screen}`);
    const isCut = () => [...document.querySelectorAll(".scroll")].some((table) => table.scrollWidth > table.clientWidth);
    assert.ok(!(await page.evaluate(isCut)), `a table of ${name} hides a column at ${screen}`);
    if (pictures) await page.screenshot({ path: `${pictures}/${name}-${screen}.png` });
  }
}

module.exports = { withPage, inspect };
