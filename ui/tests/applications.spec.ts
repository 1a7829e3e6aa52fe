/** Tests for module deployment, traffic metrics, scale to zero and namespace-scoped users. */
import { MISSING_IMPORT_MODULE } from "./faults";
import { expect, expectAccessible, test } from "./fixtures";
import { drop, visit } from "./modules";

test("a namespace-scoped user deploys by drag and drop, and new code retains the settings", async ({
  page,
  open,
  cluster,
  namespace,
}) => {
  const rbac = "apiVersion: rbac.authorization.k8s.io/v1";
  const binding = (kind: string, name: string) =>
    `{${rbac}, kind: RoleBinding, metadata: {name: ${name}}, roleRef: {kind: ${kind}, name: ${name}}, subjects: [{kind: User, name: alice}]}`;
  const rules = "[{apiGroups: [registry.coracle.dev], resources: [repositories], verbs: [get, update]}]";
  const role = `{${rbac}, kind: Role, metadata: {name: images}, rules: ${rules}}`;
  await cluster.apply([role, binding("Role", "images"), binding("ClusterRole", "edit")].join("\n---\n"), namespace);
  await open("/", { token: cluster.tokens.alice });
  await expect(page.getByText(`No applications in ${namespace}`)).toBeVisible();

  const options = async () => (await cluster.api("GET", `/coracle/v1/namespaces/${namespace}/apps/hello`)).options;
  const dialog = await drop(page, "hello.wasm");
  const host = `${namespace}.localhost`;
  await dialog.getByText("Port, scaling").click();
  const typed = {
    Host: `${host}, b.${host}`,
    Environment: "A=b=c\nD=e&f",
    Port: "81",
    "Scale to zero after": "90m",
    Arguments: "-v\nx",
  };
  for (const [name, text] of Object.entries(typed)) await dialog.getByRole("textbox", { name, exact: true }).fill(text);
  await dialog.getByLabel("Certificate issuer").selectOption("cluster");
  await dialog.getByRole("button", { name: "Deploy" }).click();
  await expect(page.getByRole("status", { name: "Response" })).toContainText("Hello from hello-");
  await expect(page.getByRole("link", { name: `b.${host}` })).toHaveAttribute("href", /^https:/);
  const retained = { env: ["A=b=c", "D=e&f"], port: 81, issuer: "cluster", arg: ["-v", "x"] };
  expect(await options()).toMatchObject({ ...retained, host: [host, `b.${host}`], scaleToZero: "1h30m" });

  await expect(await drop(page, "hello.wasm")).toContainText("This updates the existing hello application");
  await dialog.getByText("Port, scaling").click();
  await dialog.getByRole("textbox", { name: "Host" }).fill(host);
  await dialog.getByRole("textbox", { name: "Replicas" }).fill("3");
  await dialog.getByRole("button", { name: "Deploy" }).click();
  await expect(dialog).toHaveCount(0);
  await expect(page.getByRole("region", { name: "Module: hello" })).toContainText("in 3 pods");
  expect(await options()).toMatchObject({ ...retained, host: [host] });
});

test("reports deployment errors before creating any objects", async ({
  page,
  open,
  cluster,
  namespace,
  expectedErrors,
}) => {
  expectedErrors.push(/(409|422).*apps\/missing-import/);
  await cluster.api("POST", `/api/v1/namespaces/${namespace}/services`, {
    metadata: { name: "missing-import" },
    spec: { ports: [{ port: 80 }] },
  });
  await open("/");
  await expect(await drop(page, "notes.wasm", Buffer.from("text"))).toContainText(
    "notes.wasm is not a WebAssembly module.",
  );
  await page.getByRole("button", { name: "Close" }).click();
  const dialog = await drop(page, "missing-import.wasm", MISSING_IMPORT_MODULE);
  await expect(dialog).toContainText(/cannot start.*env#missing/);
  await dialog.getByRole("button", { name: "Deploy" }).click();
  await expect(dialog.getByRole("alert")).toContainText("unsupported import env#missing");
  await page.reload();
  // This module is valid, but its name is taken.
  await drop(page, "missing-import.wasm");
  await dialog.getByRole("button", { name: "Deploy" }).click();
  await expect(dialog.getByRole("alert")).toContainText("Service missing-import already exists");
  expect((await cluster.api("GET", `/apis/apps/v1/namespaces/${namespace}/deployments`)).items).toEqual([]);
});

test("shows scale-to-zero phases and traffic charts", async ({ page, open, cluster, namespace }) => {
  const flags = `-n ${namespace} --host ${namespace}.localhost --scale-to-zero 1s`.split(" ");
  const url = /http:\S+/.exec(await cluster.run("run", "coracle.local/samples/hello", ...flags))?.[0] ?? "";
  await open(`/applications/${namespace}/Deployment/hello`);
  const phase = page.getByRole("region", { name: "Scale to zero" }).locator("[aria-current]");
  await expect(phase).toContainText("Idle");

  let isBusy = true;
  const load = (async () => {
    while (isBusy) for (const path of ["", "trap"]) await visit(url + path).then(() => page.waitForTimeout(50));
  })();
  try {
    await expect(phase).toContainText("Serving");
    await expect(page.getByRole("list", { name: "Recent scaling events" })).toContainText("Activated");
    const headline = (name: string) => page.getByRole("figure", { name, exact: true }).locator("strong");
    for (const name of ["Requests", "Errors (5xx)", "Latency", "Running pods"])
      await expect(headline(name)).toHaveText(/[1-9]/);
    await page.getByRole("slider", { name: "Requests over time" }).press("Home");
    await expect(page.getByRole("figure", { name: "Requests", exact: true })).not.toContainText("now");
    await page.getByRole("main").getByRole("link", { name: "Applications" }).click();
    await expect(page.getByRole("row", { name: /^hello/ })).toContainText(/[1-9].*\/s.*[1-9].*%.* m?s/);
    await expect(page.getByRole("region", { name: "Node capacity" })).toContainText(/Memory.* of .*iB/);
    for (const [route, title] of [
      [`ingresses.networking.k8s.io/${namespace}/hello`, "Requests"],
      [`namespaces/-/${namespace}`, "CPU"],
      ["nodes/-/node-1", "Memory"],
    ] as const) {
      await page.goto(`${cluster.origin}/ui/r/${route}`);
      await expect(headline(title)).toHaveText(/[1-9]/);
    }
    await page.getByRole("navigation").getByRole("link", { name: "Applications" }).click();
  } finally {
    isBusy = false;
    await load;
  }
  await expect(page.getByRole("row", { name: /^hello/ })).toContainText("Idle");
  await expectAccessible(page);
});
