/** Diagnoses routing problems in Services, Ingresses, HTTPRoutes and their certificates. */
import { type Context, type Finding, referenceTo, toSentence } from "./finding";
import {
  type Event,
  findCondition,
  formatLabels,
  type Gateway,
  type HttpRoute,
  type Ingress,
  type IngressBackend,
  type PodTemplate,
  type Service,
  type StringMap,
} from "./objects";

/** How long before expiry to warn about a certificate. Capped at a quarter of its lifetime. */
const EXPIRY_WARNING_MS = 14 * 24 * 3600_000;

type FindingText = Omit<Finding, "object" | "field">;

/**
 * Diagnoses a Service. `selected` contains the matching pods and templates, so it covers workloads scaled to zero.
 * `others` returns the labels of the other workloads in the namespace.
 */
export function diagnoseService(
  service: Service,
  selected: readonly PodTemplate[],
  others: () => StringMap[],
): Finding[] {
  const { selector = {}, type, ports = [] } = service.spec;
  if (type === "ExternalName" || Object.keys(selector).length === 0) return [];
  const object = referenceTo("v1", "Service", service);
  if (selected.length === 0) {
    const nearest = nearestLabels(selector, others());
    const cause = `No pod or workload in this namespace has the labels ${formatLabels(selector)}.`;
    const advice = nearest
      ? `Did you mean ${nearest}?`
      : "Update the selector to match the labels of the backend pods.";
    return [{ severity: "error", title: "Service matches no pods", cause, advice, object, field: "spec.selector" }];
  }
  const declared = selected
    .flatMap(({ spec }) => [...spec.containers, ...(spec.initContainers ?? [])])
    .flatMap((it) => it.ports ?? []);
  return ports.flatMap(({ port, targetPort = port }, index): Finding[] => {
    const isNamed = typeof targetPort === "string";
    // Containers can listen on undeclared ports, but named ports must be declared.
    if (
      declared.some((it) => targetPort === (isNamed ? it.name : it.containerPort)) ||
      (!isNamed && declared.length === 0)
    )
      return [];
    const offered = [...new Set(declared.map((it) => (isNamed && it.name) || it.containerPort))].join(", ");
    const cause = `The Service targets port ${targetPort}, which its pods do not declare.`;
    const advice = offered ? `Declared ports: ${offered}.` : "Use a port number instead of a name.";
    const field = `spec.ports[${index}].targetPort`;
    return [{ severity: isNamed ? "error" : "warning", title: "Wrong target port", cause, advice, object, field }];
  });
}

/** Returns every Ingress backend with its host, URL path and field path. */
export function ingressBackends({
  spec,
}: Ingress): { host?: string; path: string; backend: IngressBackend; field: string }[] {
  const ruleBackends = (spec.rules ?? []).flatMap(({ host, http }, rule) =>
    (http?.paths ?? []).map(({ path = "/", backend }, index) => ({
      host,
      path,
      backend,
      field: `spec.rules[${rule}].http.paths[${index}].backend`,
    })),
  );
  return spec.defaultBackend
    ? [...ruleBackends, { path: "/", backend: spec.defaultBackend, field: "spec.defaultBackend" }]
    : ruleBackends;
}

/** Diagnoses an Ingress. */
export function diagnoseIngress(ingress: Ingress, context: Context): Finding[] {
  const { namespace } = ingress.metadata;
  const object = referenceTo("networking.k8s.io/v1", "Ingress", ingress);
  const events = context.events(ingress);
  const findings: Finding[] = [];
  const add = (text: FindingText | undefined, field: string) => {
    if (text && !findings.some((it) => it.cause === text.cause)) findings.push({ ...text, object, field });
  };
  const unserved = ingress.status?.loadBalancer?.ingress?.length
    ? undefined
    : events.find((it) => it.reason === "ClassNotFound");
  if (unserved) {
    const cause = `No gateway serves the Ingress class ${ingress.spec.ingressClassName ?? "specified by this Ingress"}.`;
    const advice = "Set ingressClassName to coracle or omit the field.";
    add(
      { severity: "error", title: "Unknown Ingress class", cause, advice, evidence: unserved.message },
      "spec.ingressClassName",
    );
  }
  for (const { host, path, backend, field } of ingressBackends(ingress)) {
    if (!backend.service || !context.services) continue;
    const { name, port } = backend.service;
    const service = context.services.get(`${namespace}/${name}`);
    const ports = service?.spec.ports ?? [];
    const route = `${host ?? "Any host"}${path === "/" ? "" : path} routes to`;
    if (!service) {
      const cause = `${route} Service ${name}, which does not exist.`;
      add(
        { severity: "error", title: "Missing Service", cause, advice: "Create the Service or use a different one." },
        `${field}.service.name`,
      );
    } else if (
      service.spec.type !== "ExternalName" &&
      !ports.some((it) => (port?.name ? it.name === port.name : it.port === port?.number))
    ) {
      const cause = `${route} port ${port?.name ?? port?.number}, which Service ${name} does not expose.`;
      const advice = `Available ports: ${ports.map((it) => it.port).join(", ") || "none"}.`;
      add({ severity: "error", title: "Wrong Service port", cause, advice }, `${field}.service.port`);
    }
  }
  (ingress.spec.tls ?? []).forEach(({ secretName }, index) => {
    if (!secretName) return;
    const isIssued = ingress.metadata.annotations?.["gateway.coracle.dev/issuer"] !== undefined;
    const reasons = isIssued
      ? /^(CannotIssue|IssuingFailed|OrderDelayed)$/
      : /^(CertificateNotUsable|CannotIssue|IssuingFailed)$/;
    // An event that names no TLS entry may concern any of the Secrets. It matters only for one that is missing.
    const isAboutSecret = ({ involvedObject: { fieldPath } }: Event) =>
      !fieldPath?.startsWith("spec.tls") || fieldPath === `spec.tls{${secretName}}`;
    const warning = events.find((event) => reasons.test(event.reason ?? "") && isAboutSecret(event));
    add(diagnoseCertificate(namespace, secretName, context, warning?.message), `spec.tls[${index}].secretName`);
  });
  return findings;
}

/** Diagnoses an HTTPRoute from its status conditions. */
export function diagnoseHttpRoute(route: HttpRoute): Finding[] {
  const all = (route.status?.parents ?? []).flatMap((it) => it.conditions ?? []);
  const conditions = all.filter((it) => it.observedGeneration === route.metadata.generation);
  const at = { severity: "error", object: referenceTo("gateway.networking.k8s.io/v1", "HTTPRoute", route) } as const;
  const rejected = findCondition(conditions, "Accepted", "False");
  if (rejected) {
    const field = rejected.reason === "NoMatchingListenerHostname" ? "spec.hostnames" : "spec.parentRefs";
    const advice = "Reference a listener that allows this route and its hostnames.";
    return [{ ...at, title: "Route not accepted", cause: toSentence(rejected.message ?? ""), advice, field }];
  }
  const unresolved = findCondition(conditions, "ResolvedRefs", "False");
  if (!unresolved) return [];
  const cause = toSentence(unresolved.message ?? "");
  const rule = route.spec.rules?.findIndex((it) => it.backendRefs?.some(({ name }) => cause.includes(name))) ?? -1;
  const advice = "Reference an existing Service. Cross-namespace references require a ReferenceGrant.";
  return [
    {
      ...at,
      title: "Route has no backend",
      cause,
      advice,
      field: rule < 0 ? "spec.rules" : `spec.rules[${rule}].backendRefs`,
    },
  ];
}

/** Diagnoses the certificates of a Gateway's listeners. */
export function diagnoseGateway(gateway: Gateway, context: Context): Finding[] {
  const object = referenceTo("gateway.networking.k8s.io/v1", "Gateway", gateway);
  return gateway.spec.listeners.flatMap(({ tls }, listener) =>
    (tls?.certificateRefs ?? []).flatMap(({ name, namespace = gateway.metadata.namespace }, index) => {
      const text = diagnoseCertificate(namespace, name, context);
      return text ? [{ ...text, object, field: `spec.listeners[${listener}].tls.certificateRefs[${index}].name` }] : [];
    }),
  );
}

function diagnoseCertificate(
  namespace: string | undefined,
  secret: string,
  context: Context,
  warning?: string,
): FindingText | undefined {
  const certificate = context.certificates?.get(`${namespace}/${secret}`);
  const advice =
    "Update tls.crt and tls.key in the Secret, or use a new Secret name and set the gateway.coracle.dev/issuer annotation.";
  const text = (title: string, what: string, severity: Finding["severity"] = "error"): FindingText => ({
    severity,
    title,
    cause: `The certificate in Secret ${secret} ${what}.`,
    advice,
  });
  if (certificate === null) return text("Invalid certificate", "is not a valid PEM-encoded X.509 certificate");
  if (!certificate) {
    if (!warning || !context.certificates) return undefined;
    const cause = `No certificate was found in Secret ${secret}, so the gateway serves a self-signed certificate.`;
    return {
      severity: "error",
      title: "Missing certificate",
      cause,
      advice: "Create the Secret or configure a certificate issuer.",
      evidence: warning,
    };
  }
  const { notBefore, notAfter } = certificate;
  const day = (time: number) => new Date(time).toISOString().slice(0, 10);
  if (context.now > notAfter)
    return text("Certificate has expired", `expired on ${day(notAfter)}, so clients reject it`);
  if (context.now < notBefore - 3600_000)
    return text("Certificate not yet valid", `is not valid until ${day(notBefore)}`);
  const notice = Math.min(EXPIRY_WARNING_MS, (notAfter - notBefore) / 4);
  return notAfter - context.now < notice
    ? text("Certificate expires soon", `expires on ${day(notAfter)}`, "warning")
    : undefined;
}

/** Suggests labels that differ from the selector by a likely typo. */
function nearestLabels(selector: StringMap, candidates: StringMap[]): string | undefined {
  const keys = Object.keys(selector);
  const near = candidates
    .filter((labels) => keys.every((key) => key in labels))
    .map((labels) => ({
      text: formatLabels(Object.fromEntries(keys.map((key) => [key, labels[key] ?? ""]))),
      distance: keys.reduce((sum, key) => sum + editDistance(selector[key] ?? "", labels[key] ?? ""), 0),
    }));
  // Allow only one edit for short values, where two edits would match almost anything.
  const maxDistance = Object.values(selector).join("").length > 5 ? 2 : 1;
  return near.filter((it) => it.distance <= maxDistance).sort((a, b) => a.distance - b.distance)[0]?.text;
}

/** Counts insertions, deletions, substitutions and adjacent transpositions (optimal string alignment distance). */
function editDistance(a: string, b: string): number {
  const rows = [Array.from({ length: b.length + 1 }, (_, index) => index)];
  const at = (i: number, j: number) => rows[i]?.[j] ?? Number.POSITIVE_INFINITY;
  for (let i = 1; i <= a.length; i++) {
    const row = [i];
    rows.push(row);
    for (let j = 1; j <= b.length; j++) {
      const isSwap = a[i - 1] === b[j - 2] && a[i - 2] === b[j - 1];
      const diagonal = isSwap ? Math.min(at(i - 1, j - 1), at(i - 2, j - 2)) : at(i - 1, j - 1);
      row.push(Math.min(diagonal + Number(a[i - 1] !== b[j - 1]), at(i - 1, j) + 1, at(i, j - 1) + 1));
    }
  }
  return at(a.length, b.length);
}
