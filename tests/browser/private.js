// Usage: private LINK. The page of a new installation shows the group web only between a sign-in and a sign-out.

const assert = require("node:assert/strict");
const { withPage, inspect } = require("./browser");

const link = new URL(process.argv[2]);

withPage(link.origin, async (page) => {
  for (const path of ["/", "/groups/web", "/audit"]) {
    assert.doesNotMatch(await (await fetch(link.origin + path)).text(), /n[123]\b|v1/, path);
  }
  assert.equal((await fetch(`${link.origin}/live?page=/`)).status, 403);
  const invitation = page.getByRole("heading", { name: "Sign in" });
  await page.goto(link.origin);
  await invitation.waitFor();
  await inspect(page, "sign-in");

  await page.goto(link.href);
  await page.locator("#group-web").getByText("v1").first().waitFor();
  await page.getByRole("link", { name: "Servers", exact: true }).first().click();
  await page.getByRole("heading", { name: "Servers", level: 1 }).waitFor();

  await page.getByRole("button", { name: "Sign out" }).click();
  await invitation.waitFor();
  assert.equal(await page.locator("table").count(), 0);
});
