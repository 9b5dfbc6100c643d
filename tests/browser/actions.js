// Usage: actions LINK RELEASE…. Signs in, gives each order by keyboard, and loses the connection. The group web runs v1, its
// rollouts soak for long after the first server, and `baton` talks to the node that has made the link.

const assert = require("node:assert/strict");
const { execFileSync } = require("node:child_process");
const net = require("node:net");
const { withPage, inspect } = require("./browser");

const [link, ...releases] = process.argv.slice(2);
const baton = (...words) => execFileSync("baton", words, { encoding: "utf8" });
const phase = () => JSON.parse(baton("rollout", "show", "-g", "web", "-o", "json")).phase;
const deploy = (version) => baton("deploy", releases.shift(), "-g", "web", "--version", version, "--no-wait");

// Tunnel to the node, as that of ssh. A `silent` one passes nothing on, and a `closed` one hangs up.
let network = "open";
const sockets = new Set();
const tunnel = net.createServer((near) => {
  const far = net.connect(new URL(link).port, "127.0.0.1");
  for (const [from, to] of [[near, far], [far, near]]) {
    sockets.add(from);
    from.on("data", (data) => network === "open" && to.write(data));
    from.on("close", () => to.destroy()).on("error", () => {});
  }
  if (network === "closed") near.destroy();
});

async function actions(page, errors, origin) {
  const shows = (text) => page.locator("#group-web").getByText(text).first().waitFor();
  const button = (name) => page.locator("main").getByRole("button", { name });
  const dialog = page.getByRole("dialog");
  const ask = async (name, effect) => {
    await button(name).focus();
    await page.keyboard.press("Enter");
    await dialog.getByText(effect).waitFor();
  };
  // Enter alone would cancel.
  const confirm = async () => {
    await page.keyboard.press("Tab");
    await page.keyboard.press("Enter");
  };
  const give = async (name, effect) => {
    await ask(name, effect);
    await confirm();
    await page.waitForFunction(() => !document.querySelector("dialog").open || document.getElementById("refusal").textContent);
    assert.equal(await page.locator("#refusal").textContent(), "", name);
  };
  // The browser reports each refusal and each lost request as an error.
  const expectErrors = (pattern) => assert.deepEqual(errors.splice(0).filter((error) => !pattern.test(error)), []);

  await page.goto(origin);
  deploy("v2");
  await shows("the end of the soak");
  await shows(/Gate smoke on n1 passed.*12 of 12 orders placed/);
  await page.locator("#group-web .versions li", { hasText: "v2" }).getByText("Restarts").waitFor();
  await inspect(page, "gate");
  assert.equal(await page.getByRole("button").count(), 0, "a guest can only look");
  const body = JSON.stringify({ order: "abort", state: await page.locator("#abort-web").getAttribute("data-state") });
  const forged = await fetch(`${origin}/actions/web`, { method: "POST", headers: { "Content-Type": "application/json" }, body });
  assert.equal(forged.status, 403);

  await page.goto(origin + new URL(link).hash);
  await page.getByText("Signed in as").waitFor();
  assert.equal(new URL(page.url()).hash, "");
  await ask("Pause", "no others will begin");
  await inspect(page, "confirmation");
  await page.keyboard.press("Escape");
  await page.waitForTimeout(1500);
  assert.equal(await page.evaluate(() => document.activeElement.id), "pause-web", "updates leave the focus alone");
  assert.equal(phase(), "forward");

  await give("Pause", "no others will begin");
  await shows("paused by a person");
  assert.equal(phase(), "paused");
  await inspect(page, "paused");
  await give("Resume", "go on to v2");
  await shows("under way");

  // The rollout changes while a person reads the question.
  await ask("Abort", "with 1 of 3 servers done");
  baton("rollout", "promote", "-g", "web");
  baton("rollout", "show", "-g", "web", "--wait");
  deploy("v3");
  await confirm();
  await dialog.getByText("has changed meanwhile").waitFor();
  assert.equal(phase(), "forward");
  expectErrors(/status of 409/);
  await page.keyboard.press("Escape");

  await shows("rollout of v3 under way");
  await give("Promote", "v3 on 3 servers");
  await shows("rollout of v3 done");
  await give("Roll back", "return to v2");
  await shows("rollback from v3 to v2 done");
  deploy("v4");
  await shows("serving v4");
  await give("Roll back", "return to v2");
  await shows("rolled back");
  deploy("v5");
  await shows("serving v5");
  await give("Abort", "may run two versions");
  await shows("aborted");
  assert.match(baton("audit"), /\(web page\).* abort the rollout on web/);

  for (network of ["silent", "closed"]) {
    if (network === "closed") sockets.forEach((socket) => socket.destroy());
    await page.getByRole("alert").getByText("No connection").waitFor();
    if (network === "silent") await inspect(page, "offline");
    const cap = network === "silent" ? "2" : "1";
    baton("group", "set", "web", "--max-unavailable", cap, "--allow-half");
    network = "open";
    await shows(`at most ${cap} down at once`);
    assert.equal(await page.locator("#connection").textContent(), "");
  }
  expectErrors(/net::ERR_/);

  await page.getByRole("button", { name: "Sign out" }).click();
  await page.getByText("Read-only").waitFor();
  await page.goto(origin + new URL(link).hash);
  await page.getByText("this link was used already").waitFor();
  expectErrors(/status of 403/);
}

tunnel.listen(0, "127.0.0.1", async () => {
  const origin = `http://localhost:${tunnel.address().port}`;
  await withPage(origin, (page, errors) => actions(page, errors, origin));
  process.exit();
});
