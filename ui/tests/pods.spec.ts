/** Logs, terminals and ports. */
import { expect, expectAccessible, test } from "./fixtures";
import { shellPod, web } from "./manifests";

test("follows and searches logs from multiple pods and previous containers", async ({
  page,
  open,
  cluster,
  namespace,
  expectedErrors,
}) => {
  // A log request can fail while the container is restarting.
  expectedErrors.push(/\/log\?.*400|400.*\/log\?/);
  await cluster.apply(shellPod("long", "seq 1 300; echo the end; sleep infinity"), namespace);
  await open("/logs");
  const log = page.getByRole("log");
  await expect(log.getByText("the end")).toBeInViewport();
  const restarting = JSON.parse(
    shellPod(
      "twice",
      "if [ -f /d/ran ]; then echo second run; sleep infinity; fi; touch /d/ran; echo first run; exit 1",
    ),
  );
  restarting.spec.volumes = [{ name: "d", emptyDir: {} }];
  restarting.spec.containers[0].volumeMounts = [{ name: "d", mountPath: "/d" }];
  await cluster.apply(JSON.stringify(restarting), namespace);
  await expect(log.getByText("second run")).toBeInViewport();
  await expectAccessible(page);
  await page.getByRole("searchbox").fill("299");
  await expect(log).toHaveText("long299");
  await page.getByRole("searchbox").fill("");
  await page.getByRole("button", { name: "Previous" }).click();
  await expect(log).toHaveText("twicefirst run");
});

test("opens a pod's port on a separate origin and debugs a pod without a shell", async ({
  page,
  open,
  cluster,
  namespace,
  context,
}) => {
  await cluster.apply(web("ahoy"), namespace);
  await open("/r/pods");
  await page.getByRole("link", { name: /^web-/ }).click();
  const opened = context.waitForEvent("page");
  await page.getByRole("button", { name: "Open 8080" }).click();
  const tab = await opened;
  await expect(tab.locator("body")).toContainText("web-");
  expect(new URL(tab.url()).origin).not.toBe(cluster.origin);
  expect(await tab.evaluate(() => window.opener)).toBeNull();
  await tab.close();

  await page.getByRole("link", { name: "Terminal" }).click();
  await page.getByRole("button", { name: "Debug" }).click();
  await page.getByRole("dialog").getByRole("button", { name: "Debug" }).click();
  const screen = page.locator(".xterm-rows");
  await expect(screen).toContainText("$");
  await expect(page.getByLabel("Terminal input")).toBeFocused();
  await page.keyboard.type("echo $GREETING-$((6*7))\n");
  await expect(screen).toContainText("ahoy-42");
  await expectAccessible(page);
  await page.keyboard.type("exit 3\n");
  await expect(page.getByText("Command exited with code 3.")).toBeVisible();
  await page.keyboard.press("Shift+Tab");
  await expect(page.getByRole("checkbox", { name: "Screen reader mode" })).toBeFocused();
});
