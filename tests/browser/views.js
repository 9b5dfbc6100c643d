// Usage: views ORIGIN SERVERS [TEXT…]. Opens each view of a mesh of so many servers. Each TEXT must appear on the overview by itself.

const assert = require("node:assert/strict");
const { gzipSync } = require("node:zlib");
const { withPage, inspect } = require("./browser");

const [origin, servers, ...texts] = process.argv.slice(2);
const COMPRESSED_BYTES_MAX = 200 * 1024;

async function compressedBytes(path) {
  const files = await Promise.all([path, "/page.css", "/page.js", "/icon.svg"].map((file) => fetch(origin + file)));
  const bodies = await Promise.all(files.map((file) => file.text()));
  return [bodies.reduce((sum, body) => sum + gzipSync(body).length, 0), Buffer.byteLength(bodies.join(""))];
}

withPage(origin, async (page) => {
  const check = async (name) => {
    await inspect(page, `${servers}-${name}`);
    const [compressed, plain] = await compressedBytes(new URL(page.url()).pathname);
    console.log(`${servers} servers, ${name}: ${plain} bytes, ${compressed} compressed`);
    assert.ok(compressed < COMPRESSED_BYTES_MAX);
  };
  const follow = async (link, heading) => {
    await page.getByRole("link", { name: link, exact: true }).first().click();
    await page.getByRole("heading", { name: heading, level: 1 }).waitFor();
  };

  await page.goto(origin);
  assert.equal(await page.locator("#group-web").locator(".tiles li, .squares i").count(), Number(servers));
  for (const [number, text] of texts.entries()) {
    await page.locator("main").getByText(text).first().waitFor();
    await check(`overview${number + 1}`);
  }
  await follow("web", "Group web");
  await check("group");
  await follow("Servers", "Servers");
  assert.equal(await page.locator("tbody tr").count(), Number(servers));
  await check("servers");
  await follow("History", "History");
  await page.locator("tbody .badge").first().waitFor();
  await check("history");
  await follow("Audit log", "Audit log");
  await page.locator("tbody").getByText("roll out").first().waitFor();
  await check("audit");
});
