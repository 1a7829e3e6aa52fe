/** Tests for module deployment, workers, jobs, traffic metrics, scale to zero, access tokens and limited users. */
import { readFileSync } from "node:fs";
import { MISSING_IMPORT_MODULE } from "./faults";
import { confirm, expect, expectAccessible, test } from "./fixtures";
import { drop, HELLO, visit } from "./modules";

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
    Hosts: `${host}, b.${host}`,
    Environment: "A=b=c\nD=e&f",
    Port: "81",
    "Scale to zero after": "90m",
    Arguments: "-v\nx",
  };
  for (const [name, text] of Object.entries(typed)) await dialog.getByRole("textbox", { name, exact: true }).fill(text);
  await dialog.getByLabel("Certificate issuer").selectOption("Cluster");
  await dialog.getByRole("button", { name: "Deploy" }).click();
  await expect(page.getByRole("status", { name: "Response" })).toContainText("Hello from hello-");
  await expect(page.getByRole("link", { name: `b.${host}` })).toHaveAttribute("href", /^https:/);
  const retained = { env: { A: "b=c", D: "e&f" }, port: 81, issuer: "Cluster", args: ["-v", "x"] };
  expect(await options()).toMatchObject({ ...retained, hosts: [host, `b.${host}`], scaleToZero: "90m" });
  await expect(page.getByRole("table", { name: "Hosts" }).getByRole("row", { name: /^b\./ })).toContainText(
    /Ready.*Ready/,
  );

  const consent = (await drop(page, "hello.wasm")).getByText("Update the existing hello application");
  await expect(consent).toBeVisible();
  await expect(dialog.getByRole("button", { name: "Deploy" })).toBeDisabled();
  await consent.click();
  await dialog.getByText("Port, scaling").click();
  await dialog.getByRole("textbox", { name: /^Hosts/ }).fill(host);
  await dialog.getByRole("textbox", { name: "Replicas", exact: true }).fill("3");
  await dialog.getByRole("button", { name: "Deploy" }).click();
  await expect(dialog).toHaveCount(0);
  await expect(page.getByRole("region", { name: "Module: hello" })).toContainText("in 3 pods");
  expect(await options()).toMatchObject({ ...retained, hosts: [host] });
});

test("an access token for one application shows its earlier traffic and imports secrets, until it is revoked", async ({
  page,
  open,
  cluster,
  namespace,
  expectedErrors,
}) => {
  // The token cannot list anything, and is finally revoked.
  expectedErrors.push(/status of (403|401)/);
  const flags = `-n ${namespace} --host ${namespace}.localhost`.split(" ");
  const url = /http:\S+/.exec(await cluster.run("deploy", "coracle.local/samples/hello", ...flags))?.[0] ?? "";
  for (const path of ["", "trap?key=hidden"]) await visit(url + path);

  await open("/tokens");
  await page.getByRole("button", { name: "Create a token" }).click();
  await page.getByRole("textbox", { name: "Name" }).fill("ci");
  await page.getByRole("combobox", { name: /^Role/ }).selectOption("deploy");
  await page.getByRole("textbox", { name: "Application" }).fill("hello");
  await page.getByRole("dialog").getByRole("button", { name: "Create" }).click();
  const token = await page.getByRole("textbox", { name: "Token" }).inputValue();
  await expect(page.getByRole("textbox", { name: "Login command" })).toHaveValue(/^coracle login https:/);
  await expectAccessible(page);
  await confirm(page, "Done");
  await expect(page.getByRole("row", { name: /^ci/ })).toContainText(/deploy.*Application hello.*admin.*in 29d/);

  const signIn = async (bearer: string) => {
    await page.getByRole("button", { name: "Sign out" }).click();
    await page.getByLabel(/token/i).fill(bearer);
    await page.getByRole("button", { name: "Sign in", exact: true }).click();
    await page.getByRole("navigation").getByRole("link", { name: "Applications" }).click();
  };
  await signIn(token);
  await expect(page.getByRole("row", { name: /^hello/ })).toContainText(/Running.*1\/1.*localhost/);
  await expect(page.getByRole("navigation").getByRole("link")).toHaveCount(1);
  await page.getByRole("link", { name: "hello", exact: true }).click();
  await expect(page.getByRole("region", { name: "Failed requests" })).toContainText("1 of 2 (50%)");
  await expect(
    page.getByRole("table", { name: "Failed requests" }).getByText("GET /trap", { exact: true }),
  ).toBeVisible();
  await expect(page.getByRole("figure", { name: "Requests", exact: true })).toBeVisible();
  await expect(page.getByText("You do not have")).toHaveCount(0);

  await page.getByRole("button", { name: "Edit secrets" }).click();
  await page.getByRole("button", { name: "Import .env" }).click();
  const chooser = page.waitForEvent("filechooser");
  await page.getByRole("button", { name: "Choose a file" }).click();
  const buffer = Buffer.from('\uFEFF# Keys\r\nFIRST=My Shop\r\nexport SECOND="two words"\r\n', "utf16le");
  await (await chooser).setFiles({ name: ".env", mimeType: "", buffer });
  await confirm(page, "Update");
  await expect(page.getByRole("region", { name: "Settings" })).toContainText("FIRST, SECOND");

  await signIn(cluster.tokens.admin);
  await page.evaluate((selected) => sessionStorage.setItem("coracle.namespace", selected), namespace);
  await page.goto(`${cluster.origin}/ui/tokens`);
  await page.getByRole("button", { name: "Revoke ci" }).click();
  await confirm(page, "Revoke");
  await expect(page.getByText(`No access tokens in ${namespace}`)).toBeVisible();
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
  expect((await cluster.api("GET", `/apis/apps.coracle.dev/v1alpha1/namespaces/${namespace}/apps`)).items).toEqual([]);
});

test("shows a rejected setting at its field, then stops and starts a worker on each node", async ({
  page,
  open,
  namespace,
  expectedErrors,
}) => {
  expectedErrors.push(/400.*apps\/hello/);
  const button = (name: string) => page.getByRole("main").getByRole("button", { name, exact: true });
  const state = page.getByRole("status", { name: "Status" });
  await open("/");
  const dialog = await drop(page, "hello.wasm");
  await dialog.getByRole("combobox", { name: /^Type/ }).selectOption("Worker");
  await dialog.getByRole("textbox", { name: "Each node" }).fill("kubernetes.io/hostname=node-1");
  const hosts = dialog.getByRole("textbox", { name: /^Hosts/ });
  await hosts.fill(`${namespace}.localhost`);
  await dialog.getByRole("button", { name: "Deploy" }).click();
  await expect(hosts).toHaveAccessibleDescription(/a worker does not serve HTTP/);
  await hosts.clear();
  await confirm(page, "Deploy");

  await expect(state).toHaveText("Running");
  await expect(page.getByRole("region", { name: "Status" })).toContainText("1 updated, 0 pending, 0 offline, 0 failed");
  await expect(page.getByRole("region", { name: "Addresses" })).toHaveCount(0);
  await expect(button("Restart")).toBeVisible();
  await expect(button("Scale")).toHaveCount(0);
  await expectAccessible(page);

  // Stopping deletes the DaemonSet, possibly while the page polls its rollout.
  expectedErrors.push(/404.*daemonsets\/hello\/rollout/);
  for (const [verb, label] of [
    ["Stop", "Stopped"],
    ["Start", "Running"],
  ] as const) {
    await button(verb).click();
    await confirm(page, verb);
    await expect(state).toHaveText(label);
  }
});

test("runs and cancels a job, lists its runs with their output, and shows its App and Release as resources", async ({
  page,
  open,
  cluster,
  namespace,
}) => {
  await open("/");
  const dialog = await drop(page, "task.wasm", readFileSync(HELLO.replace(/hello\.wasm$/, "cli.wasm")));
  await dialog.getByRole("combobox", { name: /^Type/ }).selectOption("Job");
  await dialog.getByText("Port, scaling").click();
  await dialog.getByRole("textbox", { name: "Schedules" }).fill("0 0 29 2 *");
  const steps = ["echo:<b>out</b>", "err:oops", "write:/output/result.txt=42", "exit:3"];
  await dialog.getByRole("textbox", { name: "Arguments" }).fill(steps.join("\n"));
  await confirm(page, "Deploy");
  await expect(page.getByRole("status", { name: "Status" })).toHaveText("Scheduled");
  await expect(page.getByRole("table", { name: "Schedules" })).toContainText("Never");

  await page.getByRole("button", { name: "Run now" }).click();
  await confirm(page, "Run");
  const selected = page.getByRole("region", { name: /^Run task-/ });
  await expect(selected).toContainText(/Failed.*Exit code3/s);
  // Threat model: Runs
  await expect(selected.getByRole("region", { name: "Standard output" })).toContainText("<b>out</b>");
  await expect(selected.getByRole("region", { name: "Standard error" })).toContainText("oops");
  const downloading = page.waitForEvent("download");
  await selected.getByRole("button", { name: "Download result.txt" }).click();
  const download = await downloading;
  expect([download.suggestedFilename(), readFileSync(await download.path(), "utf8")]).toEqual(["result.txt", "42"]);
  const failed = new URL(page.url()).searchParams.get("run");
  await expect(page.getByRole("region", { name: "Needs attention" })).toContainText(`Run ${failed} failed`);
  await expectAccessible(page);

  const sleeping = (await cluster.run("run", "-n", namespace, "--app", "task", "--detach", "--", "sleep:60000")).trim();
  const runs = page.getByRole("table", { name: "Runs" });
  await runs.getByRole("link", { name: sleeping }).click();
  await selected.getByRole("button", { name: "Cancel run" }).click();
  await expect(selected).toContainText("Canceled");
  await expect(runs.getByRole("row", { name: `${failed}` })).toContainText(/Failed.*Exited.*3/);

  await page.getByRole("link", { name: "App task", exact: true }).click();
  await expect(page.getByRole("table", { name: "Conditions" })).toContainText("Released");
  await page.goto(`${cluster.origin}/ui/r/releases.apps.coracle.dev/${namespace}/task-1/yaml`);
  await expect(page.getByRole("textbox", { name: "YAML" })).toContainText("kind: Release");
});

test("offers no deployment in a cluster that omits the applications API", async ({ page, open }) => {
  await page.route("**/apis", async (route) => {
    const list = await (await route.fetch()).json();
    const items = list.items.filter(
      (group: { metadata: { name: string } }) => group.metadata.name !== "apps.coracle.dev",
    );
    await route.fulfill({ json: { ...list, items } });
  });
  await open("/");
  await expect(page.getByText("No applications in")).toBeVisible();
  await expect(page.getByRole("button", { name: "Deploy a module" })).toHaveCount(0);
  await expect(await drop(page, "hello.wasm")).toContainText("This cluster does not serve the applications API.");
});

test("shows scale-to-zero phases and traffic charts", async ({ page, open, cluster, namespace }) => {
  const flags = `-n ${namespace} --host ${namespace}.localhost --scale-to-zero 1s`.split(" ");
  const url = /http:\S+/.exec(await cluster.run("deploy", "coracle.local/samples/hello", ...flags))?.[0] ?? "";
  await open(`/applications/${namespace}/App/hello`);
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
