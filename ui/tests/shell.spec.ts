/** Tests for sign-in, navigation, the command palette, themes and narrow screens. */
import { createHash } from "node:crypto";
import { expect, expectAccessible, test } from "./fixtures";
import { web } from "./manifests";

test("sign-in codes are single-use, and signing out revokes the token", async ({ page, cluster, expectedErrors }) => {
  const address = /http\S+#code=\S+/.exec(await cluster.run("ui", "--no-open"))?.[0] ?? "";
  await page.goto(address);
  const user = page.getByText(/^Signed in as \w/);
  await expect(user).toBeVisible();
  expect(page.url()).not.toContain("code=");
  const headers = { Authorization: `Bearer ${await page.evaluate(() => sessionStorage.getItem("coracle.token"))}` };
  const status = async () => (await page.request.get(`${cluster.report.server}/api/v1/nodes`, { headers })).status();
  expect(await status()).toBe(200);

  expectedErrors.push(/401/, /Authentication failed/);
  await page.getByRole("button", { name: "Sign out" }).click();
  await expect.poll(status).toBe(401);
  await page.goto(address);
  await expect(page.getByRole("alert")).toHaveText("This sign-in link has expired or was already used.");
  await expectAccessible(page);

  await page.getByLabel("Token").fill("wrong");
  await page.keyboard.press("Enter");
  await expect(page.getByRole("alert")).toHaveText("The token is invalid or has expired.");
  await page.getByLabel("Token").fill(cluster.tokens.admin);
  await page.keyboard.press("Enter");
  await expect(page.getByText("Signed in as admin")).toBeVisible();
});

test("tabs share a session and sign out together", async ({ page, context, cluster, open }) => {
  await open("/");
  await expect(page.getByText("Signed in as admin")).toBeVisible();
  const other = await context.newPage();
  await other.goto(`${cluster.origin}/ui/r/nodes`);
  await expect(other.getByText("Signed in as admin")).toBeVisible();
  await other.getByRole("button", { name: "Sign out" }).click();
  await expect(page.getByLabel("Token")).toBeVisible();
});

// The server-side token exchange with a real issuer is tested separately.
test("OpenID Connect validates the state and sends the PKCE verifier", async ({ page, cluster }) => {
  let challenge = "";
  await page.route("**/ui/api/config", (route) => route.fulfill({ json: { oidc: true } }));
  await page.route("**/ui/api/oidc/authorize", (route) => {
    const { redirectUri, state, codeChallenge } = route.request().postDataJSON();
    const url = `${redirectUri}?code=granted&state=${challenge ? state : "forged"}`;
    challenge = codeChallenge;
    return route.fulfill({ json: { url } });
  });
  await page.route("**/ui/api/oidc/token", (route) => {
    const { code, codeVerifier } = route.request().postDataJSON();
    const isProven = code === "granted" && createHash("sha256").update(codeVerifier).digest("base64url") === challenge;
    return route.fulfill({ json: { token: isProven ? cluster.tokens.admin : "wrong" } });
  });
  const start = page.getByRole("button", { name: "Continue with OpenID Connect" });
  await page.goto(`${cluster.origin}/ui/`);
  await start.click();
  await expect(page.getByRole("alert")).toHaveText("This sign-in was not started in this tab.");
  await page.goto(`${cluster.origin}/ui/r/nodes`);
  await start.click();
  await expect(page.getByRole("heading", { name: "Nodes" })).toBeVisible();
});

test("finds an object, scales it and changes the theme using only the keyboard", async ({
  page,
  open,
  cluster,
  namespace,
}) => {
  await cluster.apply(web("one"), namespace);
  await open("/nowhere");
  await expect(page.getByText("This page does not exist.")).toBeVisible();
  const run = async (typed: string, option: string) => {
    await page.keyboard.press("Control+k");
    await expect(page.getByRole("combobox")).toBeFocused();
    await page.keyboard.insertText(typed);
    await expect(page.getByRole("option", { selected: true })).toContainText(option);
    await page.keyboard.press("Enter");
  };
  await run("web deployment", "Deployment in");
  await expect(page.getByRole("button", { name: "Scale" })).toBeVisible();
  await run("scale", "Scale");
  await expect(page.getByLabel("Replicas")).toHaveValue("1");
  await expect(page.getByLabel("Replicas")).toBeFocused();
  await page.keyboard.press("ArrowUp");
  await page.keyboard.press("Enter");
  await expect(page.getByText("2/2 ready")).toBeVisible();
  await expect(page.getByRole("dialog")).toBeHidden();
  await run("dark", "Dark theme");
  await expect(page.locator("html")).toHaveCSS("color-scheme", "dark");
  await expectAccessible(page);
  await page.keyboard.press("Control+k");
  await expectAccessible(page);
});

test("dialogs show validation errors, close on Escape and restore focus", async ({
  page,
  open,
  cluster,
  namespace,
}) => {
  await cluster.apply(web("one"), namespace);
  await open(`/r/deployments.apps/${namespace}/web`);
  const [opener, dialog] = [page.getByRole("button", { name: "Scale" }), page.getByRole("dialog")];
  await opener.click();
  await page.getByLabel("Replicas").fill("1.5");
  await expect(dialog).toContainText("Must be a non-negative integer");
  await page.getByLabel("Replicas").fill("3");
  await expect(dialog).not.toContainText("Must be a non-negative integer");
  await page.keyboard.press("Escape");
  await expect(dialog).toBeHidden();
  await expect(opener).toBeFocused();

  await page
    .getByRole("complementary")
    .getByRole("button", { name: /^Search/ })
    .click();
  await page.getByRole("combobox").fill("secrets");
  await expect(page.getByRole("option", { selected: true })).toContainText("Secrets");
  await page.keyboard.press("Enter");
  await expect(page.getByRole("main")).toBeFocused();
});

test("uses a navigation drawer and avoids horizontal overflow on phones", async ({ page, open }) => {
  await page.setViewportSize({ width: 360, height: 740 });
  await open("/r");
  await page.getByRole("button", { name: "Navigation" }).click();
  await page.getByRole("dialog").getByRole("link", { name: "Nodes" }).click();
  const overflow = () => page.locator("main").evaluate((main) => main.scrollWidth - window.innerWidth);
  const node = page.getByRole("link", { name: "node-1" });
  await expect(node).toBeVisible();
  expect(await overflow()).toBeLessThanOrEqual(0);
  await expect(page.getByRole("cell", { name: "Ready", exact: true })).toBeInViewport();
  await node.click();
  await expect(page.getByRole("button", { name: "Drain" })).toBeVisible();
  expect(await overflow()).toBeLessThanOrEqual(0);
  await expectAccessible(page);
});

test("dialogs opened with the keyboard focus their input", async ({ page, open, cluster, namespace }) => {
  await cluster.apply(web("one"), namespace);
  await open(`/r/deployments.apps/${namespace}/web`);
  const [opener, replicas] = [page.getByRole("button", { name: "Scale" }), page.getByLabel("Replicas")];
  const byPalette = async () => {
    await page.keyboard.press("Control+k");
    await page.getByRole("combobox").fill("scale");
    await expect(page.getByRole("option", { selected: true })).toContainText("Scale");
    await page.keyboard.press("Enter");
  };
  for (const openDialog of [() => opener.press("Enter"), byPalette]) {
    await openDialog();
    await expect(replicas).toHaveValue("1");
    await page.keyboard.type("23");
    await expect(replicas).toHaveValue("23");
    await expect(replicas).toHaveJSProperty("spellcheck", false);
    await page.keyboard.press("Escape");
    await expect(page.getByRole("dialog")).toBeHidden();
    await expect(opener).toBeFocused();
  }
});
