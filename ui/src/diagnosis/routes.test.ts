/** Tests for Service, Ingress and route diagnoses. */
import { expect, test } from "vitest";
import type { Context } from "./finding";
import type { HttpRoute, Ingress, Service } from "./objects";
import { diagnoseHttpRoute, diagnoseIngress, diagnoseService } from "./routes";
import { context, formatFindings, NOW, object, podSpec, warning } from "./testing";

const DAY = 86_400_000;
const service = (spec: object) => object<Service>("web", { spec: { selector: { app: "web" }, ...spec } });
const ingress = (backend: object, spec: object = {}) =>
  object<Ingress>("web", {
    spec: { rules: [{ host: "a.test", http: { paths: [{ backend: { service: backend } }] } }], ...spec },
  });
const services = new Map([["shop/web", service({ ports: [{ name: "http", port: 80 }] })]]);

test.each([
  [{ app: "wbe" }, "Did you mean app=wbe?"],
  [{ app: "db" }, "Update the selector to match the labels of the backend pods."],
])("suggests a fix for an unmatched selector given labels %j", (labels, advice) => {
  expect(diagnoseService(service({}), [], () => [labels])).toMatchObject([{ field: "spec.selector", advice }]);
});

test.each([
  ["http", []],
  [8080, []],
  ["web", [{ severity: "error", field: "spec.ports[0].targetPort" }]],
  [80, [{ severity: "warning", advice: "Declared ports: 8080." }]],
])("checks target port %s", (targetPort, expected) => {
  const templates = [{ spec: podSpec({ ports: [{ name: "http", containerPort: 8080 }] }) }];
  expect(diagnoseService(service({ ports: [{ port: 80, targetPort }] }), templates, () => [])).toMatchObject(expected);
});

test.each<[backend: object, known: Partial<Context>, expected: RegExp]>([
  [{ name: "web", port: { name: "http" } }, { services }, /^$/],
  [
    { name: "wbe" },
    { services },
    /^Missing Service \| a.test .* wbe.*spec.rules\[0\].http.paths\[0\].backend.service.name$/,
  ],
  [{ name: "wbe" }, {}, /^$/],
  [{ name: "web", port: { number: 81 } }, { services }, /port 81.*backend.service.port$/],
])("checks Ingress backend %j", (backend, known, expected) => {
  expect(formatFindings(diagnoseIngress(ingress(backend), context([], known)))).toMatch(expected);
});

test.each([
  ["valid", { notBefore: NOW - DAY, notAfter: NOW + 89 * DAY }, /^$/],
  ["valid but short-lived", { notBefore: NOW - DAY, notAfter: NOW + 5 * DAY }, /^$/],
  ["expiring", { notBefore: NOW - 80 * DAY, notAfter: NOW + 10 * DAY }, /^Certificate expires soon/],
  ["expired", { notBefore: 0, notAfter: NOW - DAY }, /Secret tls expired on 2029-12-31.*spec.tls\[0\].secretName$/],
  ["unreadable", null, /^Invalid certificate/],
  ["absent", undefined, /^Missing certificate/],
])("checks a certificate that is %s, given an earlier missing-Secret event", (_, certificate, expected) => {
  const certificates = new Map(certificate === undefined ? [] : [["shop/tls", certificate]]);
  const clusterContext = context([warning("web", "CertificateNotUsable", "Secret tls does not exist")], {
    certificates,
  });
  expect(formatFindings(diagnoseIngress(ingress({}, { tls: [{ secretName: "tls" }] }), clusterContext))).toMatch(
    expected,
  );
});

test("attributes an issuer's event to the TLS entry in its field path", () => {
  const event = warning("web", "IssuingFailed", "the order failed");
  event.involvedObject.fieldPath = "spec.tls{b}";
  const secured = ingress({}, { tls: [{ secretName: "a" }, { secretName: "b" }] });
  const findings = diagnoseIngress(secured, context([event], { certificates: new Map() }));
  expect(findings.map(({ field }) => field)).toEqual(["spec.tls[1].secretName"]);
});

test.each([
  [{ type: "Accepted", reason: "NoMatchingListenerHostname" }, /spec.hostnames$/],
  [{ type: "ResolvedRefs", message: "Service two does not exist" }, /spec.rules\[1\].backendRefs$/],
  [{ type: "Accepted", observedGeneration: 0 }, /^$/],
])("diagnoses an HTTPRoute with false condition %j", (condition, expected) => {
  const rules = ["one", "two"].map((name) => ({ backendRefs: [{ name }] }));
  const status = { parents: [{ conditions: [{ status: "False", ...condition }] }] };
  expect(formatFindings(diagnoseHttpRoute(object<HttpRoute>("web", { spec: { rules }, status })))).toMatch(expected);
});
