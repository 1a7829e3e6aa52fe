//! The wire format of CA rotation, and how an agent follows a rotation without restarting.
//!
//! An agent fetches the CAs to trust whenever it connects, which every rotation causes by restarting the servers. It
//! then renews certificates from another CA, and reports the result on its Node. If it was offline until the old CA was
//! retired, TLS rejects its certificate. It then verifies the server through a cross-certificate, and renews as it would
//! after expiry.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use coracle_client::{Api, Informer, remote_with_tls, user_agent};
use coracle_objects::well_known::{CERTIFICATE_ISSUER, CLIENT_KEY_SHA256};
use coracle_pki::tls;
use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::jiff::fmt::rfc2822::DateTimeParser;
use kube::ResourceExt as _;
use kube::api::{Patch, PatchParams};
use kube::client::Body;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::time::{sleep, timeout};

use crate::expired_certs;
use crate::live_credentials::{Certificates, LiveCredentials};

/// The path of the administrator's API.
pub const PATH: &str = "/coracle/v1/ca-rotation";

const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// Delay before retrying a failed Node patch.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// Starts or finishes a rotation.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct RotationRequest {
    /// Whether to finish the rotation in progress, instead of starting one.
    pub finish: bool,
    /// Whether to proceed although other servers have not restarted. Applies only with an external etcd, which has no
    /// way to remove a server.
    #[serde(default)]
    pub force: bool,
}

/// The state of the latest rotation.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RotationStatus {
    /// The common name of the new cluster CA.
    pub issuer: String,
    /// The cluster CAs to trust, as PEM.
    pub ca_bundle: String,
    /// Whether the old CAs are still trusted.
    pub is_overlapping: bool,
    /// The servers that must restart to apply the rotation.
    pub pending_servers: Vec<String>,
}

/// What agents, even unauthenticated ones, learn about the latest rotation.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NodeTrust {
    /// The cluster CAs to trust, as PEM.
    pub ca_bundle: String,
    /// The common name of the CA that node certificates should come from. `None` while some server still signs
    /// with the old one.
    pub issuer: Option<String>,
}

impl From<RotationStatus> for NodeTrust {
    fn from(status: RotationStatus) -> Self {
        let is_signing = status.pending_servers.is_empty() || !status.is_overlapping;
        Self { ca_bundle: status.ca_bundle, issuer: is_signing.then_some(status.issuer) }
    }
}

/// Applies the cluster's latest rotation. Returns `false` if it has to be checked again later.
///
/// Without a `client`, as when the node's certificate is rejected, the request is anonymous.
///
/// # Errors
/// If no server responds, or the new certificates cannot be obtained or stored.
pub fn sync<'a>(
    credentials: &'a LiveCredentials,
    client: Option<&'a kube::Client>,
) -> BoxFuture<'a, Result<bool>> {
    Box::pin(sync_inner(credentials, client))
}

/// Reports an agent's certificates on its Node, which `nodes` must include, whenever they change.
pub fn report_certificates(
    credentials: Arc<LiveCredentials>,
    nodes: Informer<Node>,
    client: kube::Client,
) -> BoxFuture<'static, ()> {
    Box::pin(async move { report(&credentials, &nodes, &client).await })
}

async fn sync_inner(credentials: &LiveCredentials, client: Option<&kube::Client>) -> Result<bool> {
    let is_disconnected = client.is_none();
    if !is_disconnected {
        credentials.rebind_serving_certificate().await?;
    }
    let client = match client {
        Some(client) => client.clone(),
        None => remote_with_tls(
            credentials.servers(),
            credentials.identity().trust.client(None)?,
            None,
            &user_agent("renewal"),
        )?,
    };
    let request = async {
        let response = client.send(http::Request::get(expired_certs::PATH).body(Body::empty())?).await?;
        // A node whose clock is behind has no other way to learn that its certificate has expired.
        let date = response.headers().get(http::header::DATE).filter(|_| is_disconnected);
        if let Some(time) = date.and_then(|date| DateTimeParser::new().parse_timestamp(date.as_bytes()).ok())
        {
            credentials.identity().trust.clock().observe(time.into());
        }
        anyhow::ensure!(response.status().is_success(), "the server responded with {}", response.status());
        let body = response.into_body().collect_bytes().await?;
        anyhow::Ok(serde_json::from_slice::<Option<NodeTrust>>(&body)?)
    };
    let Some(trust) = timeout(REQUEST_TIMEOUT, request).await?? else { return Ok(true) };
    let apply = async {
        credentials.set_ca_bundle(&trust.ca_bundle).await?;
        let Some(issuer) = &trust.issuer else { return Ok(false) };
        credentials.renew_unless_issued_by(issuer).await
    };
    apply
        .await
        .inspect_err(|error| tracing::warn!(error = format!("{error:#}"), "failed to apply CA rotation"))
}

/// Keeps the certificate annotations of the agent's Node up to date.
async fn report(credentials: &LiveCredentials, nodes: &Informer<Node>, client: &kube::Client) {
    let mut certificates = credentials.subscribe();
    let mut node_changes = nodes.revision();
    loop {
        let current = certificates.borrow_and_update().clone();
        node_changes.mark_unchanged();
        if let Some(node) = nodes.get(None, credentials.node_name())
            && let Err(error) = update_annotations(client, &node, &current).await
        {
            tracing::warn!(error = format!("{error:#}"), "failed to report node certificates");
            sleep(RETRY_DELAY).await;
            continue;
        }
        tokio::select! {
            Ok(()) = certificates.changed() => {}
            Ok(()) = node_changes.changed() => {}
            else => return,
        }
    }
}

/// Records on `node` which CA issued its certificates, and the key with which it can prove its identity later.
async fn update_annotations(client: &kube::Client, node: &Node, certificates: &Certificates) -> Result<()> {
    let client_pem = &certificates.client.cert_pem;
    let serving_pem = &certificates.serving.cert_pem;
    let mut issuers = vec![tls::issuer_name(client_pem)?, tls::issuer_name(serving_pem)?];
    issuers.dedup();
    let annotations = BTreeMap::from([
        (CERTIFICATE_ISSUER, issuers.join(",")),
        (CLIENT_KEY_SHA256, tls::key_sha256(client_pem)?),
    ]);
    if annotations.iter().all(|(key, value)| node.annotations().get(*key) == Some(value)) {
        return Ok(());
    }
    Ok(annotate(client, &node.name_any(), &annotations).await?)
}

/// Sets annotations on a Node.
///
/// # Errors
/// If the Node cannot be patched.
pub async fn annotate(
    client: &kube::Client,
    node: &str,
    annotations: &BTreeMap<&str, String>,
) -> kube::Result<()> {
    let patch = Patch::Merge(json!({ "metadata": { "annotations": annotations } }));
    Api::<Node>::all(client.clone()).patch(node, &PatchParams::default(), &patch).await.map(drop)
}
