/** Pods to which image rules apply. */
import { expect, expectAccessible, test } from "./fixtures";

test.use({ clusterFlags: ["--image-rules", "builtin"] });

test("shows the image rule on the pod and its application", async ({ page, open, cluster, namespace }) => {
  const containers = [{ name: "idle", image: "registry.k8s.io/pause:3.10" }];
  const pod = { apiVersion: "v1", kind: "Pod", metadata: { name: "idle" }, spec: { containers } };
  await cluster.apply(JSON.stringify(pod), namespace);
  const notice = page.getByRole("status").filter({ hasText: "Image rules apply" });
  await open(`/applications/${namespace}/Pod/idle`);
  await expect(notice).toContainText('idle: Image "registry.k8s.io/pause:3.10" is replaced with');
  await page.getByRole("table", { name: "Pods" }).getByRole("link", { name: "idle" }).click();
  await expect(page.getByRole("heading", { name: "Containers" })).toBeVisible();
  await expect(notice).toContainText("(image rule 1)");
  await expectAccessible(page);
});
