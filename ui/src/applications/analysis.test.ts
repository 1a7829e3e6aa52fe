/** Tests for application grouping, status, addresses and node capacity. */
import { expect, test } from "vitest";
import type { Gateway, HttpRoute, Ingress, Node, Pod, Service, Workload } from "../diagnosis/objects";
import { NOW, object, podSpec } from "../diagnosis/testing";
import type { AppObject } from "../releases/types";
import { httpRouteTargets, ingressTargets } from "./addresses";
import { analyze, type Inventory } from "./analysis";
import { type Application, applicationState, IDLE_TIME_ANNOTATION, podNameMatcher, updatedPod } from "./application";
import { nodeCapacities } from "./capacity";

const template = { metadata: { labels: { app: "web" } }, spec: podSpec() };
const READY = { conditions: [{ type: "Ready", status: "True" }] };
const BROKEN = { containerStatuses: [{ name: "app", state: { waiting: { reason: "InvalidImageName" } } }] };
const ownedBy = (kind: string, name: string) => ({
  ownerReferences: [{ apiVersion: "v1", kind, name, controller: true }],
});
const replica = (status: object) =>
  object<Pod>(
    "web-b2c4d-x9z8w",
    { spec: podSpec(), status },
    { ...ownedBy("ReplicaSet", "web-b2c4d"), labels: { "pod-template-hash": "b2c4d" } },
  );
const deployment = (replicas: number, metadata: object = {}) =>
  object<Workload>("web", { spec: { replicas, template } }, metadata);
const service = object<Service>("web", { spec: { selector: { app: "web" }, ports: [{ port: 80 }] } });
const backend = { service: { name: "web", port: { number: 80 } } };
const ingress = (host: string, path = "/", spec: object = {}) =>
  object<Ingress>("web", {
    spec: { rules: [{ host, http: { paths: [{ path, backend }] } }], ...spec },
    status: { loadBalancer: { ingress: [{ ip: "10.0.0.1", ports: [{ port: 8080 }, { port: 443 }] }] } },
  });
const firstApplication = (inventory: Inventory) => runAnalysis(inventory).applications[0] as Application;

function runAnalysis(inventory: Inventory) {
  const steps = analyze(inventory, NOW);
  let step = steps.next();
  while (!step.done) step = steps.next();
  return step.value;
}

test("does not treat a pod with the same image but old settings as updated", () => {
  const current = replica(READY);
  const old = replica(READY);
  old.spec.containers = old.spec.containers.map((container) => ({ ...container, ports: [{ containerPort: 81 }] }));
  expect(updatedPod(firstApplication({ deployments: [deployment(1)], pods: [old] }))).toBeUndefined();
  expect(updatedPod(firstApplication({ deployments: [deployment(1)], pods: [old, current] }))).toBe(current);
});

test("groups pods by top-level owner", () => {
  const pod = (name: string, metadata: object) => object<Pod>(name, { spec: podSpec() }, metadata);
  const { applications } = runAnalysis({
    deployments: [deployment(1)],
    cronJobs: [object("nightly", { spec: { jobTemplate: { spec: { template } } } })],
    jobs: [object("nightly-1", { spec: { template } }, ownedBy("CronJob", "nightly"))],
    pods: [
      replica(READY),
      pod("a", ownedBy("Job", "nightly-1")),
      pod("b", ownedBy("Database", "db")),
      pod("c", ownedBy("Database", "db")),
      pod("bare", {}),
    ],
  });
  expect(
    applications.map(({ object, pods, origin }) => `${object.kind} ${object.name} ${pods.length} ${origin.path}`),
  ).toEqual([
    "Deployment web 1 spec.template.spec",
    "CronJob nightly 1 spec.jobTemplate.spec.template.spec",
    "Database db 2 spec",
    "Pod bare 1 spec",
  ]);
});

const scaleToZero = { annotations: { [IDLE_TIME_ANNOTATION]: "5m" } };
test.each([
  ["Running", deployment(1), [READY]],
  ["Starting", deployment(2), [READY, {}]],
  ["Rolling out", deployment(1, { generation: 2 }), [READY]],
  ["Degraded", deployment(1), [READY, BROKEN]],
  ["Failing", deployment(1), [BROKEN]],
  ["Stopped", deployment(0), []],
  ["Idle", deployment(0, scaleToZero), []],
  ["Activating", deployment(1, scaleToZero), [{}]],
])("%s", (label, workload, statuses) => {
  expect(applicationState(firstApplication({ deployments: [workload], pods: statuses.map(replica) })).label).toBe(
    label,
  );
});

test("an application scaled to zero keeps its Service and addresses", () => {
  const inventory = { deployments: [deployment(0)], pods: [], services: [service], ingresses: [ingress("a.test")] };
  expect(firstApplication(inventory).addresses.map(({ text }) => text)).toEqual(["a.test:8080", "web.shop.svc:80"]);
  expect(runAnalysis(inventory).problems).toEqual([]);
});

test("reports an unmatched Service selector only when pods are loaded", () => {
  expect(runAnalysis({ services: [service], deployments: [], pods: [] }).problems).toHaveLength(1);
  expect(runAnalysis({ services: [service], deployments: [] }).problems).toHaveLength(0);
});

test("reports an unreachable node once, with all affected applications", () => {
  const nodes = [object<Node>("a", { status: { conditions: [{ type: "Ready", status: "Unknown" }] } })];
  const pods = ["x", "y"].map((name) => object<Pod>(name, { spec: podSpec({}, { nodeName: "a" }) }));
  expect(runAnalysis({ nodes, pods }).problems).toMatchObject([
    { title: "Node not ready", applications: [{ name: "x" }, { name: "y" }] },
  ]);
});

test.each([
  [ingress("a.test", "/v1.2/shop"), "http://a.test:8080/v1.2/shop"],
  [ingress("a.test", "/api/.*"), "http://a.test:8080/api/"],
  [ingress("a.test", "/", { tls: [{ hosts: ["*.test"] }] }), "https://a.test/"],
  [ingress("*.test"), undefined],
  [ingress("evil@a.test"), undefined],
])("computes the Ingress URL %#", (route, url) => {
  expect(ingressTargets(route)[0]?.address?.url).toBe(url);
});

test("derives HTTPRoute addresses from listeners with matching hostnames", () => {
  const listeners = [
    { name: "a", protocol: "HTTPS", port: 8443, hostname: "*.test" },
    { name: "b", protocol: "HTTP", port: 80, hostname: "other.example" },
  ];
  const spec = {
    parentRefs: [{ name: "gateway", namespace: "edge" }],
    hostnames: ["a.test"],
    rules: [{ backendRefs: [{ name: "web" }] }],
  };
  const targets = httpRouteTargets(
    object<HttpRoute>("web", { spec }),
    new Map([["edge/gateway", object<Gateway>("gateway", { spec: { listeners } })]]),
  );
  expect(targets).toMatchObject([{ service: "shop/web", address: { url: "https://a.test:8443/" } }]);
});

test("matches deleted pods by name", () => {
  const names = ["web-b2c4d-bbbbb", "web-admin-b2c4d", "web-api-b2c4d-bbbbb", "web"];
  expect(names.filter(podNameMatcher(firstApplication({ deployments: [deployment(0)] })))).toEqual(["web-b2c4d-bbbbb"]);
});

test("used node capacity is the greater of requests and usage", () => {
  const node = object<Node>("a", { status: { ...READY, allocatable: { cpu: "2", memory: "1Gi", pods: "110" } } });
  const requests = (cpu: string) => ({ resources: { requests: { cpu, memory: "1Ki" } } });
  const spec = podSpec(requests("250m"), {
    nodeName: "a",
    initContainers: [{ ...requests("250m"), restartPolicy: "Always" }, requests("1")],
  });
  const pods = [{}, { phase: "Succeeded" }].map((status) => object<Pod>("p", { spec, status }));
  expect(nodeCapacities([node], pods, new Map([["a", { cpu: 0.1, memory: 5000 }]]))).toEqual([
    {
      name: "a",
      state: "Ready",
      allocatable: { cpu: 2, memory: 2 ** 30, pods: 110 },
      used: { cpu: 1.25, memory: 5000, pods: 1 },
    },
  ]);
});

const FAILED_RUN = { job: "web-b", result: "Failed" };
const ownedByApp = {
  ownerReferences: [{ apiVersion: "apps.coracle.dev/v1alpha1", kind: "App", name: "web", controller: true }],
};
const released = { metadata: { labels: { "apps.coracle.dev/release": "1" } }, spec: podSpec() };
const app = (status: object, spec: object = {}) => object<AppObject>("web", { spec, status });
const runner = (status: object, metadata: object = ownedByApp) =>
  object<Pod>("web-x9z8w", { spec: podSpec(), status }, { ...metadata, labels: { "apps.coracle.dev/runner": "a" } });
const unmet = (type: string, reason: string) => ({ conditions: [{ type, status: "False", reason, message: "why" }] });
const summary = (inventory: Inventory) => {
  const { applications, problems } = runAnalysis(inventory);
  const states = applications.map((one) => `${one.object.kind} ${applicationState(one).label} ${one.pods.length}`);
  return [...states, ...problems.map(({ title }) => title)];
};

test.each([
  ["listed", [app({ servingRelease: 1 })]],
  ["not listed", undefined],
])("groups the objects of an App that is %s, without its trial, scheduled requests and runners", (_, apps) => {
  const broken = (label: string) =>
    object<Pod>(label, { spec: podSpec(), status: BROKEN }, { labels: { [`apps.coracle.dev/${label}`]: "x" } });
  const inventory: Inventory = {
    apps,
    deployments: [object("web", { spec: { replicas: 1, template: released } }, ownedByApp)],
    pods: [replica(READY), broken("trial"), broken("schedule-of"), runner({ phase: "Running", ...READY })],
  };
  expect(summary(inventory)).toEqual(["App Running 1"]);
});

test.each([
  [["App Not serving yet 0"], app({ release: 1 })],
  [["App Failing 0", "Release 1 failed"], app({ release: 1, ...unmet("Released", "NotListening") })],
  [["App Failing 0", "Object rejected"], app({ servingRelease: 1, ...unmet("Ready", "Rejected") })],
  [["App Not serving yet 0", "Host a is in use"], app({ hosts: [{ name: "a", ...unmet("Routed", "HostConflict") }] })],
  [["App Stopping 0"], app(unmet("Available", "Stopping"), { suspend: true })],
  [["App Stopped 0"], app(unmet("Available", "Suspended"), { suspend: true })],
  [["App Idle 0"], app({ type: "Job", servingRelease: 1, ...unmet("Released", "InvalidSettings") })],
  [["App Scheduled 0"], app({ type: "Job", servingRelease: 1 }, { schedules: [{ cron: "@daily" }] })],
  [["App Running 0"], app({ type: "Job", servingRelease: 1, lastRun: { result: "Running" } })],
  [["App Failing 0", "Run web-b failed"], app({ type: "Job", servingRelease: 1, lastRun: FAILED_RUN })],
  [["App Idle 0"], app({ type: "Job", servingRelease: 1, lastRun: FAILED_RUN }, { sandbox: true })],
])("an App without a workload: %j", (expected, app) => {
  const services = [object<Service>("web", { spec: service.spec }, ownedByApp)];
  const inventory = { apps: [app], deployments: [], pods: [], services };
  expect(summary(inventory)).toEqual(expected);
  expect(firstApplication(inventory).services).toEqual(services);
});

test("does not count the runner pods of a job or a module as replicas, nor their exits as failures", () => {
  const exited = { phase: "Failed", containerStatuses: [{ name: "app", state: { terminated: { exitCode: 137 } } }] };
  const warm = runner({ phase: "Running", ...READY });
  const inventory: Inventory = {
    apps: [app({ type: "Job", servingRelease: 1 })],
    deployments: [],
    pods: [warm, runner(exited), runner({ phase: "Running", ...READY }, {})],
  };
  expect(summary(inventory)).toEqual(["App Idle 0"]);
  expect(firstApplication(inventory).runners).toEqual([warm]);
});

test("attributes a runner pod that cannot start to its App", () => {
  const pods = [runner({ phase: "Pending", ...BROKEN })];
  const { problems } = runAnalysis({ apps: [app({ type: "Job", servingRelease: 1 })], deployments: [], pods });
  expect(problems).toMatchObject([
    { title: "Invalid image name", object: { kind: "App", name: "web" }, field: "spec" },
  ]);
});

test("describes an App by its status if the user cannot list its workload", () => {
  const hosts = [
    { name: "a.test", urls: ["https://a.test:8443/", "http://a.test:8080/"], secretName: "a" },
    { name: "c.test", urls: ["https://c.test/", "http://c.test/"] },
    { name: "b.test", urls: ["javascript:alert(1)"] },
  ];
  const summary = (desiredReplicas: number, readyReplicas: number) => {
    const status = { type: "Service", servingRelease: 1, desiredReplicas, readyReplicas, hosts };
    const application = firstApplication({ apps: [object<AppObject>("web", { status })] });
    expect(application.addresses.map(({ url }) => url)).toEqual(["https://a.test:8443/", "http://c.test/"]);
    const { label, ready, desired } = applicationState(application);
    return `${label} ${ready}/${desired}`;
  };
  expect([summary(2, 2), summary(2, 1), summary(0, 0)]).toEqual(["Running 2/2", "Starting 1/2", "Idle 0/0"]);
});
