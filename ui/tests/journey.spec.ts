/** An end-to-end user journey, from signing in to deleting a deployed application. */
import { confirm, expect, expectAccessible, test } from "./fixtures";
import { drop, HELLO, visit } from "./modules";

test("sign in, deploy a module, break it, fix it, roll back, exec, delete", async ({
  page,
  cluster,
  namespace,
  expectedErrors,
}) => {
  const button = (name: string) => page.getByRole("main").getByRole("button", { name, exact: true });
  const state = page.getByRole("status", { name: "Status" });
  const problems = page.getByRole("region", { name: "Needs attention" });
  const release = (number: number) =>
    page.getByRole("table", { name: "Releases" }).getByRole("row", { name: new RegExp(`^${number} `) });
  const openOverview = () => page.getByRole("navigation").getByRole("link", { name: "Applications" }).click();
  const openApplication = async () => {
    await openOverview();
    await page.getByRole("table", { name: "Applications" }).getByRole("link", { name: "greeter", exact: true }).click();
  };
  const path = `/apis/apps/v1/namespaces/${namespace}/deployments/greeter`;
  const container = async () => (await cluster.api("GET", path)).spec.template.spec.containers[0];
  const change = (fields: object) => {
    const spec = { template: { spec: { containers: [{ name: "greeter", ...fields }] } } };
    return cluster.api("PATCH", path, { spec }, "application/strategic-merge-patch+json");
  };

  await test.step("sign in", async () => {
    await page.goto(/http\S+/.exec(await cluster.run("ui", "--no-open"))?.[0] ?? "");
    await expect(page.getByRole("heading", { level: 1 })).toHaveText("Applications");
  });

  await test.step("deploy a module and check its response", async () => {
    const dialog = await drop(page, "Greeter.wasm");
    await expect(dialog.getByRole("list", { name: "Capabilities" })).toContainText("Environment");
    await expect(dialog).toContainText(/No access to:.*network/);
    await dialog.getByLabel("Namespace").fill(namespace);
    await dialog.getByRole("textbox", { name: /^Hosts/ }).fill(`${namespace}.localhost`);
    await dialog.getByLabel("Environment").fill("HOSTNAME=the first version");
    await expectAccessible(page);
    await confirm(page, "Deploy");
    await expect(state).toHaveText("Running");
    await expect(page.getByRole("status", { name: "Response" })).toContainText("Hello from the first version");
    const url = await page.getByRole("link", { name: `${namespace}.localhost` }).getAttribute("href");
    await expect.poll(() => visit(url ?? "")).toContain("Hello from the first version");
    await expect(page.getByRole("region", { name: "Module: greeter" })).toContainText(/Cold starts[1-9]/);
    await expectAccessible(page);
  });

  await test.step("edit the settings and secrets", async () => {
    await button("Edit settings").click();
    await page.getByRole("textbox", { name: "Environment" }).fill("HOSTNAME=the second version");
    await confirm(page, "Update");
    await expect(release(2)).toContainText("Serving");
    await button("Edit secrets").click();
    await page.getByRole("textbox", { name: "Name" }).fill("API_KEY");
    await page.getByRole("textbox", { name: "Value" }).fill("hidden");
    await confirm(page, "Update");
    await expect(release(3)).toContainText("Serving");
    await expect(page.getByRole("region", { name: "Settings" })).toContainText("API_KEY");
  });

  await test.step("upload code that fails", async () => {
    const chooser = page.waitForEvent("filechooser");
    await button("Upload new code").click();
    await (await chooser).setFiles(HELLO.replace(/hello\.wasm$/, "cli.wasm"));
    await page.getByRole("dialog").getByRole("combobox", { name: /^Type/ }).selectOption("Service");
    await confirm(page, "Deploy");
    await expect(page.getByText("Release 4 failed. Release 3 is still serving.")).toBeVisible();
    await expect(release(4)).toContainText("Failed");
    await expectResponse("the second version");
  });

  const { image } = await container();
  await test.step("break the application and check the diagnosis", async () => {
    const typo = `${image.split(/[@:]/)[0]}:typo`;
    await change({ image: typo });
    await expect(state).toHaveText("Degraded");
    await openOverview();
    await expect(problems).toContainText(`Image ${typo} was not found in the registry.`);
  });

  await test.step("fix the YAML", async () => {
    await problems.getByRole("link", { name: /Deployment greeter/ }).click();
    await expect(page.getByRole("textbox", { name: "YAML" })).toBeFocused();
    // The link selects the invalid value, so typing replaces it.
    await page.keyboard.insertText(image);
    await button("Review changes").click();
    await confirm(page, "Apply");
    await openApplication();
    await expectResponse("the second version");
    await expect(problems).toHaveCount(0);
  });

  await test.step("roll back", async () => {
    await button("Roll back").click();
    await page.getByLabel("To release").selectOption("1");
    await confirm(page, "Roll back");
    await expect.poll(async () => JSON.stringify(await container())).toContain("the first version");
    await expectResponse("the first version");
  });

  await test.step("exec", async () => {
    await page.getByRole("link", { name: "Terminal" }).click();
    // HTTP-only components do not support exec, so use a debug container.
    await button("Debug").click();
    await page.getByRole("dialog").locator("[type=submit]").click();
    await expect(page.locator(".xterm")).toContainText(/[#$] /);
    await page.locator(".xterm").click();
    await page.keyboard.type("echo $((6 * 7))th\n");
    await expect(page.locator(".xterm")).toContainText("42th");
  });

  await test.step("delete", async () => {
    await openApplication();
    await button("Delete").click();
    await expect(page.getByRole("checkbox", { name: "Also delete its volume" })).not.toBeChecked();
    // The page may poll while the application is being deleted.
    expectedErrors.push(/404.*apps\/greeter/);
    await confirm(page, "Delete");
    await expect(page.getByRole("heading", { level: 1 })).toHaveText("Applications");
    await expect(page.getByRole("link", { name: "greeter", exact: true })).toHaveCount(0);
    for (const list of [
      "/apis/apps.coracle.dev/v1alpha1/*/apps",
      "/apis/apps/v1/*/deployments",
      "/api/v1/*/services",
      "/apis/networking.k8s.io/v1/*/ingresses",
    ]) {
      const path = list.replace("*", `namespaces/${namespace}`);
      await expect.poll(async () => (await cluster.api("GET", path)).items).toEqual([]);
    }
  });

  /** Waits until the only remaining pod runs this version, then checks its response. */
  async function expectResponse(version: string) {
    const pods = () =>
      cluster.api("GET", `/api/v1/namespaces/${namespace}/pods?labelSelector=apps.coracle.dev/replica-of`);
    const versions = async () => JSON.stringify(await pods()).match(/the \w+ version/g);
    await expect.poll(versions).toEqual([version]);
    const [{ metadata }] = (await pods()).items;
    await expect(page.getByRole("link", { name: /^greeter-/ })).toHaveText([metadata.name]);
    await expect(state).toHaveText("Running");
    await button("GET").click();
    await expect(page.getByRole("status", { name: "Response" })).toContainText(`Hello from ${version}`);
  }
});
