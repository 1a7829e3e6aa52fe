//! TLS for the API host (decision 65).
//!
//! The issuer stores the host's certificate and its ACME challenge in Secrets that nodes cannot read. Every server
//! watches both, since the CA and clients may connect to any of them.

use std::convert::Infallible;
use std::sync::Arc;

use anyhow::{Context as _, Result};
use coracle_apiserver::config::TlsSelector;
use coracle_client::{Delta, Informers};
use coracle_controllers::{API_NAMESPACE, API_SECRET};
use coracle_pki::Credential;
use coracle_pki::tls::{self, Identity, TlsPolicy};
use coracle_routing::gateway::challenges;
use coracle_routing::gateway::copies::{CERTIFICATE, PRIVATE_KEY};
use k8s_openapi::api::core::v1::Secret;
use rustls::ServerConfig;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// The TLS settings from one Secret; `None` while it is missing.
type Slot = watch::Sender<Option<Arc<ServerConfig>>>;

/// The API host of one server.
#[derive(Debug)]
pub(crate) struct ApiHost {
    pub(crate) name: String,
    policy: TlsPolicy,
    certificate: Slot,
    challenge: Slot,
}

impl ApiHost {
    pub(crate) fn new(name: String, policy: TlsPolicy) -> Arc<Self> {
        Arc::new(Self { name, policy, certificate: Slot::default(), challenge: Slot::default() })
    }

    /// Selects this host's settings by the TLS server name.
    pub(crate) fn selector(self: Arc<Self>) -> TlsSelector {
        Arc::new(move |hello| {
            if !hello.server_name()?.eq_ignore_ascii_case(&self.name) {
                return None;
            }
            let slot = if tls::is_acme_validation(hello) { &self.challenge } else { &self.certificate };
            slot.borrow().clone()
        })
    }

    /// Waits until this server has a certificate for the host.
    pub(crate) async fn certified(&self) {
        // The sender is `self`, so this cannot fail.
        let _ = self.certificate.subscribe().wait_for(Option::is_some).await;
    }

    /// Follows the Secrets until `shutdown`.
    pub(crate) async fn run(
        self: Arc<Self>,
        informers: Informers,
        shutdown: CancellationToken,
    ) -> Result<(), Infallible> {
        let challenge_secret = challenges::secret_name(&self.name);
        // Clients are not asked for a certificate, which would make browsers show a dialog.
        let serving = |credential: &Credential| {
            Ok(tls::rotating_server(&Identity::new(credential)?, None, &self.policy)?)
        };
        let validating = |credential: &Credential| {
            tls::acme_challenge_server(credential.cert_pem.as_bytes(), credential.key_pem.as_bytes())
                .context("invalid ACME challenge")
        };

        let following = futures::future::join(
            follow(&informers, API_SECRET, &self.certificate, &serving),
            follow(&informers, &challenge_secret, &self.challenge, &validating),
        );
        shutdown.run_until_cancelled(following).await;
        Ok(())
    }
}

/// Keeps `slot` in sync with a Secret. An invalid Secret does not replace working settings.
async fn follow(
    informers: &Informers,
    name: &str,
    slot: &Slot,
    configure: &(dyn Fn(&Credential) -> Result<ServerConfig> + Sync),
) {
    let fields = format!("metadata.namespace={API_NAMESPACE},metadata.name={name}");
    let mut changes = informers.get_filtered::<Secret>(None, Some(&fields)).subscribe();
    while let Some(change) = changes.next().await {
        if let Delta::Deleted(_) = change {
            slot.send_replace(None);
            continue;
        }
        match credential(change.object()).and_then(|credential| configure(&credential)) {
            Ok(config) => drop(slot.send_replace(Some(Arc::new(config)))),
            Err(error) => tracing::warn!("failed to load Secret {API_NAMESPACE}/{name}: {error:#}"),
        }
    }
}

fn credential(secret: &Secret) -> Result<Credential> {
    let text = |key: &str| {
        let value = secret.data.as_ref().and_then(|data| data.get(key));
        let value = value.with_context(|| format!("missing key {key}"))?;
        anyhow::Ok(String::from_utf8_lossy(&value.0).into_owned())
    };
    Ok(Credential { cert_pem: text(CERTIFICATE)?, key_pem: text(PRIVATE_KEY)? })
}
