//! `--cert-manager`. OpenSSL checks what is issued.

use super::start;
use crate::harness::Cluster;

const SELF_SIGNED: &str =
    "{apiVersion: cert-manager.io/v1, kind: ClusterIssuer, metadata: {name: self}, spec: {selfSigned: {}}}";
const BY_SELF: &str = "issuerRef: {name: self, kind: ClusterIssuer}";
const ECDSA: &str = "privateKey: {algorithm: ECDSA}";

/// Applies a Certificate whose Secret has the same name.
fn certificate(cluster: &Cluster, name: &str, fields: &str) {
    cluster.kubectl_apply(&format!(
        "{{apiVersion: cert-manager.io/v1, kind: Certificate, metadata: {{name: {name}}}, \
         spec: {{secretName: {name}, {fields}}}}}"
    ));
}

/// Waits until a Certificate is ready at a revision, and saves its Secret as `NAME.KEY` files.
async fn issued(cluster: &Cluster, name: &str, revision: u32) {
    let status = format!(
        "kubectl get cert {name} -o jsonpath='{{.status.conditions[0].status}} {{.status.revision}}'"
    );
    cluster.until(&status, &format!("True {revision}")).await;
    cluster.sh(&format!(
        r#"for key in tls.crt tls.key ca.crt; do
             kubectl get secret {name} -o go-template="{{{{index .data \"$key\" | base64decode}}}}" > {name}.$key
           done
           [ "$(openssl pkey -in {name}.tls.key -pubout)" = "$(openssl x509 -in {name}.tls.crt -noout -pubkey)" ]"#
    ));
}

#[tokio::test]
async fn issues_and_reissues_certificates_through_a_ca_chain() {
    let Some(cluster) = start(&["--cert-manager", "--agents=0"], &["openssl"]) else { return };
    let issuer = |name: &str| {
        let spec = format!("{{ca: {{secretName: {name}}}}}");
        cluster.kubectl_apply(&format!(
            "{{apiVersion: cert-manager.io/v1, kind: Issuer, metadata: {{name: {name}}}, spec: {spec}}}"
        ));
    };
    // Each object is created before what it depends on.
    let leaf = "issuerRef: {name: middle}, privateKey: {algorithm: Ed25519, rotationPolicy: Never}, \
                usages: [server auth, digital signature], secretTemplate: {labels: {team: a}}";
    certificate(&cluster, "leaf", &format!("{leaf}, dnsNames: [a.test], ipAddresses: [192.0.2.1]"));
    cluster.until("kubectl get cert leaf -o wide", "issuer default/middle does not exist").await;
    issuer("middle");
    certificate(
        &cluster,
        "middle",
        &format!("issuerRef: {{name: root}}, commonName: middle, isCA: true, {ECDSA}"),
    );
    issuer("root");
    certificate(&cluster, "root", &format!("{BY_SELF}, commonName: root, isCA: true"));
    cluster.kubectl_apply(SELF_SIGNED);
    issued(&cluster, "root", 1).await;
    issued(&cluster, "middle", 1).await;
    issued(&cluster, "leaf", 1).await;
    let verify = "openssl verify -purpose sslserver -CAfile leaf.ca.crt -untrusted leaf.tls.crt";
    cluster.sh(&format!(
        "cmp leaf.ca.crt root.tls.crt; {verify} -verify_hostname a.test -verify_ip 192.0.2.1 leaf.tls.crt"
    ));
    cluster
        .sh("grep 'RSA PRIVATE' root.tls.key; grep 'EC PRIVATE' middle.tls.key; cp leaf.tls.key first.key");
    assert_eq!(cluster.sh("kubectl get secrets -l team=a -o jsonpath={.items[*].type}"), "kubernetes.io/tls");
    cluster.sh("kubectl wait issuers,clusterissuers --all --for condition=Ready --timeout 60s");

    certificate(&cluster, "leaf", &format!("{leaf}, dnsNames: [b.test]"));
    issued(&cluster, "leaf", 2).await;
    cluster.sh(&format!("{verify} -verify_hostname b.test leaf.tls.crt; cmp leaf.tls.key first.key"));
    cluster.sh(r#"kubectl patch secret leaf -p '{"stringData": {"tls.crt": "x"}}'"#);
    issued(&cluster, "leaf", 3).await;
    cluster.sh("kubectl delete secret leaf");
    issued(&cluster, "leaf", 4).await;

    certificate(&cluster, "store", &format!("{BY_SELF}, commonName: a, keystores: {{}}"));
    cluster.until("kubectl get cert store -o wide", "does not support the field `keystores`").await;
    cluster.kubectl_apply(
        "{apiVersion: cert-manager.io/v1, kind: Issuer, metadata: {name: acme}, spec: {acme: {}}}",
    );
    cluster.until("kubectl get issuer acme -o wide", "does not support the field `acme`").await;
    issuer("leaf");
    cluster.until("kubectl get issuer leaf -o wide", "is not a CA").await;
    cluster.sh(&format!(
        "kubectl create -f - <<E\n---\n{{apiVersion: cert-manager.io/v1, kind: Certificate, metadata: {{name: rival}}, \
         spec: {{secretName: leaf, commonName: a, {BY_SELF}}}}}\nE"
    ));
    cluster.until("kubectl get cert rival -o wide", "Certificate leaf has the same secretName").await;
}

const TARGETS: &str = "
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: hook, annotations: {cert-manager.io/inject-ca-from: default/serving}}
webhooks:
- {name: a.example.com, sideEffects: None, admissionReviewVersions: [v1], clientConfig: {url: 'https://localhost/'}}
- {name: b.example.com, sideEffects: None, admissionReviewVersions: [v1], clientConfig: {url: 'https://localhost/'}}
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingWebhookConfiguration
metadata: {name: hook, annotations: {cert-manager.io/inject-ca-from-secret: default/serving}}
webhooks:
- {name: a.example.com, sideEffects: None, admissionReviewVersions: [v1], clientConfig: {url: 'https://localhost/'}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: things.example.com, annotations: {cert-manager.io/inject-ca-from: default/serving}}
spec:
  group: example.com
  scope: Namespaced
  names: {plural: things, kind: Thing}
  versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]
  conversion: {strategy: Webhook, webhook: {conversionReviewVersions: [v1], clientConfig: {url: 'https://localhost/'}}}
---
apiVersion: apiregistration.k8s.io/v1
kind: APIService
metadata: {name: v1.example.org, annotations: {cert-manager.io/inject-ca-from: default/serving}}
spec: {group: example.org, version: v1, groupPriorityMinimum: 1, versionPriority: 1, service: {namespace: a, name: b}}";

/// Stands for cert-manager's own definition.
const DEFINITION: &str = "
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: certificates.cert-manager.io}
spec:
  group: cert-manager.io
  scope: Namespaced
  names: {plural: certificates, kind: Certificate, shortNames: [cert]}
  versions:
  - name: v1
    served: true
    storage: true
    subresources: {status: {}}
    schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}";

#[tokio::test]
async fn injects_the_current_ca_after_the_definitions_are_replaced() {
    let Some(cluster) = start(&["--cert-manager", "--agents=0"], &["openssl"]) else { return };
    cluster.write("definition.yaml", DEFINITION);
    cluster.sh("kubectl apply --server-side -f definition.yaml");
    cluster.kubectl_apply(SELF_SIGNED);
    certificate(&cluster, "serving", &format!("{BY_SELF}, dnsNames: [a.test], {ECDSA}"));
    issued(&cluster, "serving", 1).await;
    cluster.kubectl_apply(TARGETS);
    cluster.until("kubectl events", "lacks the annotation").await;
    let template = "secretTemplate: {annotations: {cert-manager.io/allow-direct-injection: 'true'}}";
    certificate(&cluster, "serving", &format!("{BY_SELF}, dnsNames: [a.test], {ECDSA}, {template}"));
    issued(&cluster, "serving", 2).await;
    let ca = cluster.sh("openssl base64 -A -in serving.ca.crt");
    for (object, parent) in [
        ("validatingwebhookconfiguration hook", "webhooks[1].clientConfig"),
        ("mutatingwebhookconfiguration hook", "webhooks[0].clientConfig"),
        ("crd things.example.com", "spec.conversion.webhook.clientConfig"),
        ("apiservice v1.example.org", "spec"),
    ] {
        cluster.until(&format!("kubectl get {object} -o jsonpath='{{.{parent}.caBundle}}'"), &ca).await;
    }
}
