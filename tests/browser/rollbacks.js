// Usage: rollbacks LINK HOLD PID RELEASE…. Goes back from aborted and failed rollouts. The group web runs v1 on three servers, and its
// rollouts soak for long after the second one. No drain ends while the file HOLD exists. PID is the daemon of n3. The last release crashes.

const assert = require("node:assert/strict");
const { execFileSync, spawnSync } = require("node:child_process");
const fs = require("node:fs");
const { withPage, inspect } = require("./browser");

const [link, hold, pid, ...releases] = process.argv.slice(2);
const baton = (...words) => execFileSync("baton", words, { encoding: "utf8" });
const deploy = (version) => baton("deploy", releases.shift(), "-g", "web", "--version", version, "--no-wait");

withPage(new URL(link).origin, async (page, errors) => {
  const shows = (text) => page.locator("main").getByText(text).first().waitFor();
  const serving = (version, count) =>
    page.waitForFunction(([text, n]) => [...document.querySelectorAll(".tiles span")].filter((it) => it.textContent === text).length === n, [`serving ${version}`, count]);
  const dialog = page.getByRole("dialog");
  const ask = async (name, effect) => {
    await page.locator("main").getByRole("button", { name }).click();
    await dialog.getByText(effect).waitFor();
  };
  const give = async (name, effect) => {
    await ask(name, effect);
    await page.locator("#confirm").click();
    await dialog.waitFor({ state: "hidden" });
  };

  await page.goto(link);
  await page.locator("header").getByText("on n1").waitFor();
  assert.notEqual(await page.locator("#mesh").textContent(), "");

  // Servers arrive while a person reads the question.
  fs.writeFileSync(hold, "");
  deploy("v2");
  await ask("Abort", "with 0 of 3 servers done");
  fs.rmSync(hold);
  await shows("the end of the soak");
  await page.locator("#confirm").click();
  await dialog.getByText("has changed meanwhile").waitFor();
  assert.match(errors.pop(), /status of 409/);
  await page.keyboard.press("Escape");

  baton("group", "freeze", "web", "--reason", "sale");
  await shows(/No new release .*sale/);
  await ask("Promote", /overrides the freeze .*sale/);
  await page.keyboard.press("Escape");
  baton("group", "freeze", "web", "--end");

  // An aborted rollback of an aborted rollout is no dead end.
  await give("Abort", "with 2 of 3 servers done");
  await shows("aborted");
  fs.writeFileSync(hold, "");
  await give("Roll back", "return to v1");
  await shows("rollback from v2 to v1");
  await shows("updating");
  await give("Abort", "may run two versions");
  await shows("aborted");
  fs.rmSync(hold);
  await serving("v1", 2);
  assert.doesNotMatch(baton("rollout", "list"), /went back/);
  await give("Roll back", "return to v1");
  await shows("rollback from v2 to v1 done");
  await serving("v1", 3);

  // A failed deployment leaves the way to the release before the one in service.
  baton("group", "set", "web", "--stages", "100");
  deploy("v3");
  await shows("rollout of v3 done");
  deploy("v4");
  await shows("rollout of v4 rolled back");
  assert.match(spawnSync("baton", ["rollback"], { encoding: "utf8" }).stderr, /back on v3 already.*--to v1/);
  await give("Roll back", "return to v1");
  await shows("rollback from v3 to v1 done");
  await serving("v1", 3);
  await inspect(page, "rolled-back");

  await shows("any 1 may fail");
  process.kill(Number(pid), "SIGSTOP");
  await shows("n3 silent, so no other may fail").finally(() => process.kill(Number(pid), "SIGCONT"));
});
