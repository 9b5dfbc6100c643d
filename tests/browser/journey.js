// A user of an application: follows the steps of `first`, and then those of `round` until standard input ends. Prints a line after each
// round. Each failed request to the site and each error in the console counts. See tests/src/browser.rs.

const assert = require("node:assert/strict");
const { chromium } = require("playwright-core");

const { domain, address, first, round } = JSON.parse(process.argv[2]);
const origin = `https://${domain}`;
const FILE = { name: "cat.txt", mimeType: "text/plain", buffer: Buffer.from("a cat\n".repeat(300_000)) };
const ROUNDS_MAX = 1000;

const STEPS = {
  Open: (page, path) => page.goto(origin + path),
  Fill: (page, [selector, text]) => page.fill(selector, text),
  Attach: (page, selector) => page.setInputFiles(selector, FILE),
  Click: (page, selector) => Promise.all([page.waitForEvent("load"), page.click(selector)]),
  async See(page, text) {
    const shown = await page.innerText("body");
    assert.ok(shown.includes(text), `${page.url()} lacks "${text}": ${shown.slice(0, 500)}`);
  },
  // Twice, so that each of two servers is asked.
  async Download(page, selector) {
    const get = () => page.$eval(selector, async (link) => (await fetch(link.href, { cache: "no-store" })).text());
    assert.ok([await get(), await get()].every((text) => text === FILE.buffer.toString()), "the upload has not come back");
  },
};

async function follow(page, steps) {
  for (const [name, argument] of steps.flatMap(Object.entries)) await STEPS[name](page, argument);
}

// Returns the counts of a page's requests, which grow from now on.
function watch(page) {
  const seen = { requests: 0, failures: [] };
  // A lab has no internet. A request over http:// does count.
  const fail = (url, what) => (!url || new URL(url).hostname === domain) && seen.failures.push(`${url}: ${what}`);
  page.on("request", () => seen.requests++);
  page.on("response", (response) => response.status() >= 400 && fail(response.url(), response.status()));
  // The browser itself aborts the requests of a page that it leaves.
  page.on("requestfailed", (request) => request.failure().errorText === "net::ERR_ABORTED" || fail(request.url(), request.failure().errorText));
  page.on("console", (message) => message.type() === "error" && fail(message.location().url, message.text()));
  page.on("pageerror", (error) => fail(page.url(), error.message));
  return seen;
}

async function main() {
  const args = ["--disable-gpu", "--no-proxy-server", `--host-resolver-rules=MAP ${domain} ${address}, MAP * ~NOTFOUND`];
  const browser = await chromium.launch({ executablePath: process.env.CHROMIUM, args, timeout: 120_000 });
  // curl checks the certificate. Chromium then caches nothing, so each page asks for all its files.
  const page = await browser.newPage({ ignoreHTTPSErrors: true });
  page.setDefaultTimeout(90_000);
  const seen = watch(page);
  process.stdin.resume();
  try {
    await follow(page, first);
    for (let rounds = 0, isLast = false; !isLast; rounds++) {
      assert.ok(rounds < ROUNDS_MAX);
      isLast = process.stdin.readableEnded;
      await follow(page, round);
      console.log("round");
      await page.waitForTimeout(1500);
    }
  } finally {
    console.error(`${seen.failures.length} failures in ${seen.requests} requests`, seen.failures);
    await browser.close();
  }
  assert.deepEqual(seen.failures, []);
}

main();
