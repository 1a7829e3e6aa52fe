/** CPU profiles and the flame graph. */
import { expect, expectAccessible, test } from "./fixtures";
import { shellPod } from "./manifests";

test("records a profile, and zooms, searches and downloads its flame graph", async ({
  page,
  open,
  cluster,
  namespace,
}) => {
  const pod = JSON.parse(shellPod("busy", "sleep infinity"));
  const resources = { limits: { cpu: "200m" } };
  pod.spec.containers.push({ name: "spin", image: "coracle.local/samples/spin", resources });
  await cluster.apply(JSON.stringify(pod), namespace);
  await open("/r/pods");
  await page.getByRole("link", { name: "busy" }).click();
  await page.getByRole("link", { name: "Profile" }).click();
  await page.getByLabel("Duration").selectOption("1");
  const graph = page.getByRole("group", { name: /^Flame graph/ });
  // On a slow machine, a recording can include a container's startup or miss its first time slice.
  const recordUntil = (check: () => Promise<boolean>) =>
    expect(async () => {
      await page.getByRole("button", { name: "Record" }).click();
      await expect(graph.or(page.getByRole("alert"))).toBeVisible();
      expect(await check()).toBe(true);
    }).toPass();
  await recordUntil(() => page.getByText("the container was idle").isVisible());

  await page.getByLabel("Container").selectOption("spin");
  await recordUntil(() => graph.isVisible());
  await expectAccessible(page);
  const reset = page.getByRole("button", { name: "Reset zoom" });
  await graph.getByRole("button", { name: /^all: total .* \(100%\)/ }).focus();
  await page.keyboard.press("ArrowDown");
  await expect(graph.getByRole("button", { name: /^wasm-function/ }).first()).toBeFocused();
  await page.keyboard.press("Enter");
  await expect(reset).toBeEnabled();
  await page.keyboard.press("Escape");
  await expect(reset).toBeDisabled();
  await page.getByRole("searchbox").fill("wasm-function");
  await expect(page.getByText(/^Matches: .*\(100%\)$/)).toBeVisible();
  const download = page.waitForEvent("download");
  await page.getByRole("button", { name: "Download profile" }).click();
  expect((await download).suggestedFilename()).toBe("busy.folded");
});
