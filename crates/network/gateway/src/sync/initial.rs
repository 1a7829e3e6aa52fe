//! Waits for everything that routes depend on, so that the first table built from the cluster has no gaps.

use std::time::Duration;

use coracle_client::{Informer, Informers};
use coracle_network_client::gateway_informers::{self, GatewayApi};
use coracle_objects::gateway::NAMESPACE;
use coracle_routing::gateway::copies;
use k8s_openapi::api::core::v1::{Namespace, Node, Secret, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::{Ingress, IngressClass, NetworkPolicy};

use super::secrets::SecretWatch;

/// How long the first table waits for certificates. Without them, clients get a self-signed one.
const SECRETS_TIMEOUT: Duration = Duration::from_secs(2);

/// The optional informers, synced.
pub(super) struct InitialState {
    pub(super) gateway_api: Option<GatewayApi>,
    pub(super) secrets: Option<Informer<Secret>>,
}

/// Waits for the informers. If the gateway `has_certificates`, a timeout must not discard them.
pub(super) async fn load(
    client: &kube::Client,
    informers: &Informers,
    secret_watch: &SecretWatch,
    has_certificates: bool,
) -> InitialState {
    informers.get::<Node>().synced().await;
    informers.get::<Service>().synced().await;
    informers.get::<EndpointSlice>().synced().await;
    informers.get::<NetworkPolicy>().synced().await;
    informers.get::<Ingress>().synced().await;
    informers.get::<IngressClass>().synced().await;
    // Without these objects, Ingresses would get the hosts of Gateways.
    let gateway_api = if gateway_informers::is_used(client, informers).await {
        Some(GatewayApi::start(client, informers).await)
    } else {
        None
    };
    let mut revoked = secret_watch.revocations();
    let secrets = tokio::select! {
        // A node without access must not start the watch.
        biased;
        Some(_) = revoked.next() => None,
        secrets = load_secrets(informers, secret_watch) => secrets,
        () = tokio::time::sleep(SECRETS_TIMEOUT), if !has_certificates => None,
    };
    InitialState { gateway_api, secrets }
}

async fn load_secrets(informers: &Informers, secret_watch: &SecretWatch) -> Option<Informer<Secret>> {
    let namespaces = informers.get::<Namespace>().filtered(copies::is_readable_by_gateways);
    namespaces.synced().await;
    let secrets = namespaces.get(None, NAMESPACE).map(|_| secret_watch.start())?;
    secrets.synced().await;
    Some(secrets)
}
