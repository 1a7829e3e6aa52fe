//! PodCertificateRequests: what nodes may request, and what signers may write.

use std::time::Duration;

use coracle_pki::pod_certificate::PodKey;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{Node, Pod, ServiceAccount};
use kube::Api;

use super::signer::{Signer, condition};
use super::*;

const REQUESTS: &str = "/apis/certificates.k8s.io/v1/namespaces/default/podcertificaterequests";

/// A cluster with the pod `p`, its node's user name, and a valid request for it, apart from the key.
async fn start() -> Result<(Cluster, String, Value)> {
    let cluster = Cluster::start().agents(0).fake_nodes(1, "{}").await?;
    cluster.apply(&pod("p", &json!([]))).await?;
    let Pod { metadata, spec, .. } = cluster.ready_pod("default", "p").await?;
    let name = spec.and_then(|spec| spec.node_name).context("no node")?;
    let node = Api::<Node>::all(cluster.client()).get(&name).await?;
    let account = Api::<ServiceAccount>::default_namespaced(cluster.client()).get("default").await?;
    let spec = json!({"signerName": SIGNER, "podName": "p", "podUID": metadata.uid, "nodeName": name,
        "nodeUID": node.metadata.uid, "serviceAccountName": "default", "serviceAccountUID": account.metadata.uid});
    Ok((cluster, format!("system:node:{name}"), json!({"metadata": {"generateName": "r-"}, "spec": spec})))
}

fn with(request: &Value, field: &str, value: Value) -> Value {
    let mut request = request.clone();
    request["spec"][field] = value;
    request
}

fn with_key(request: &Value, stub_request: &[u8]) -> Value {
    with(request, "stubPKCS10Request", json!(ByteString(stub_request.to_vec())))
}

fn path_of(request: &Value) -> String {
    format!("{REQUESTS}/{}", request["metadata"]["name"].as_str().unwrap_or_default())
}

// Threat model: Pod certificates
#[tokio::test]
async fn accepts_each_key_type_only_with_proof_of_possession() -> Result<()> {
    let (cluster, node, request) = start().await?;
    let create = async |request: Value| send_as(&cluster, &node, Method::POST, REQUESTS, &request).await;
    for key_type in ["ED25519", "ECDSAP256", "ECDSAP384", "ECDSAP521", "RSA3072"] {
        let mut stub = tokio::task::spawn_blocking(|| PodKey::generate(key_type)).await??.stub_request;
        let created = create(with_key(&request, &stub)).await.context(key_type)?;
        ensure!(created["spec"]["maxExpirationSeconds"] == 86_400);
        *stub.last_mut().context("empty")? ^= 1;
        assert_rejected(create(with_key(&request, &stub)).await, "invalid signature");
    }
    assert_rejected(create(with_key(&request, b"text")).await, "must be a valid PKCS#10 CSR");
    let request = with_key(&request, &PodKey::generate("ED25519")?.stub_request);
    assert_rejected(
        create(with(&request, "maxExpirationSeconds", json!(3599))).await,
        "must be in the range",
    );
    Ok(())
}

// Threat model: Pod certificates
#[tokio::test]
async fn nodes_request_certificates_only_for_their_own_pods() -> Result<()> {
    let (cluster, node, request) = start().await?;
    let request = with_key(&request, &PodKey::generate("ED25519")?.stub_request);
    let create =
        async |user: &str, request: Value| send_as(&cluster, user, Method::POST, REQUESTS, &request).await;
    for field in ["podName", "podUID", "serviceAccountName", "serviceAccountUID", "nodeName", "nodeUID"] {
        assert_rejected(create(&node, with(&request, field, json!("other"))).await, "is forbidden");
    }
    cluster.apply("{apiVersion: v1, kind: Node, metadata: {name: thief}}").await?;
    let thief_uid = Api::<Node>::all(cluster.client()).get("thief").await?.metadata.uid;
    let stolen = with(&with(&request, "nodeName", json!("thief")), "nodeUID", json!(thief_uid));
    assert_rejected(create("system:node:thief", stolen).await, "is not running on node");

    let path = path_of(&create(&node, request).await?);
    let get = async |user: &str, path: &str| send_as(&cluster, user, Method::GET, path, &Value::Null).await;
    eventually("the node to read its request", || get(&node, &path)).await?;
    assert_rejected(get("system:node:thief", &path).await, "no relationship found");
    assert_rejected(get(&node, REQUESTS).await, "with nodeName field selector");
    let denied = json!({"status": {"conditions": [condition("Denied")]}});
    assert_rejected(
        send_as(&cluster, &node, Method::PATCH, &format!("{path}/status"), &denied).await,
        "forbidden",
    );
    Ok(())
}

// Threat model: Pod certificates
#[tokio::test]
async fn only_the_signer_decides_a_request_and_only_once() -> Result<()> {
    let (cluster, node, request) = start().await?;
    grant(&cluster, "writer", "podcertificaterequests/status", None).await?;
    grant(&cluster, "signer", "podcertificaterequests/status", Some("sign")).await?;
    let [stub, other] =
        [PodKey::generate("ECDSAP256")?, PodKey::generate("ECDSAP256")?].map(|key| key.stub_request);
    let path = path_of(&send_as(&cluster, &node, Method::POST, REQUESTS, &with_key(&request, &stub)).await?);
    let status = format!("{path}/status");
    let decide = async |user, patch: &Value| send_as(&cluster, user, Method::PATCH, &status, patch).await;
    let signer = Signer::new()?;
    let now = cluster.controls().now().await?;
    let issued = signer.issue(&stub, now, 3600)?;
    let changed = |field: &str, value: Value| {
        let mut changed = issued.clone();
        changed["status"][field] = value;
        changed
    };
    let invalid = [
        (signer.issue(&other, now, 3600)?, "not issued to the requested public key"),
        (signer.issue(&stub, now, 3599)?, "lifetime must be >= 1 hour"),
        (signer.issue(&stub, now, 86_401)?, "lifetime must be <= spec.maxExpirationSeconds"),
        (signer.issue(&stub, now - Duration::from_secs(600), 3600)?, "within 5 minutes"),
        (changed("notAfter", issued["status"]["notBefore"].clone()), "the NotAfter time"),
        (changed("beginRefreshAt", issued["status"]["notAfter"].clone()), "10 minutes before"),
        (changed("conditions", json!([condition("Denied")])), "must be empty when denying"),
        (changed("conditions", json!([condition("Issued"), condition("Failed")])), "at most one condition"),
        (changed("conditions", json!([])), "immutable unless transitioning"),
    ];
    for (patch, expected) in invalid {
        assert_rejected(decide("signer", &patch).await, expected);
    }
    assert_rejected(decide("writer", &issued).await, "is not permitted to");
    decide("signer", &issued).await?;
    assert_rejected(decide("signer", &signer.issue(&stub, now, 7200)?).await, "immutable after");

    cluster.controls().advance_clock(Duration::from_secs(15 * 60)).await?;
    eventually("the request to be deleted", || async {
        let list: Value = cluster.client().request(Request::get(REQUESTS).body(Vec::new())?).await?;
        ensure!(list["items"] == json!([]));
        Ok(())
    })
    .await?;
    Ok(())
}
