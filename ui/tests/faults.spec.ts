/** Checks that the overview shows the cause and the field to fix for twelve common faults. */
import { injectFaults } from "./faults";
import { expect, expectAccessible, test } from "./fixtures";

const CONTAINER = "spec.template.spec.containers[0]";

const FAULTS: [affected: string, title: string, cause: RegExp, object: string, field: string][] = [
  [
    "typo",
    "Image not found",
    /Image coracle.local\/\S+\/nothing:v1 was not found/,
    "Deployment typo",
    `${CONTAINER}.image`,
  ],
  [
    "missing-import",
    "Missing import",
    /imports env#missing, which the runtime does not provide/,
    "Deployment missing-import",
    `${CONTAINER}.image`,
  ],
  [
    "crasher",
    "Crash loop",
    /crashed with a WebAssembly trap: wasm unreachable/,
    "Deployment crasher",
    `${CONTAINER}.image`,
  ],
  [
    "out-of-memory",
    "Out of memory",
    /more than its limit of 16Mi/,
    "Deployment out-of-memory",
    `${CONTAINER}.resources.limits.memory`,
  ],
  [
    "unready",
    "Failing readiness probe",
    /connection to port 9090 was refused.*declares 8080/,
    "Deployment unready",
    `${CONTAINER}.readinessProbe.httpGet.port`,
  ],
  [
    "unschedulable",
    "Pod unschedulable",
    /requests 5000 CPU, but the largest node has/,
    "Deployment unschedulable",
    `${CONTAINER}.resources.requests.cpu`,
  ],
  [
    "over-quota",
    "Quota exceeded",
    /needs 64Mi of requests.memory, but quota small allows 10Mi/,
    "Deployment over-quota",
    `${CONTAINER}.resources.requests.memory`,
  ],
  [
    "bad-selector",
    "Service matches no pods",
    /labels app=shpo.*Did you mean app=shop\?/,
    "Service bad-selector",
    "spec.selector",
  ],
  [
    "missing-secret",
    "Missing Secret",
    /PASSWORD references Secret db, which does not exist/,
    "Deployment missing-secret",
    `${CONTAINER}.env[0].valueFrom.secretKeyRef.name`,
  ],
  [
    "unbound-claim",
    "Unbound PersistentVolumeClaim",
    /storage class fast, which does not exist/,
    "PersistentVolumeClaim data",
    "spec.storageClassName",
  ],
  [
    "unowned",
    "Webhook denied the request",
    /owners.example.com denied pod creation: every pod needs the label owner/,
    "Deployment unowned",
    "spec.template.metadata.labels",
  ],
  [
    "shop",
    "Certificate has expired",
    /Secret shop-tls expired on 2021-02-03/,
    "Ingress shop",
    "spec.tls[0].secretName",
  ],
];

test("diagnoses twelve common faults", async ({ page, open, cluster, namespace }) => {
  const stopWebhook = await injectFaults(cluster, namespace);
  await open("/");
  const problems = page.getByRole("region", { name: "Needs attention" }).getByRole("listitem");
  for (const [affected, title, cause, object, field] of FAULTS) {
    await test.step(title, async () => {
      const problem = problems.filter({ has: page.getByRole("heading", { name: title }) });
      await expect(problem).toContainText(cause);
      await expect(problem.getByRole("link").first()).toHaveText(affected);
      await expect(problem.getByRole("link").last()).toHaveText(object + field);
    });
  }
  await expect(problems).toHaveCount(FAULTS.length);
  await expectAccessible(page);

  // Fixing the cause clears the problem even though its events remain.
  await cluster.api("POST", `/api/v1/namespaces/${namespace}/secrets`, {
    metadata: { name: "db" },
    stringData: { password: "x" },
  });
  await expect(problems.filter({ hasText: "Missing Secret" })).toHaveCount(0);
  await stopWebhook();
});
