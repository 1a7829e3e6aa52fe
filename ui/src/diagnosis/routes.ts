/** Why requests do not reach an application: its Services, Ingresses, HTTPRoutes, and their certificates. */
import { type Context, type Finding, referenceTo, sentence } from "./finding";
import {
  conditionOf,
  type Gateway,
  type HttpRoute,
  type Ingress,
  type IngressBackend,
  labelText,
  type PodTemplate,
  type Service,
  type Strings,
} from "./objects";

/** A certificate is reported so long before its end, unless that is more than a quarter of its life. */
const CERTIFICATE_NOTICE_MS = 14 * 24 * 3600_000;

type Text = Omit<Finding, "object" | "field">;

/**
 * What is wrong with a Service. `selected` are the pods and templates that it selects, so that a workload at zero counts;
 * `others` gives the labels of the rest of its namespace.
 */
export function diagnoseService(
  service: Service,
  selected: readonly PodTemplate[],
  others: () => Strings[],
): Finding[] {
  const { selector = {}, type, ports = [] } = service.spec;
  if (type === "ExternalName" || Object.keys(selector).length === 0) return [];
  const object = referenceTo("v1", "Service", service);
  if (selected.length === 0) {
    const nearest = nearestLabels(selector, others());
    const cause = `No pod or workload in this namespace has the labels ${labelText(selector)}.`;
    const advice = nearest ? `Did you mean ${nearest}?` : "Select the labels of the pods that should answer.";
    return [{ severity: "error", title: "Service selects nothing", cause, advice, object, field: "spec.selector" }];
  }
  const declared = selected
    .flatMap(({ spec }) => [...spec.containers, ...(spec.initContainers ?? [])])
    .flatMap((it) => it.ports ?? []);
  return ports.flatMap(({ port, targetPort = port }, index): Finding[] => {
    const isNamed = typeof targetPort === "string";
    // A program may listen at a port that it does not declare, but a name must be declared.
    if (
      declared.some((it) => targetPort === (isNamed ? it.name : it.containerPort)) ||
      (!isNamed && declared.length === 0)
    )
      return [];
    const offered = [...new Set(declared.map((it) => (isNamed && it.name) || it.containerPort))].join(", ");
    const cause = `The Service sends to port ${targetPort}, which its pods do not declare.`;
    const advice = offered ? `They declare ${offered}.` : "Use the number of the port.";
    const field = `spec.ports[${index}].targetPort`;
    return [{ severity: isNamed ? "error" : "warning", title: "Wrong target port", cause, advice, object, field }];
  });
}

/** Every backend of an Ingress, with its host, its path and its field. */
export function backendsOf({
  spec,
}: Ingress): { host?: string; path: string; backend: IngressBackend; field: string }[] {
  const ofRules = (spec.rules ?? []).flatMap(({ host, http }, rule) =>
    (http?.paths ?? []).map(({ path = "/", backend }, index) => ({
      host,
      path,
      backend,
      field: `spec.rules[${rule}].http.paths[${index}].backend`,
    })),
  );
  return spec.defaultBackend
    ? [...ofRules, { path: "/", backend: spec.defaultBackend, field: "spec.defaultBackend" }]
    : ofRules;
}

/** What is wrong with an Ingress. */
export function diagnoseIngress(ingress: Ingress, context: Context): Finding[] {
  const { namespace } = ingress.metadata;
  const object = referenceTo("networking.k8s.io/v1", "Ingress", ingress);
  const events = context.events(ingress);
  const findings: Finding[] = [];
  const add = (text: Text | undefined, field: string) => {
    if (text && !findings.some((it) => it.cause === text.cause)) findings.push({ ...text, object, field });
  };
  const unserved = ingress.status?.loadBalancer?.ingress?.length
    ? undefined
    : events.find((it) => it.reason === "ClassNotFound");
  if (unserved) {
    const cause = `No gateway serves the class ${ingress.spec.ingressClassName ?? "that it names"}.`;
    const advice = "Name the class coracle, or leave the field out.";
    add(
      { severity: "error", title: "Unknown Ingress class", cause, advice, evidence: unserved.message },
      "spec.ingressClassName",
    );
  }
  for (const { host, path, backend, field } of backendsOf(ingress)) {
    if (!backend.service || !context.services) continue;
    const { name, port } = backend.service;
    const service = context.services.get(`${namespace}/${name}`);
    const ports = service?.spec.ports ?? [];
    const route = `${host ?? "Any host"}${path === "/" ? "" : path} leads to`;
    if (!service) {
      const cause = `${route} the Service ${name}, which does not exist.`;
      add(
        { severity: "error", title: "Missing Service", cause, advice: "Create it, or name another." },
        `${field}.service.name`,
      );
    } else if (
      service.spec.type !== "ExternalName" &&
      !ports.some((it) => (port?.name ? it.name === port.name : it.port === port?.number))
    ) {
      const cause = `${route} port ${port?.name ?? port?.number}, which the Service ${name} does not have.`;
      const advice = `It has ${ports.map((it) => it.port).join(", ") || "none"}.`;
      add({ severity: "error", title: "Wrong Service port", cause, advice }, `${field}.service.port`);
    }
  }
  (ingress.spec.tls ?? []).forEach(({ secretName }, index) => {
    if (!secretName) return;
    const isIssued = ingress.metadata.annotations?.["gateway.coracle.dev/issuer"] !== undefined;
    const reasons = isIssued
      ? /^(CannotIssue|IssuingFailed|OrderDelayed)$/
      : /^(CertificateNotUsable|CannotIssue|IssuingFailed)$/;
    const complaint = events.find(
      (it) => reasons.test(it.reason ?? "") && (isIssued || it.message?.includes(` ${secretName} `)),
    );
    add(certificateFault(namespace, secretName, context, complaint?.message), `spec.tls[${index}].secretName`);
  });
  return findings;
}

/** What a gateway reports about an HTTPRoute. */
export function diagnoseHttpRoute(route: HttpRoute): Finding[] {
  const all = (route.status?.parents ?? []).flatMap((it) => it.conditions ?? []);
  const conditions = all.filter((it) => it.observedGeneration === route.metadata.generation);
  const at = { severity: "error", object: referenceTo("gateway.networking.k8s.io/v1", "HTTPRoute", route) } as const;
  const refused = conditionOf(conditions, "Accepted", "False");
  if (refused) {
    const field = refused.reason === "NoMatchingListenerHostname" ? "spec.hostnames" : "spec.parentRefs";
    const advice = "Name a listener that allows this route and its hosts.";
    return [{ ...at, title: "Route not accepted", cause: sentence(refused.message ?? ""), advice, field }];
  }
  const unresolved = conditionOf(conditions, "ResolvedRefs", "False");
  if (!unresolved) return [];
  const cause = sentence(unresolved.message ?? "");
  const rule = route.spec.rules?.findIndex((it) => it.backendRefs?.some(({ name }) => cause.includes(name))) ?? -1;
  const advice = "Name a Service that exists; one of another namespace needs a ReferenceGrant.";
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

/** What is wrong with the certificates of a Gateway's listeners. */
export function diagnoseGateway(gateway: Gateway, context: Context): Finding[] {
  const object = referenceTo("gateway.networking.k8s.io/v1", "Gateway", gateway);
  return gateway.spec.listeners.flatMap(({ tls }, listener) =>
    (tls?.certificateRefs ?? []).flatMap(({ name, namespace = gateway.metadata.namespace }, index) => {
      const text = certificateFault(namespace, name, context);
      return text ? [{ ...text, object, field: `spec.listeners[${listener}].tls.certificateRefs[${index}].name` }] : [];
    }),
  );
}

function certificateFault(
  namespace: string | undefined,
  secret: string,
  context: Context,
  complaint?: string,
): Text | undefined {
  const certificate = context.certificates?.get(`${namespace}/${secret}`);
  const advice =
    "Put a new one into its tls.crt and tls.key, or name a new Secret and set the annotation gateway.coracle.dev/issuer.";
  const text = (title: string, what: string, severity: Finding["severity"] = "error"): Text => ({
    severity,
    title,
    cause: `The certificate in the Secret ${secret} ${what}.`,
    advice,
  });
  if (certificate === null) return text("Certificate unreadable", "is not PEM of X.509");
  if (!certificate) {
    if (!complaint || !context.certificates) return undefined;
    const cause = `There is no certificate in a Secret ${secret}, so clients get a self-signed one.`;
    return {
      severity: "error",
      title: "Missing certificate",
      cause,
      advice: "Create the Secret, or have it issued.",
      evidence: complaint,
    };
  }
  const { notBefore, notAfter } = certificate;
  const day = (time: number) => new Date(time).toISOString().slice(0, 10);
  if (context.now > notAfter) return text("Certificate has expired", `ended on ${day(notAfter)}, so clients refuse it`);
  if (context.now < notBefore - 3600_000) return text("Certificate not yet valid", `begins on ${day(notBefore)}`);
  const notice = Math.min(CERTIFICATE_NOTICE_MS, (notAfter - notBefore) / 4);
  return notAfter - context.now < notice
    ? text("Certificate expires soon", `ends on ${day(notAfter)}`, "warning")
    : undefined;
}

/** The labels that a selector misses by a slip of the finger, as text. */
function nearestLabels(selector: Strings, candidates: Strings[]): string | undefined {
  const keys = Object.keys(selector);
  const near = candidates
    .filter((labels) => keys.every((key) => key in labels))
    .map((labels) => ({
      text: labelText(Object.fromEntries(keys.map((key) => [key, labels[key] ?? ""]))),
      distance: keys.reduce((sum, key) => sum + editDistance(selector[key] ?? "", labels[key] ?? ""), 0),
    }));
  // Two slips would turn any short name into any other.
  const slipsMax = Object.values(selector).join("").length > 5 ? 2 : 1;
  return near.filter((it) => it.distance <= slipsMax).sort((a, b) => a.distance - b.distance)[0]?.text;
}

/** Letters to add, remove, replace, or swap with their neighbour (optimal string alignment). */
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
