/** Tests for object lists, the editor, the ownership graph and actions. */
import { confirm, expect, expectAccessible, test } from "./fixtures";
import { web } from "./manifests";

test("lists a custom resource in a live, virtualized table with its printer columns", async ({
  page,
  open,
  cluster,
  namespace,
}) => {
  const group = `${namespace}.example.com`;
  await cluster.apply(`
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: boats.${group}}
spec:
  group: ${group}
  scope: Namespaced
  names: {plural: boats, kind: Boat}
  versions:
  - {name: v1, served: true, storage: true, additionalPrinterColumns: [{name: Oars, type: integer, jsonPath: .oars}],
     schema: {openAPIV3Schema: {type: object, properties: {oars: {type: integer}}}}}`);
  const path = `/apis/${group}/v1/namespaces/${namespace}/boats`;
  await expect(() => cluster.api("GET", path)).toPass();
  const create = (n: number) =>
    cluster.api("POST", path, {
      apiVersion: `${group}/v1`,
      kind: "Boat",
      metadata: { name: `boat-${n}` },
      oars: 1000 - n,
    });
  for (let n = 1; n <= 120; n += 1) await create(n);
  await expect(async () => expect(JSON.stringify(await cluster.api("GET", "/apis"))).toContain(group)).toPass();
  await open(`/r/boats.${group}`);
  const table = page.getByRole("table", { name: "Boats" });
  await expect(table).toHaveAttribute("aria-rowcount", "121");
  expect(await table.getByRole("row").count()).toBeLessThan(40);
  await expectAccessible(page);

  await table.getByRole("link").first().press("End");
  await expect(table.getByRole("link", { name: "boat-120" })).toBeFocused();
  await page.keyboard.press("/");
  await page.keyboard.insertText("boat-12");
  await create(121);
  await cluster.api("DELETE", `${path}/boat-120`);
  await expect(table.getByRole("link")).toHaveText(["boat-12", "boat-121"]);
  await table.getByRole("button", { name: "Oars" }).click();
  await expect(table.getByRole("link")).toHaveText(["boat-121", "boat-12"]);
});

test("the editor autocompletes, validates, shows a dry run and preserves concurrent changes", async ({
  page,
  open,
  cluster,
  namespace,
  expectedErrors,
}) => {
  await cluster.apply(web("one"), namespace);
  const path = `/apis/apps/v1/namespaces/${namespace}/deployments/web`;
  const label = (team: string) =>
    cluster.api("PATCH", path, { metadata: { labels: { team } } }, "application/merge-patch+json");
  await open(`/r/deployments.apps/${namespace}/web/yaml`);
  await expect(page.getByText("1/1 ready")).toBeVisible();
  await page.getByRole("textbox", { name: "YAML" }).getByText("progressDeadlineSeconds").click();
  await page.keyboard.press("End");
  // Live updates must not move the cursor.
  await label("first");
  await expect(page.getByText("team: first")).toBeVisible();
  await page.keyboard.type("\nminR");
  await page.getByRole("option", { name: /minReadySeconds/ }).click();
  await page.keyboard.insertText("x");
  await expect(page.getByText(/Line \d+: Expected an integer./)).toBeVisible();
  await expectAccessible(page);

  expectedErrors.push(/422/);
  await page.keyboard.press("Backspace");
  await page.keyboard.insertText("-3");
  await page.keyboard.press("Control+s");
  await expect(page.getByRole("alert")).toContainText("spec.minReadySeconds");
  await page.keyboard.press("ArrowLeft");
  await page.keyboard.press("Backspace");
  await page.keyboard.press("Control+s");
  await expect(page.locator("ins, del")).toHaveText([/^\+ +minReadySeconds: 3$/]);
  await expectAccessible(page);
  expect((await cluster.api("GET", path)).spec.minReadySeconds).toBeUndefined();

  await label("other");
  await page.getByRole("button", { name: "Apply" }).click();
  await expect(page.getByRole("dialog").getByRole("alert")).toContainText("The object has been modified");
  await page.getByRole("button", { name: "Back", exact: true }).click();
  await page.getByRole("button", { name: "Review changes" }).click();
  // A concurrent status update can cause a conflict, which the editor retries.
  expectedErrors.push(/409/);
  await confirm(page, "Apply");
  expect(await cluster.api("GET", path)).toMatchObject({
    metadata: { labels: { team: "other" } },
    spec: { minReadySeconds: 3 },
  });
});

test("applies a manifest, shows the ownership graph and deletes dependents", async ({
  page,
  open,
  cluster,
  namespace,
  expectedErrors,
}) => {
  // The editor checks whether each object exists with a GET, which returns 404.
  expectedErrors.push(/404.*\/(web|key)\)/);
  await open("/create");
  await page
    .getByRole("textbox", { name: "YAML" })
    .fill(`${web("one")}\n---\n{apiVersion: v1, kind: Secret, metadata: {name: key}, stringData: {a: b}}`);
  await page.getByRole("button", { name: "Review changes" }).click();
  await expect(page.getByRole("heading", { name: `Secret key in ${namespace}` })).toBeVisible();
  await confirm(page, "Apply");
  await page.getByRole("link", { name: "Related" }).click();
  const graph = page.getByRole("region", { name: "Owners and dependents" });
  await expect(graph.getByRole("link")).toHaveText([/^Deployment1\/1web$/, /^ReplicaSetweb-/, /^PodRunningweb-/]);
  await expectAccessible(page);
  await page.getByRole("main").getByRole("link", { name: "Events" }).click();
  await expect(page.getByRole("cell", { name: "ScalingReplicaSet" })).toBeVisible();

  await page.getByRole("button", { name: "Delete" }).click();
  await expect(page.getByRole("list", { name: "Dependents" }).getByRole("listitem")).toHaveText([
    /1 ReplicaSet/,
    /1 Pod/,
  ]);
  await expectAccessible(page);
  await confirm(page, "Delete");
  await expect(page.getByText(`No Deployments in ${namespace}`)).toBeVisible();
  await expect.poll(async () => (await cluster.api("GET", `/api/v1/namespaces/${namespace}/pods`)).items).toEqual([]);
});

for (const kind of ["Deployment", "StatefulSet"]) {
  test(`restarts and rolls back a ${kind}`, async ({ page, open, cluster, namespace }) => {
    const plural = `${kind.toLowerCase()}s`;
    const template = async () =>
      (await cluster.api("GET", `/apis/apps/v1/namespaces/${namespace}/${plural}/web`)).spec.template;
    await cluster.apply(web("one", kind), namespace);
    const first = await template();
    await open(`/r/${plural}.apps/${namespace}/web`);
    await expect(page.getByText("1/1 ready")).toBeVisible();
    await page.getByRole("button", { name: "Restart", exact: true }).click();
    await confirm(page, "Restart");
    expect(await template()).not.toEqual(first);
    await page.getByRole("button", { name: "Roll back" }).click();
    await expect(page.locator("del").last()).toContainText("restartedAt");
    await confirm(page, "Roll back");
    expect(await template()).toEqual(first);
  });
}
