//! Tests what an attacker can do with a stolen device key, before and after its Node is deleted.

use anyhow::{Context as _, Result, ensure};
use base64::Engine as _;
use coracle_images::Digest;
use coracle_pki::{CertRequest, Credential};
use coracle_testkit::eventually;
use http::Request;
use serde_json::{Value, json};

use crate::harness::{Cluster, Process, TIMEOUT, send, send_json};

const NODE: &str = "/api/v1/nodes/edge";
const PODS: &str = "/api/v1/namespaces/default/pods";
const REQUESTS: &str = "/apis/certificates.k8s.io/v1/certificatesigningrequests";
const PROXY: Option<&str> = Some("system:kube-proxy");
const GATEWAY_SECRETS: &str = "/api/v1/namespaces/coracle-gateway/secrets";

const OBJECTS: &str = "
{apiVersion: v1, kind: Secret, metadata: {name: own}, stringData: {a: b}}
---
{apiVersion: v1, kind: Secret, metadata: {name: other}, stringData: {tls.crt: a, tls.key: b}}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: shop}
spec:
  tls: [{hosts: [shop.example], secretName: other}]
  rules: [{host: shop.example, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: s, port: {number: 80}}}}]}}]
---
apiVersion: v1
kind: Pod
metadata: {name: own}
spec:
  nodeName: edge
  tolerations: [{key: coracle.dev/device, operator: Exists}]
  containers: [{name: c, image: 'coracle.local/default/own:v1', envFrom: [{secretRef: {name: own}}]}]
---
apiVersion: v1
kind: Pod
metadata: {name: other, labels: {app: bank}, annotations: {note: hunter2}}
spec:
  nodeSelector: {nowhere: hunter2}
  containers: [{name: c, image: 'coracle.local/default/other:v1', args: [hunter2], env: [{name: PASSWORD, value: hunter2}]}]
";

/// Sets up a site whose device `edge` was stolen. Also returns the server, the join token and the Node's UID.
async fn cluster_with_stolen_device() -> Result<(Cluster, Process, String, Value)> {
    let cluster = Cluster::machines();
    let server = cluster.launch_server(&[]);
    let token = cluster.device_token(&["--namespaces=default"]);
    let agent = cluster.launch_agent("edge", &token, &["--autonomous"]);
    let node = cluster.ready(NODE).await?;
    drop(agent);
    Ok((cluster, server, token, node["metadata"]["uid"].clone()))
}

async fn code(client: &kube::Client, path: &str) -> Result<u16> {
    Ok(send_json(client, "GET", path, &Value::Null).await?.0)
}

async fn until_code(client: &kube::Client, path: &str, wanted: u16) -> Result<()> {
    eventually(path, || async {
        let code = code(client, path).await?;
        ensure!(code == wanted, "{code}");
        Ok(())
    })
    .await
}

fn mirror_pod(node_uid: &Value) -> Value {
    let owner =
        json!({"apiVersion": "v1", "kind": "Node", "name": "edge", "uid": node_uid, "controller": true});
    json!({"metadata": {"name": "mirror-edge", "labels": {"app": "bank"}, "ownerReferences": [owner],
            "annotations": {"kubernetes.io/config.mirror": "x"}},
        "spec": {"nodeName": "edge", "containers": [{"name": "c", "image": "coracle.local/default/other:v1"}]}})
}

// Threat model: Stolen node keys; Revoked nodes
#[tokio::test]
async fn a_stolen_key_reaches_only_what_its_pods_need() -> Result<()> {
    let (cluster, _server, _, uid) = cluster_with_stolen_device().await?;
    cluster.apply_eventually(OBJECTS).await?;
    let admin = cluster.client();
    let key = cluster.credential("edge");
    let node = cluster.client_with(Some(&key), None);
    let proxy = cluster.client_with(Some(&key), PROXY);
    let blob = |repository: &str| format!("/v2/default/{repository}/blobs/{}", Digest::of(b"1"));
    for repository in ["own", "other"] {
        let upload = format!("/v2/default/{repository}/blobs/uploads/?digest={}", Digest::of(b"1"));
        ensure!(send_json(&admin, "POST", &upload, &json!(1)).await?.0 == 201);
    }
    cluster.until_object(GATEWAY_SECRETS, |list| list["items"][0].is_object()).await?;
    until_code(&node, "/api/v1/namespaces/default/secrets/own", 200).await?;
    until_code(&node, &blob("own"), 200).await?;

    // A mirror pod gains the node neither a Service's traffic nor an image.
    let (created, mirror) = send_json(&node, "POST", PODS, &mirror_pod(&uid)).await?;
    ensure!(created == 201 && !mirror.contains("bank"), "{mirror}");
    until_code(&node, &format!("{PODS}/mirror-edge"), 200).await?;
    let labels = |labels: Value| json!({"metadata": {"labels": labels}});
    let grant = labels(json!({"node-restriction.kubernetes.io/gateway-certificates": "true"}));
    let attempts = [
        ("GET", "/api/v1/namespaces/default/secrets/other", Value::Null),
        ("GET", "/api/v1/secrets", Value::Null),
        ("GET", "/api/v1/configmaps", Value::Null),
        ("GET", GATEWAY_SECRETS, Value::Null),
        ("GET", &format!("{GATEWAY_SECRETS}?watch=true"), Value::Null),
        ("GET", &format!("{PODS}/other"), Value::Null),
        ("GET", &format!("{PODS}/other/log"), Value::Null),
        ("GET", &blob("other"), Value::Null),
        ("GET", "/v2/_catalog", Value::Null),
        ("POST", "/ui/api/codes", Value::Null),
        ("POST", "/v2/default/own/blobs/uploads/", Value::Null),
        ("POST", "/v2/kube-system/coracle-releases/blobs/uploads/", Value::Null),
        ("POST", "/api/v1/namespaces/default/serviceaccounts/default/token", json!({"spec": {}})),
        ("PATCH", &format!("{PODS}/other/status"), json!({"status": {"podIP": "10.128.0.9"}})),
        ("PATCH", NODE, labels(json!({"coracle.dev/autonomous": null}))),
        ("PATCH", &format!("{NODE}/status"), labels(json!({"coracle.dev/autonomous": "false"}))),
        ("PATCH", NODE, grant.clone()),
        ("PATCH", NODE, json!({"spec": {"podCIDR": "10.200.0.0/24", "podCIDRs": ["10.200.0.0/24"]}})),
        ("PATCH", NODE, json!({"metadata": {"finalizers": ["example.com/stay"]}})),
        ("PATCH", "/apis/upgrade.coracle.dev/v1alpha1/machineupgrades/server-server-1/status", json!({})),
    ];
    for (method, path, body) in &attempts {
        for client in [&node, &proxy] {
            let (code, answer) = send_json(client, method, path, body).await?;
            ensure!(code == 403, "{method} {path}: {code} {answer}");
        }
    }
    ensure!(code(&cluster.client_with(Some(&key), Some("system:node:other")), "/version").await? == 403);

    sees_only_labels_of_others(&proxy).await?;
    ensure!(send_json(&admin, "PATCH", NODE, &grant).await?.0 == 200);
    until_code(&proxy, GATEWAY_SECRETS, 200).await?;

    // Open watches deliver nothing that changes after the node has lost access.
    let secrets = "/api/v1/namespaces/default/secrets";
    let watch = |query: String| {
        Request::get(format!("{query}watch=true&timeoutSeconds=21600")).body(kube::client::Body::empty())
    };
    let own = node.send(watch(format!("{secrets}?fieldSelector=metadata.name%3Down&"))?).await?;
    let keys = proxy.send(watch(format!("{GATEWAY_SECRETS}?"))?).await?;
    let revoke = labels(json!({"node-restriction.kubernetes.io/gateway-certificates": null}));
    send_json(&admin, "PATCH", NODE, &revoke).await?;
    send_json(&admin, "DELETE", &format!("{PODS}/own"), &json!({"gracePeriodSeconds": 0})).await?;
    until_code(&node, &format!("{secrets}/own"), 403).await?;
    until_code(&proxy, GATEWAY_SECRETS, 403).await?;
    for (name, response) in [("own", own), ("other", keys)] {
        ensure!(response.status() == 200);
        let rotated = json!({"data": {"tls.key": "rotated0"}});
        ensure!(send_json(&admin, "PATCH", &format!("{secrets}/{name}"), &rotated).await?.0 == 200);
        let events = tokio::time::timeout(TIMEOUT, response.into_body().collect_bytes()).await??;
        ensure!(!String::from_utf8_lossy(&events).contains("rotated0"), "{name}");
    }
    Ok(())
}

/// NetworkPolicies need other pods' labels; no response format may reveal more.
async fn sees_only_labels_of_others(proxy: &kube::Client) -> Result<()> {
    for (form, query) in [
        ("application/json", "pretty=true"),
        ("application/json", "watch=true&timeoutSeconds=1"),
        ("application/yaml", ""),
        ("application/vnd.kubernetes.protobuf", ""),
        ("application/json;as=Table;v=v1;g=meta.k8s.io", "includeObject=Object"),
        ("application/json;as=PartialObjectMetadataList;v=v1;g=meta.k8s.io", ""),
    ] {
        let seen = eventually("the other pod to be listed", || async {
            let request = Request::get(format!("/api/v1/pods?{query}")).header("accept", form);
            let seen = send(proxy, request.body(Vec::new())?).await?.1;
            ensure!(seen.contains("bank"), "{form} {query}: {seen}");
            Ok(seen)
        });
        ensure!(!seen.await?.contains("hunter2"), "{form} {query}");
    }
    Ok(())
}

/// Requests a renewal with an old certificate's key and returns the status code.
async fn renew_by_key(cluster: &Cluster, old: &Credential) -> Result<u16> {
    let request =
        CertRequest::client("system:node:edge", Some("system:nodes")).to_pkcs10_with(&old.key_pem)?;
    let body = json!({"certificate": old.cert_pem, "request": request});
    Ok(send_json(&cluster.client_with(None, None), "POST", "/coracle/v1/node-certificates", &body).await?.0)
}

/// Obtains a certificate for the attacker's own key through a normal renewal.
async fn spare_key(cluster: &Cluster, node: &kube::Client) -> Result<Credential> {
    let base64 = base64::engine::general_purpose::STANDARD;
    let (request, key_pem) = CertRequest::client("system:node:edge", Some("system:nodes")).to_pkcs10()?;
    let spec = json!({"signerName": "kubernetes.io/kube-apiserver-client-kubelet", "request": base64.encode(request),
        "usages": ["digital signature", "client auth"]});
    ensure!(
        send_json(node, "POST", REQUESTS, &json!({"metadata": {"name": "spare"}, "spec": spec})).await?.0
            == 201
    );
    let signed = cluster
        .until_object(&format!("{REQUESTS}/spare"), |request| request["status"]["certificate"].is_string())
        .await?;
    let cert_pem = base64.decode(signed["status"]["certificate"].as_str().context("no certificate")?)?;
    Ok(Credential { cert_pem: String::from_utf8(cert_pem)?, key_pem })
}

// Threat model: Revoked nodes
#[tokio::test]
async fn deleting_a_node_revokes_its_keys_until_it_joins_with_a_new_token() -> Result<()> {
    let (cluster, _server, token, uid) = cluster_with_stolen_device().await?;
    let key = cluster.credential("edge");
    let node = cluster.client_with(Some(&key), None);
    let proxy = cluster.client_with(Some(&key), PROXY);
    let spare = cluster.client_with(Some(&spare_key(&cluster, &node).await?), None);
    ensure!(code(&spare, NODE).await? == 200 && renew_by_key(&cluster, &key).await? == 201);
    let watch = Request::get("/api/v1/services?watch=true").body(Vec::new().into())?;
    let watch = proxy.send(watch).await?;

    ensure!(send_json(&cluster.client(), "DELETE", NODE, &Value::Null).await?.0 == 200);
    until_code(&node, "/version", 401).await?;
    cluster
        .apply_eventually(
            "{apiVersion: v1, kind: Service, metadata: {name: later}, spec: {ports: [{port: 80}]}}",
        )
        .await?;
    let seen = tokio::time::timeout(TIMEOUT, watch.into_body().collect_bytes()).await??;
    ensure!(!String::from_utf8_lossy(&seen).contains("later"));
    let is_denied = || async {
        for client in [&node, &proxy, &spare] {
            ensure!(code(client, "/api/v1/services").await? == 401 && code(client, "/v2/").await? == 401);
        }
        ensure!(
            send_json(&node, "POST", "/api/v1/nodes", &json!({"metadata": {"name": "edge"}})).await?.0 == 401
        );
        ensure!(renew_by_key(&cluster, &key).await? == 401);
        Ok(())
    };
    is_denied().await?;

    // The device must not reuse the token on its command line; a join would have finished by now.
    drop(cluster.launch_agent("edge", &token, &[]));
    ensure!(code(&cluster.client(), NODE).await? == 404);
    cluster.expire_certificates("edge", &uid)?;
    let _agent = cluster.launch_agent("edge", &cluster.token(), &[]);
    cluster.ready(NODE).await?;
    is_denied().await
}
