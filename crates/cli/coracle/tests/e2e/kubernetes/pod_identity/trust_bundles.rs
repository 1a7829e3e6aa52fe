//! ClusterTrustBundles: validation, attestation, publishing and projection.

use std::fs::read_to_string;
use std::time::Duration;

use k8s_openapi::api::certificates::v1::ClusterTrustBundle;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::Api;
use kube::api::{DeleteParams, ListParams};

use super::signer::Signer;
use super::*;

const BUNDLES: &str = "/apis/certificates.k8s.io/v1/clustertrustbundles";

fn bundle(name: &str, signer: Option<&str>, pem: &str) -> Value {
    json!({"apiVersion": "certificates.k8s.io/v1", "kind": "ClusterTrustBundle",
        "metadata": {"name": name, "labels": {"live": "yes"}}, "spec": {"signerName": signer, "trustBundle": pem}})
}

// Threat model: Pod certificates
#[tokio::test]
async fn bundles_of_a_signer_need_attestation_and_valid_anchors() -> Result<()> {
    let cluster = Cluster::start().agents(0).await?;
    grant(&cluster, "writer", "clustertrustbundles", None).await?;
    grant(&cluster, "attester", "clustertrustbundles", Some("attest")).await?;
    let create = async |user, bundle: Value| send_as(&cluster, user, Method::POST, BUNDLES, &bundle).await;
    let ca = Signer::new()?.ca_pem();
    let name = "example.com:mesh:a";
    let leaf = rcgen::generate_simple_self_signed([])?;
    let invalid = [
        (bundle("a", Some(SIGNER), &ca), "must be named with prefix example.com:mesh:"),
        (bundle(name, None, &ca), "without signer name"),
        (bundle("a", None, "text"), "at least one trust anchor"),
        (bundle("a", None, &ca.repeat(2)), "duplicate trust anchor (indices [0 1])"),
        (bundle("a", None, &format!("{ca}{}", leaf.cert.pem())), "entry 1 does not have the CA bit set"),
        (bundle("a", None, &leaf.signing_key.serialize_pem()), "bad block type: PRIVATE KEY"),
        (bundle("a", None, &ca.replacen("-\n", "-\nName: value\n\n", 1)), "has PEM block headers"),
    ];
    for (bundle, expected) in invalid {
        assert_rejected(create("attester", bundle).await, expected);
    }
    create("writer", bundle("unsigned", None, &ca)).await?;
    assert_rejected(create("writer", bundle(name, Some(SIGNER), &ca)).await, "not permitted to attest");
    create("attester", bundle(name, Some(SIGNER), &ca)).await?;
    let path = format!("{BUNDLES}/{name}");
    let patch = async |user, patch: Value| send_as(&cluster, user, Method::PATCH, &path, &patch).await;
    assert_rejected(patch("writer", json!({"metadata": {"labels": null}})).await, "not permitted to attest");
    patch("writer", json!({"metadata": {"finalizers": ["example.com/a"]}})).await?;
    assert_rejected(patch("attester", json!({"spec": {"signerName": null}})).await, "field is immutable");
    Ok(())
}

#[tokio::test]
async fn publishes_the_api_server_ca_to_service_accounts() -> Result<()> {
    let cluster = Cluster::start().agents(0).await?;
    let bundles: Api<ClusterTrustBundle> = Api::all(cluster.client());
    let own = ListParams::default().fields("spec.signerName=kubernetes.io/kube-apiserver-serving");
    let published = || async { bundles.list(&own).await?.items.pop().context("not published") };
    let first = eventually("the bundle", published).await?;
    let maps: Api<ConfigMap> = Api::default_namespaced(cluster.client());
    let root = eventually("the root CA", || async { Ok(maps.get("kube-root-ca.crt").await?) }).await?;
    ensure!(root.data.unwrap_or_default()["ca.crt"] == first.spec.trust_bundle);
    bundles.delete(&first.metadata.name.unwrap_or_default(), &DeleteParams::default()).await?;
    ensure!(eventually("the bundle again", published).await?.metadata.uid != first.metadata.uid);
    let list = Request::get(BUNDLES).header("impersonate-user", "system:serviceaccount:default:default");
    cluster.client().request::<Value>(list.body(Vec::new())?).await?;
    Ok(())
}

#[tokio::test]
async fn volume_waits_for_bundles_and_follows_them() -> Result<()> {
    let cluster = Cluster::start().await?;
    let first = Signer::new()?.ca_pem();
    let second = Signer::new()?.ca_pem();
    let sources = json!([
        {"clusterTrustBundle": {"name": "named", "path": "named"}},
        {"clusterTrustBundle": {"signerName": SIGNER, "labelSelector": {"matchLabels": {"live": "yes"}}, "path": "mesh"}},
        {"clusterTrustBundle": {"name": "absent", "optional": true, "path": "absent"}},
    ]);
    cluster.apply(&pod("p", &sources)).await?;
    ensure!(cluster.event("p", "FailedMount").await?.contains("no ClusterTrustBundle matches"));
    cluster.apply(&bundle("named", None, &format!("comment\n{second}")).to_string()).await?;
    cluster.apply(&bundle("example.com:mesh:a", Some(SIGNER), &first).to_string()).await?;
    let dir = volume_of(&cluster, "p").await?;
    for (file, expected) in [("named", second.as_str()), ("mesh", &first), ("absent", "")] {
        ensure!(read_to_string(dir.join(file))? == expected, "{file}");
    }
    cluster
        .apply(&bundle("example.com:mesh:b", Some(SIGNER), &format!("{first}{second}")).to_string())
        .await?;
    cluster.controls().advance_clock(Duration::from_secs(61)).await?;
    eventually("the second anchor", || async {
        let merged = read_to_string(dir.join("mesh"))?;
        ensure!(merged.contains(&second) && merged.matches(&first).count() == 1);
        Ok(())
    })
    .await?;
    Ok(())
}
