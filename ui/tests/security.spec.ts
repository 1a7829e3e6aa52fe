/** Tests for XSS, CSRF and clickjacking protection, and for users with limited RBAC permissions. */
import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { expect, expectAccessible, test } from "./fixtures";
import { shellPod } from "./manifests";

/** Contains no slashes, so it is a valid Role name. */
const MARKUP = `"'><img src=x id=injected onerror=alert(1)>`;

test("markup in names, annotations, events, logs and terminals is shown as text", async ({
  page,
  open,
  cluster,
  namespace,
}) => {
  const dialogs: string[] = [];
  page.on("dialog", (dialog) => dialogs.push(dialog.message()));
  // Escape sequences that set and query the title, add a link, write to the clipboard and set a true color.
  const escapes = String.raw`\033]0;owned\007\033[21t\033]8;;https://example.com\007link\033]8;;\007\033]52;c;b3duZWQ=\007 \033[38;2;255;160;0mamber\033[0m`;
  const pod = JSON.parse(shellPod("evil", `printf '${escapes} %s\\n' "$MARKUP" | tee /tmp/out; sleep infinity`));
  pod.metadata.annotations = { note: MARKUP };
  pod.spec.containers[0].env = [{ name: "MARKUP", value: MARKUP }];
  const role = { apiVersion: "rbac.authorization.k8s.io/v1", kind: "Role", metadata: { name: `a:b?#${MARKUP}` } };
  const event = {
    apiVersion: "v1",
    kind: "Event",
    metadata: { name: "e" },
    message: MARKUP,
    reason: "Evil",
    involvedObject: { namespace, kind: MARKUP, name: MARKUP },
  };
  await cluster.apply([pod, role, event].map((object) => JSON.stringify(object)).join("\n---\n"), namespace);
  const follow = (name: string) => page.getByRole("link", { name, exact: true }).first().click();
  const expectText = async (within: string) => {
    await expect(page.locator(within).first()).toContainText(MARKUP);
    await expect(page.locator("#injected")).toHaveCount(0);
  };
  await open("/r/roles.rbac.authorization.k8s.io");
  await follow(role.metadata.name);
  await expect(page.getByRole("region", { name: "Metadata" })).toBeVisible();
  await expectText("h1");
  await follow("Events");
  await page.getByRole("searchbox").fill("injected");
  await expectText("table");
  await follow("Pods");
  await follow("evil");
  await expectText(".annotation");
  await page.getByRole("main").getByRole("link", { name: "Logs" }).click();
  await expect(page.getByRole("log")).toHaveText(`link amber ${MARKUP}`);

  await follow("Terminal");
  await page.getByRole("button", { name: "Run" }).click();
  await expect(page.locator(".xterm-rows")).toContainText("$");
  await page.keyboard.type("cat /tmp/out\n");
  await expectText(".xterm-rows");
  await expect(page.locator(".xterm-rows").getByText("amber")).toHaveCSS("color", "rgb(255, 160, 0)");
  const link = page.locator(".xterm-rows").getByText("link");
  await link.hover({ force: true });
  await link.click({ force: true });
  // Any terminal response to the escape sequences would corrupt this command.
  await page.keyboard.type("echo $((6*7))\n");
  await expect(page.locator(".xterm-rows > div").filter({ hasText: /^42\s*$/ })).toBeVisible();
  await expect(page).toHaveTitle("evil · Coracle");
  expect([dialogs, page.context().pages().length]).toEqual([[], 1]);
});

test("the Content Security Policy blocks injected scripts", async ({ page, open, expectedErrors }) => {
  expectedErrors.push(/Content Security Policy/);
  await open("/nowhere");
  const violated = await page.evaluate(
    () =>
      new Promise((resolve) => {
        document.addEventListener("securitypolicyviolation", (event) => resolve(event.effectiveDirective));
        document.body.append(Object.assign(document.createElement("script"), { text: "document.title = 'owned'" }));
        if (document.title === "owned") resolve("nothing");
      }),
  );
  expect(violated).toBe("script-src-elem");
});

test("another site can neither act for a signed-in user nor frame the console", async ({
  page,
  open,
  cluster,
  namespace,
  context,
}) => {
  await open("/r/configmaps");
  await expect(page.getByText("Signed in as admin")).toBeVisible();
  expect(await context.cookies()).toEqual([]);
  // A different port on the same host is the hardest case, because it is same-site.
  const site = createServer((_, response) => response.setHeader("Content-Type", "text/html").end("<body>")).listen(
    0,
    "127.0.0.1",
  );
  await once(site, "listening");
  const other = await context.newPage();
  try {
    await other.goto(`http://127.0.0.1:${(site.address() as AddressInfo).port}/`);
    const path = `/api/v1/namespaces/${namespace}/configmaps`;
    const results = await other.evaluate(async (url) => {
      const body = '{"metadata": {"name": "forged"}}';
      await fetch(url, { method: "POST", mode: "no-cors", credentials: "include", body }).catch(() => {});
      const read = await fetch(url, { credentials: "include" }).then(
        () => "read",
        () => "refused",
      );
      const socket = new WebSocket(`${url.replace("http", "ws")}?watch=true`, "binary.k8s.io");
      const watched = await new Promise((resolve) => {
        socket.onopen = () => resolve("watched");
        socket.onerror = () => resolve("refused");
      });
      return [read, watched];
    }, cluster.origin + path);
    expect(results).toEqual(["refused", "refused"]);
    expect(JSON.stringify(await cluster.api("GET", path))).not.toContain("forged");

    const violation = other.waitForEvent("console", (message) => message.text().includes("frame-ancestors"));
    await other.setContent(`<iframe src="${cluster.origin}/ui/"></iframe>`);
    await violation;
    expect(await other.frameLocator("iframe").locator("#root").count()).toBe(0);
  } finally {
    await other.close();
    site.close();
  }
});

test("a namespace viewer has read-only access and sees permission errors elsewhere", async ({
  page,
  cluster,
  namespace,
  expectedErrors,
}) => {
  await cluster.apply(
    `${shellPod("mine", "sleep infinity")}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: view}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: view}
subjects: [{kind: ServiceAccount, name: viewer, namespace: ${namespace}}]
---
{apiVersion: v1, kind: ServiceAccount, metadata: {name: viewer}}`,
    namespace,
  );
  const request = { apiVersion: "authentication.k8s.io/v1", kind: "TokenRequest", spec: {} };
  const { status } = await cluster.api("POST", `/api/v1/namespaces/${namespace}/serviceaccounts/viewer/token`, request);
  const headers = { Authorization: `Bearer ${status.token}` };
  await expect(async () =>
    expect(
      await page.request.get(`${cluster.report.server}/api/v1/namespaces/${namespace}/pods`, { headers }),
    ).toBeOK(),
  ).toPass();
  await page.goto(`${cluster.origin}/ui/`);
  await page.getByLabel("Token").fill(status.token);
  await page.keyboard.press("Enter");
  await expect(page.getByRole("button", { name: `Namespace: ${namespace}` })).toBeVisible();
  await expect(page.getByRole("main").getByRole("link", { name: "mine" }).first()).toBeVisible();
  await page.getByRole("link", { name: "Pods", exact: true }).click();
  await page.getByRole("table", { name: "Pods" }).getByRole("link", { name: "mine" }).click();
  await page.getByRole("link", { name: "Terminal" }).click();
  await expect(page.getByText("You do not have permission to run commands in this pod.")).toBeVisible();
  await page.getByRole("link", { name: "YAML" }).click();
  await expect(page.getByText("You have read-only access to this object.")).toBeVisible();
  await expect(page.getByRole("button", { name: "Delete" })).toBeHidden();

  expectedErrors.push(/403.*\/(nodes|pods)\?/);
  await page.getByRole("link", { name: "Nodes" }).click();
  await expect(page.getByText("You do not have permission to list Nodes in this cluster.")).toBeVisible();
  await page.getByRole("button", { name: /^Namespace:/ }).click();
  await page.getByRole("combobox").fill("kube-system");
  await page.keyboard.press("Enter");
  await page.getByRole("link", { name: "Pods", exact: true }).click();
  await expect(page.getByText("You do not have permission to list Pods in kube-system.")).toBeVisible();
  await expectAccessible(page);
});
