/** Tests for pod and workload diagnoses, using messages captured from a real cluster. */
import { describe, expect, test } from "vitest";
import type { Claim, Event, Node, Workload } from "./objects";
import { ago, context, formatFindings, object, origin, pod, podSpec, warning } from "./testing";
import { diagnosePods, diagnoseWorkload } from "./workloads";

const waiting = (reason: string, message = "") => ({ state: { waiting: { reason, message } } });
const terminated = (exitCode: number, fields: object = {}) => ({
  lastState: { terminated: { exitCode, finishedAt: ago(2), ...fields } },
});
const looping = (exitCode: number, fields: object = {}) => ({
  ...waiting("CrashLoopBackOff"),
  ...terminated(exitCode, fields),
});
const running = (seconds: number) => ({ state: { running: { startedAt: ago(seconds) } } });
const unhealthy = (message: string, count = 3) => [warning("web-1", "Unhealthy", message, { count })];
const fromKey = (source: string) => ({
  env: [{ name: "A" }, { name: "P", valueFrom: { [source]: { name: "db", key: "p" } } }],
});
const REFUSED =
  'Readiness probe failed: Get "http://10.128.0.12:9090/": dial tcp 10.128.0.12:9090: connect: connection refused';
const probed = { readinessProbe: { httpGet: { port: 9090 } } };

describe("containers", () => {
  test.each<[name: string, container: object, status: object, events: Event[], expected: RegExp]>([
    [
      "missing image",
      {},
      waiting("ErrImagePull", "shop/web:v1 not found at 127.0.0.1:6443"),
      [],
      /^Image not found .*shop\/web:v1.*\| containers\[0\].image$/,
    ],
    [
      "missing image reported by an event",
      {},
      waiting("ImagePullBackOff", "Back-off pulling"),
      [warning("web-1", "Failed", "Failed to pull image: not found")],
      /^Image not found/,
    ],
    [
      "unreachable registry",
      {},
      waiting("ErrImagePull", "RegistryUnavailable: failed to reach r.example: failed to lookup"),
      [],
      /cannot reach r.example to/,
    ],
    [
      "private image",
      {},
      waiting("ErrImagePull", "401 Unauthorized"),
      [],
      /^Registry access denied .*\| imagePullSecrets$/,
    ],
    ["invalid image name", {}, waiting("InvalidImageName"), [], /^Invalid image name/],
    ["pull policy Never", {}, waiting("ErrImageNeverPull"), [], /imagePullPolicy$/],
    [
      "import",
      {},
      waiting("CreateContainerError", "failed to link module: unsupported import env#f: link it"),
      [],
      /^Missing import .* env#f, .*image$/,
    ],
    ["privileged", {}, waiting("CreateContainerError", "privileged mode is not available"), [], /securityContext$/],
    [
      "missing Secret",
      fromKey("secretKeyRef"),
      waiting("CreateContainerConfigError", 'secret "db" not found'),
      [],
      /^Missing Secret \| Environment variable P .* db.*env\[1\].valueFrom.secretKeyRef.name$/,
    ],
    [
      "missing key",
      fromKey("configMapKeyRef"),
      waiting("CreateContainerConfigError", "couldn't find key p in ConfigMap shop/db"),
      [],
      /^Missing ConfigMap key.*env\[1\].valueFrom.configMapKeyRef.key$/,
    ],
    [
      "missing ConfigMap",
      { envFrom: [{ configMapRef: { name: "no" } }] },
      waiting("CreateContainerConfigError", 'configmap "no" not found'),
      [],
      /envFrom\[0\].configMapRef.name$/,
    ],
    [
      "trap",
      {},
      looping(139, { message: "wasm trap: call stack exhausted\nbacktrace" }),
      [],
      /^Crash loop .* trap: call stack exhausted\. \|.*image$/,
    ],
    ["exit code", { args: ["x"] }, looping(3), [], /exited with code 3.*args$/],
    ["exits successfully", { command: ["true"] }, looping(0), [], /exits with code 0.*command$/],
    ["between two crashes", {}, { ...running(1), ...terminated(3) }, [], /^Crash loop/],
    ["crashed long ago", {}, { ...running(900), ...terminated(3, { finishedAt: ago(901) }), ready: true }, [], /^$/],
    [
      "memory",
      { resources: { limits: { memory: "16Mi" } } },
      looping(137, { reason: "OOMKilled" }),
      [],
      /^Out of memory .*16Mi.*resources.limits.memory$/,
    ],
    [
      "liveness",
      { livenessProbe: { httpGet: { path: "/x" } } },
      looping(143),
      unhealthy("Liveness probe failed: HTTP probe failed with statuscode: 500"),
      /GET \/x returned status 500.*livenessProbe.httpGet.path$/,
    ],
    ["crash unrelated to the probe", {}, looping(1), unhealthy("Liveness probe failed: refused"), /^Crash loop/],
    [
      "readiness",
      probed,
      running(4),
      unhealthy(REFUSED),
      /connection to port 9090 was refused.*readinessProbe.httpGet.port$/,
    ],
    ["readiness without events", probed, running(60), [], /^Failing readiness probe/],
    ["ignores an initial probe failure", probed, running(1), unhealthy(REFUSED, 1), /^$/],
    ["ignores a pending startup probe", { ...probed, startupProbe: {} }, running(60), [], /^$/],
    ["ready again", probed, { ...running(60), ready: true }, unhealthy(REFUSED), /^$/],
    [
      "failing requests",
      {},
      { ...running(60), ready: true },
      [warning("web-1", "RequestsFailed", "It fails")],
      /^Requests failing/,
    ],
    ["compiling", {}, waiting("Compiling"), [], /^$/],
  ])("%s", (_, container, status, events, expected) => {
    const spec = podSpec(container);
    const pods = [pod(spec, { containerStatuses: [{ name: "app", ...status }] })];
    expect(formatFindings(diagnosePods([...pods, ...pods], origin(spec), context(events)))).toMatch(expected);
  });

  test("reports a failed init container and ignores a completed one", () => {
    const spec = podSpec({}, { initContainers: [{ name: "done" }, { name: "prepare" }] });
    const initContainerStatuses = [
      { name: "done", state: { terminated: { exitCode: 0 } } },
      { name: "prepare", ...looping(1) },
    ];
    const findings = diagnosePods([pod(spec, { initContainerStatuses })], origin(spec), context());
    expect(findings).toMatchObject([
      { field: "spec.template.spec.initContainers[1].image", log: { container: "prepare", previous: true } },
    ]);
  });
});

describe("volumes", () => {
  test.each<[volume: object, details: string, expected: RegExp]>([
    [{ secret: {} }, 'secret "db" not found', /^Missing Secret .*volumes\[0\].secret.secretName$/],
    [{ configMap: {} }, 'configmap "cm" references non-existent config key: z', /key z.*volumes\[0\].configMap.items$/],
    [{ hostPath: {} }, "hostPath is not allowed on this node", /not allowed.*volumes\[0\].hostPath$/],
  ])("%j", (volume, details, expected) => {
    const spec = podSpec({}, { volumes: [{ name: "v", ...volume }] });
    const events = context([warning("web-1", "FailedMount", `MountVolume.SetUp failed for volume "v" : ${details}`)]);
    const diagnose = (status: object) =>
      formatFindings(
        diagnosePods([pod(spec, { containerStatuses: [{ name: "app", ...status }] })], origin(spec), events),
      );
    expect(diagnose(waiting("ContainerCreating"))).toMatch(expected);
    expect(diagnose(running(1))).toBe("");
  });
});

describe("scheduling", () => {
  const node = object<Node>("a", {
    spec: { taints: [{ key: "gpu", effect: "NoSchedule" }] },
    status: { allocatable: { cpu: "2" } },
  });
  const claimed = (claimName: string) =>
    podSpec({}, { volumes: [{ name: "v", persistentVolumeClaim: { claimName } }] });
  const claim = (name: string, spec: object): [string, Claim] => [`shop/${name}`, object(name, { spec })];
  const clusterContext = context(
    [warning("fast", "ProvisioningFailed", 'storageclass.storage.k8s.io "ssd" not found')],
    {
      nodes: new Map([["a", node]]),
      claims: new Map([
        claim("fast", { storageClassName: "ssd" }),
        claim("shared", { accessModes: ["ReadWriteMany"] }),
      ]),
    },
  );
  test.each([
    [
      "1 Insufficient cpu. no new claims",
      podSpec({ resources: { requests: { cpu: "500" } } }),
      /500 CPU, but the largest node has 2 CPU.*requests.cpu$/,
    ],
    [
      "1 Insufficient cpu.",
      podSpec({ resources: { limits: { cpu: "1" } } }),
      /more than any node has available.*limits.cpu$/,
    ],
    [
      "1 node(s) didn't match Pod's node affinity/selector.",
      podSpec({}, { nodeSelector: { disk: "ssd" } }),
      /disk=ssd.*nodeSelector$/,
    ],
    ["1 node(s) had untolerated taint(s). preemption: 1 Insufficient cpu.", podSpec(), /\(gpu\).*tolerations$/],
    [
      "1 node(s) didn't match pod anti-affinity rules, 1 node(s) had untolerated taint(s).",
      podSpec(),
      /podAntiAffinity$/,
    ],
    ["1 node(s) were unschedulable.", podSpec(), /cordoned/],
    [
      'persistentvolumeclaim "x" not found.',
      claimed("x"),
      /^Missing PersistentVolumeClaim.*volumes\[0\].persistentVolumeClaim.claimName$/,
    ],
    ["pod has unbound immediate PersistentVolumeClaims.", claimed("fast"), /class ssd.*spec.storageClassName$/],
    [
      "1 node(s) didn't find available persistent volumes to bind.",
      claimed("shared"),
      /ReadWriteMany.*spec.accessModes$/,
    ],
    ["1 node(s) did not have enough free storage.", claimed("shared"), /spec.resources.requests.storage$/],
    ["1 Too many pods.", claimed("shared"), /^Pod unschedulable \| The nodes have reached their pod limit/],
  ])("%s", (details, spec, expected) => {
    const conditions = [{ type: "PodScheduled", status: "False", message: `0/1 nodes are available: ${details}` }];
    expect(formatFindings(diagnosePods([pod(spec, { conditions })], origin(spec), clusterContext))).toMatch(expected);
  });

  test("attributes an unready pod to its unreachable node", () => {
    const unreachable = object<Node>("a", { status: { conditions: [{ type: "Ready", status: "Unknown" }] } });
    const spec = podSpec({}, { nodeName: "a" });
    expect(
      formatFindings(
        diagnosePods([pod(spec, {})], origin(spec), context([], { nodes: new Map([["a", unreachable]]) })),
      ),
    ).toMatch(/a has stopped reporting/);
  });
});

describe("workloads", () => {
  const spec = podSpec({ resources: { requests: { memory: "64Mi" } } });
  const withCondition = (type: string, status: string, fields: object) =>
    object<Workload>("web", { spec: {}, status: { conditions: [{ type, status, ...fields }] } });
  const QUOTA =
    "exceeded quota: small, requested: requests.memory=64Mi, used: requests.memory=0, limited: requests.memory=10Mi";
  test.each([
    [QUOTA, /^Quota exceeded .*64Mi.*small allows 10Mi.*containers\[0\].resources.requests.memory$/],
    ["exceeded quota: small, requested: pods=1, used: pods=2, limited: pods=2", /spec.hard.pods$/],
    ["failed quota: small: must specify limits.memory for: app", /containers\[0\].resources.limits.memory$/],
    ["minimum memory usage per Container is 1Gi, but request is 64Mi", /^LimitRange violation.*requests.memory$/],
    ['error looking up service account shop/x: serviceaccount "x" not found', /serviceAccountName$/],
    [
      'violates PodSecurity "restricted:latest": runAsNonRoot != true (container "app" must set it)',
      /restricted.*containers\[0\].securityContext$/,
    ],
    [
      'admission webhook "g.example" denied the request: no label owner',
      /^Webhook denied the request .*g.example.*no label owner.*spec.template.metadata.labels$/,
    ],
    [`admission webhook "g.example" denied the request: ${QUOTA}`, /^Webhook denied the request/],
    [
      "ValidatingAdmissionPolicy 'p' with binding 'b' denied request: unknown image",
      /^Policy denied the request .* p denied.*containers\[0\].image$/,
    ],
    [
      'failed calling webhook "g.example": failed to call webhook: Post "https://g": service "g" not found',
      /webhook g.example: service "g" not found/,
    ],
    ["something new", /^Pod creation failed \| Something new\./],
  ])("%s", (details, expected) => {
    const workload = withCondition("ReplicaFailure", "True", { message: `pods "web-1" is forbidden: ${details}` });
    expect(formatFindings(diagnoseWorkload(workload, [], 1, origin(spec), context()))).toMatch(expected);
  });

  test("reports a StatefulSet's FailedCreate event only while pods are missing", () => {
    const diagnose = (desired: number) =>
      formatFindings(
        diagnoseWorkload(
          object("web", { spec: {} }),
          [],
          desired,
          origin(spec, "StatefulSet"),
          context([warning("web", "FailedCreate", QUOTA)]),
        ),
      );
    expect(diagnose(1)).toMatch(/^Quota exceeded/);
    expect(diagnose(0)).toBe("");
  });

  test("reports failed pods for incomplete Jobs but not for Deployments", () => {
    const once = podSpec({}, { restartPolicy: "Never" });
    const pods = [
      pod(once, { phase: "Failed", containerStatuses: [{ name: "app", state: { terminated: { exitCode: 2 } } }] }),
    ];
    const diagnose = (kind: string, type: string) =>
      formatFindings(diagnoseWorkload(withCondition(type, "True", {}), pods, 0, origin(once, kind), context()));
    expect(diagnose("Job", "Failed")).toMatch(/^Container failed .* code 2/);
    expect(diagnose("Job", "Complete")).toBe("");
    expect(diagnose("Deployment", "Available")).toBe("");
  });

  test.each([
    ["Job", withCondition("Failed", "True", { reason: "DeadlineExceeded" }), /spec.activeDeadlineSeconds$/],
    ["Deployment", withCondition("Progressing", "False", {}), /^Rollout stalled/],
  ])("falls back to the %s condition", (kind, workload, expected) => {
    expect(formatFindings(diagnoseWorkload(workload, [], 0, origin(spec, kind), context()))).toMatch(expected);
  });
});
