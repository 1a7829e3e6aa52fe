/** Cordon, drain and DaemonSet tests, run in a dedicated cluster. */
import { confirm, expect, test } from "./fixtures";
import { shellPod, web } from "./manifests";

test.use({ clusterFlags: [["--agents", "1"], { scope: "worker" }] });

test("drain requires confirmation for unmanaged pods and respects disruption budgets", async ({
  page,
  open,
  cluster,
  namespace,
  expectedErrors,
}) => {
  expectedErrors.push(/429/);
  await cluster.apply(
    `${shellPod("lone", "sleep infinity", { app: "lone" })}
---
{apiVersion: policy/v1, kind: PodDisruptionBudget, metadata: {name: keep}, spec: {minAvailable: 1, selector: {matchLabels: {app: lone}}}}
---${web("one", "DaemonSet")}`,
    namespace,
  );
  const budget = `/apis/policy/v1/namespaces/${namespace}/poddisruptionbudgets/keep`;
  await expect.poll(async () => (await cluster.api("GET", budget)).status?.currentHealthy).toBe(1);
  await open("/r/nodes/-/node-1");
  await expect(
    page.getByRole("table", { name: "Pods" }).getByRole("row", { name: new RegExp(`^web-.*${namespace}`) }),
  ).toBeVisible();
  await page.getByRole("button", { name: "Drain" }).click();
  const dialog = page.getByRole("dialog");
  const pods = dialog.getByRole("listitem").filter({ hasText: namespace });
  await expect(pods).toHaveText([`${namespace}/lone Will not be recreated`]);
  await expect(dialog.getByRole("button", { name: "Drain" })).toBeDisabled();
  await dialog.getByText("Evict pods even if").click();
  await dialog.getByRole("button", { name: "Drain" }).click();
  await expect(pods).toContainText("disruption budget");
  await cluster.api("DELETE", budget);
  await expect(dialog.getByText("node-1 is drained.")).toBeVisible();
  await confirm(page, "Done");
  await page.getByRole("button", { name: "Uncordon" }).click();
  await confirm(page, "Uncordon");
  await expect(page.getByRole("button", { name: "Cordon", exact: true })).toBeVisible();
});

test("a DaemonSet shows its rollout on each node", async ({ page, open, cluster, namespace }) => {
  await cluster.apply(web("one", "DaemonSet"), namespace);
  await open(`/r/daemonsets.apps/${namespace}/web`);
  await expect(page.getByRole("table", { name: "Rollout" }).getByRole("row", { name: /node-1/ })).toContainText(
    "Updated",
  );
  await expect(page.getByText("1 updated, 0 pending, 0 offline, 0 failed")).toBeVisible();
});
