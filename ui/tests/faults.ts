/** Injects twelve faults into a namespace of a real cluster. */
import { once } from "node:events";
import { mkdtemp, rm, writeFile } from "node:fs/promises";
import { createServer } from "node:https";
import type { AddressInfo } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { json } from "node:stream/consumers";
import { expect } from "@playwright/test";
import { selfSigned } from "./certificate";
import type { Cluster } from "./cluster";

const SAMPLES = "coracle.local/samples";
const DAY_MS = 86_400_000;

/** A module whose `_start` does nothing, and which imports `env.missing`. */
export const MISSING_IMPORT_MODULE = Buffer.from(
  "\0asm\x01\0\0\0\x01\x04\x01\x60\0\0\x02\x0f\x01\x03env\x07missing\0\0\x03\x02\x01\0\x07\x0a\x01\x06_start\0\x01\x0a\x04\x01\x02\0\x0b",
  "latin1",
);

/** Builds a Deployment of the `hello` sample with container and pod spec overrides. */
function deployment(name: string, container: object = {}, pod: object = {}) {
  const labels = { app: name };
  const spec = { containers: [{ name: "app", image: `${SAMPLES}/hello`, ...container }], ...pod };
  return manifest("apps/v1", "Deployment", name, {
    spec: { selector: { matchLabels: labels }, template: { metadata: { labels }, spec } },
  });
}

/** Pushes a module that the applications API would reject. Returns its image. */
async function push(cluster: Cluster, name: string, module: Buffer): Promise<string> {
  const directory = await mkdtemp(join(tmpdir(), "coracle-module-"));
  await writeFile(join(directory, "module.wasm"), module);
  await cluster.run("image", "push", join(directory, "module.wasm"), name);
  await rm(directory, { recursive: true });
  return `coracle.local/${name}`;
}

/** Injects all faults. Returns a function that stops the webhook. */
export async function injectFaults(cluster: Cluster, namespace: string): Promise<() => Promise<void>> {
  const apply = (...objects: object[]) =>
    cluster.apply(objects.map((object) => JSON.stringify(object)).join("\n---\n"), namespace);
  const stopWebhook = await startWebhook(cluster, namespace);
  // Scope the quota to pods with a priority class so that it does not affect the other faults.
  const scopeSelector = { matchExpressions: [{ scopeName: "PriorityClass", operator: "Exists" }] };
  await apply(
    manifest("scheduling.k8s.io/v1", "PriorityClass", "counted", { value: 0 }),
    manifest("v1", "ResourceQuota", "small", { spec: { hard: { "requests.memory": "10Mi" }, scopeSelector } }),
  );
  const overQuota = deployment(
    "over-quota",
    { resources: { requests: { memory: "64Mi" } } },
    { priorityClassName: "counted" },
  );
  await waitUntilRejected(cluster, namespace, overQuota, "exceeded quota");
  const missingImport = await push(cluster, `${namespace}/missing-import:v1`, MISSING_IMPORT_MODULE);
  const expired = selfSigned(new Date("2020-01-01"), new Date("2021-02-03"));
  const backend = { service: { name: "shop", port: { number: 80 } } };
  await apply(
    deployment("typo", { image: `coracle.local/${namespace}/nothing:v1` }),
    deployment("missing-import", { image: missingImport }),
    deployment("crasher", { image: `${SAMPLES}/crash` }),
    deployment("out-of-memory", { image: `${SAMPLES}/memhog`, resources: { limits: { memory: "16Mi" } } }),
    deployment("unready", {
      ports: [{ containerPort: 8080 }],
      readinessProbe: { httpGet: { port: 9090 }, periodSeconds: 1 },
    }),
    deployment("unschedulable", { resources: { requests: { cpu: "5000" } } }),
    overQuota,
    manifest("v1", "Service", "bad-selector", { spec: { selector: { app: "shpo" }, ports: [{ port: 80 }] } }),
    deployment("missing-secret", {
      env: [{ name: "PASSWORD", valueFrom: { secretKeyRef: { name: "db", key: "password" } } }],
    }),
    manifest("v1", "PersistentVolumeClaim", "data", {
      spec: { storageClassName: "fast", accessModes: ["ReadWriteOnce"], resources: { requests: { storage: "1Mi" } } },
    }),
    deployment("unbound-claim", {}, { volumes: [{ name: "data", persistentVolumeClaim: { claimName: "data" } }] }),
    deployment("unowned"),
    deployment("shop"),
    manifest("v1", "Service", "shop", { spec: { selector: { app: "shop" }, ports: [{ port: 80, targetPort: 8080 }] } }),
    manifest("v1", "Secret", "shop-tls", {
      type: "kubernetes.io/tls",
      stringData: { "tls.crt": expired.cert, "tls.key": expired.key },
    }),
    manifest("networking.k8s.io/v1", "Ingress", "shop", {
      spec: {
        tls: [{ hosts: ["shop.localhost"], secretName: "shop-tls" }],
        rules: [{ host: "shop.localhost", http: { paths: [{ path: "/", pathType: "Prefix", backend }] } }],
      },
    }),
  );
  return stopWebhook;
}

function manifest<T extends object>(apiVersion: string, kind: string, name: string, fields: T) {
  return { apiVersion, kind, metadata: { name }, ...fields };
}

/** Waits until admission rejects the workload's pods. New admission rules take effect asynchronously. */
async function waitUntilRejected(
  cluster: Cluster,
  namespace: string,
  workload: ReturnType<typeof deployment>,
  message: string,
) {
  const { metadata, spec } = workload.spec.template;
  const pod = { metadata: { name: "trial", ...metadata }, spec };
  const trial = () => cluster.api("POST", `/api/v1/namespaces/${namespace}/pods?dryRun=All`, pod).catch(String);
  await expect.poll(trial).toEqual(expect.stringContaining(message));
}

/** Starts a webhook that denies pods of the `unowned` application, and waits until it takes effect. */
async function startWebhook(cluster: Cluster, namespace: string): Promise<() => Promise<void>> {
  const identity = selfSigned(new Date(Date.now() - DAY_MS), new Date(Date.now() + DAY_MS));
  const server = createServer(identity, async (request, response) => {
    const {
      apiVersion,
      kind,
      request: admissionRequest,
    } = (await json(request)) as { apiVersion: string; kind: string; request: { uid: string } };
    const verdict = {
      uid: admissionRequest.uid,
      allowed: false,
      status: { message: "every pod needs the label owner" },
    };
    response.setHeader("Content-Type", "application/json").end(JSON.stringify({ apiVersion, kind, response: verdict }));
  });
  await once(server.listen(0, "127.0.0.1").unref(), "listening");
  const path = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";
  const webhook = {
    name: "owners.example.com",
    admissionReviewVersions: ["v1"],
    sideEffects: "None",
    timeoutSeconds: 30,
    clientConfig: { url: `https://127.0.0.1:${(server.address() as AddressInfo).port}`, caBundle: btoa(identity.cert) },
    objectSelector: { matchLabels: { app: "unowned" } },
    rules: [{ apiGroups: [""], apiVersions: ["v1"], operations: ["CREATE"], resources: ["pods"] }],
  };
  await cluster.api("POST", path, { metadata: { name: namespace }, webhooks: [webhook] });
  await waitUntilRejected(cluster, namespace, deployment("unowned"), "denied the request");
  return async () => {
    await cluster.api("DELETE", `${path}/${namespace}`);
    server.close().closeAllConnections();
  };
}
