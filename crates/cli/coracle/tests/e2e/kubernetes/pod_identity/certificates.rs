//! The `podCertificate` volume source.

use std::fs::read_to_string;
use std::time::Duration;

use k8s_openapi::api::certificates::v1::PodCertificateRequest;
use k8s_openapi::api::core::v1::Pod;
use kube::Api;
use kube::api::{ListParams, Patch, PatchParams};
use rcgen::{CertificateSigningRequestParams, KeyPair, PublicKeyData as _};

use super::signer::{Signer, condition};
use super::*;

fn source() -> Value {
    json!({"podCertificate": {"signerName": SIGNER, "keyType": "ECDSAP256", "userAnnotations": {"example.com/a": "b"},
        "credentialBundlePath": "bundle", "keyPath": "key", "certificateChainPath": "chain"}})
}

/// Waits for a pending request, sets the status that `decide` returns for its stub, and returns the stub.
async fn decide_next(cluster: &Cluster, decide: impl FnOnce(&[u8]) -> Result<Value>) -> Result<Vec<u8>> {
    let requests: Api<PodCertificateRequest> = Api::default_namespaced(cluster.client());
    let request = eventually("a pending request", || async {
        let mut all = requests.list(&ListParams::default()).await?.items.into_iter();
        all.find(|request| request.status.as_ref().is_none_or(|status| status.conditions.is_none()))
            .context("none")
    })
    .await?;
    ensure!(request.spec.unverified_user_annotations.is_some_and(|all| all["example.com/a"] == "b"));
    let name = request.metadata.name.unwrap_or_default();
    let stub = request.spec.stub_pkc_s10_request.0;
    requests.patch_status(&name, &PatchParams::default(), &Patch::Merge(decide(&stub)?)).await?;
    Ok(stub)
}

/// Checks that the volume holds the key of `stub`, with a chain that ends in the signer's CA.
fn check_files(dir: &Path, stub: &[u8], signer: &Signer) -> Result<()> {
    let [bundle, key, chain] = ["bundle", "key", "chain"].map(|file| read_to_string(dir.join(file)));
    let key = key?;
    let chain = chain?;
    let requested = CertificateSigningRequestParams::from_der(&stub.into())?.public_key;
    ensure!(KeyPair::from_pem(&key)?.der_bytes() == requested.der_bytes());
    ensure!(chain.starts_with("-----BEGIN CERTIFICATE") && chain.ends_with(&signer.ca_pem()));
    ensure!(bundle? == format!("{key}{chain}"));
    Ok(())
}

#[tokio::test]
async fn pod_starts_with_its_certificate_and_gets_a_new_one_in_time() -> Result<()> {
    let cluster = Cluster::start().await?;
    let signer = Signer::new()?;
    let controls = cluster.controls();
    cluster.apply(&pod("p", &json!([source()]))).await?;
    let now = controls.now().await?;
    let first = decide_next(&cluster, |stub| signer.issue(stub, now, 3600)).await?;
    let dir = volume_of(&cluster, "p").await?;
    check_files(&dir, &first, &signer)?;

    // The old certificate stays while the signer is slow.
    let now = controls.advance_clock(Duration::from_secs(660)).await?;
    cluster.event("p", "FailedMount").await?;
    check_files(&dir, &first, &signer)?;
    let second = decide_next(&cluster, |stub| signer.issue(stub, now, 3600)).await?;
    let pods: Api<Pod> = Api::default_namespaced(cluster.client());
    eventually("the new certificate", || async {
        // An edit refreshes the volume without waiting for the next minute.
        let edit = json!({"metadata": {"annotations": {"edited": controls.now().await?.to_string()}}});
        pods.patch("p", &PatchParams::default(), &Patch::Merge(edit)).await?;
        check_files(&dir, &second, &signer)
    })
    .await?;
    Ok(())
}

#[tokio::test]
async fn pod_does_not_start_without_its_certificates() -> Result<()> {
    let cluster = Cluster::shared();
    let many = (0..17).map(
        |n| json!({"podCertificate": {"signerName": SIGNER, "keyType": "RSA4096", "keyPath": n.to_string()}}),
    );
    cluster.apply(&pod("greedy", &many.collect())).await?;
    ensure!(cluster.event("greedy", "FailedMount").await?.contains("more than 16"));
    cluster.apply(&pod("denied", &json!([source()]))).await?;
    decide_next(&cluster, |_| Ok(json!({"status": {"conditions": [condition("Denied")]}}))).await?;
    eventually("the denial to be reported", || async {
        let path = format!(
            "/api/v1/namespaces/{}/events?fieldSelector=involvedObject.name%3Ddenied",
            cluster.namespace()
        );
        let events = cluster.client().request_text(Request::get(path).body(Vec::new())?).await?;
        ensure!(events.contains("Denied (Policy): by the test") && !events.contains("Started"), "{events}");
        Ok(())
    })
    .await?;
    let requests: Api<PodCertificateRequest> = Api::default_namespaced(cluster.client());
    ensure!(requests.list(&ListParams::default()).await?.items.len() == 1);
    Ok(())
}
