/** For each of twelve faults the first view names the cause and the field to change. */
import { putFaults } from "./faults";
import { expect, expectAccessible, test } from "./fixtures";

const CONTAINER = "spec.template.spec.containers[0]";

const FAULTS: [sufferer: string, title: string, cause: RegExp, object: string, field: string][] = [
  [
    "typo",
    "Image not found",
    /registry has no image coracle.local\/\S+\/nothing:v1/,
    "Deployment typo",
    `${CONTAINER}.image`,
  ],
  [
    "needy",
    "Missing import",
    /imports env#missing, which the runtime does not offer/,
    "Deployment needy",
    `${CONTAINER}.image`,
  ],
  ["crasher", "Crash loop", /ended in a trap: wasm unreachable/, "Deployment crasher", `${CONTAINER}.image`],
  [
    "glutton",
    "Out of memory",
    /more than its limit of 16Mi/,
    "Deployment glutton",
    `${CONTAINER}.resources.limits.memory`,
  ],
  [
    "unready",
    "Failing readiness probe",
    /Nothing listens at port 9090.*declares 8080/,
    "Deployment unready",
    `${CONTAINER}.readinessProbe.httpGet.port`,
  ],
  [
    "giant",
    "No node fits",
    /requests 5000 CPU, and the largest node has/,
    "Deployment giant",
    `${CONTAINER}.resources.requests.cpu`,
  ],
  [
    "greedy",
    "Quota exceeded",
    /needs 64Mi of requests.memory; the quota small allows 10Mi/,
    "Deployment greedy",
    `${CONTAINER}.resources.requests.memory`,
  ],
  ["lonely", "Service selects nothing", /labels app=shpo.*Did you mean app=shop\?/, "Service lonely", "spec.selector"],
  [
    "secretive",
    "Missing Secret",
    /PASSWORD comes from the Secret db, which does not exist/,
    "Deployment secretive",
    `${CONTAINER}.env[0].valueFrom.secretKeyRef.name`,
  ],
  [
    "keeper",
    "Claim cannot be bound",
    /storage class fast, which does not exist/,
    "PersistentVolumeClaim data",
    "spec.storageClassName",
  ],
  [
    "unowned",
    "Webhook refuses",
    /owners.example.com refuses the pods: every pod needs the label owner/,
    "Deployment unowned",
    "spec.template.metadata.labels",
  ],
  ["shop", "Certificate has expired", /Secret shop-tls ended on 2021-02-03/, "Ingress shop", "spec.tls[0].secretName"],
];

test("twelve faults", async ({ page, open, cluster, namespace }) => {
  const stopWebhook = await putFaults(cluster, namespace);
  await open("/");
  const problems = page.getByRole("region", { name: "Needs attention" }).getByRole("listitem");
  for (const [sufferer, title, cause, object, field] of FAULTS) {
    await test.step(title, async () => {
      const problem = problems.filter({ has: page.getByRole("heading", { name: title }) });
      await expect(problem).toContainText(cause);
      await expect(problem.getByRole("link").first()).toHaveText(sufferer);
      await expect(problem.getByRole("link").last()).toHaveText(object + field);
    });
  }
  await expect(problems).toHaveCount(FAULTS.length);
  await expectAccessible(page);

  // Its events stay, and the fault goes all the same.
  await cluster.api("POST", `/api/v1/namespaces/${namespace}/secrets`, {
    metadata: { name: "db" },
    stringData: { password: "x" },
  });
  await expect(problems.filter({ hasText: "Missing Secret" })).toHaveCount(0);
  await stopWebhook();
});
