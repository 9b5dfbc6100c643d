// Usage: shows LINK PATH TEXT…. Signs in, and waits until the page at PATH has each TEXT. It must not have a TEXT that begins with "!".

const assert = require("node:assert/strict");
const { withPage, inspect } = require("./browser");

const [link, path, ...texts] = process.argv.slice(2);
const { origin } = new URL(link);

withPage(origin, async (page) => {
  await page.goto(link);
  await page.getByText("Signed in as").waitFor();
  await page.goto(origin + path);
  const main = page.locator("main");
  for (const text of texts.filter((text) => !text.startsWith("!"))) await main.getByText(new RegExp(text)).first().waitFor();
  for (const text of texts.filter((text) => text.startsWith("!"))) assert.equal(await main.getByText(text.slice(1)).count(), 0, text);
  await inspect(page, "shows");
  await inspect(page, "shows");
});
