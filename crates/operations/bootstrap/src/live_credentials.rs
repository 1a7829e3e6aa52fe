//! The credentials of a running agent. Every change is saved to disk, and then applied to new TLS sessions.
//!
//! A change is applied even if it cannot be saved, so that a node with a read-only disk stays connected. After a restart,
//! the node renews its previous certificates again.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use coracle_client::ApiServers;
use coracle_pki::nodes::has_serving_name;
use coracle_pki::tls::{self, Identity};
use coracle_pki::{Credential, TrustBundle, Usage, integrity};
use futures::future::BoxFuture;
use tokio::sync::{Mutex, watch};

use crate::credentials::{NodeCredentials, RenewalError, RenewalReason};
use crate::expiry::{Certificate, CertificatesInUse};
use crate::kubelet_metrics::RenewalMetrics;
use crate::renewal::CertRenewer;

/// Timeout of the request that tests the client certificate.
const PROBE_TIMEOUT: Duration = Duration::from_secs(15);

/// What a node's TLS configurations refer to. All parts can be replaced while in use.
#[derive(Clone, Debug)]
pub struct NodeIdentity {
    /// For outgoing connections to servers and nodes.
    pub client: Arc<Identity>,
    /// For incoming connections.
    pub serving: Arc<Identity>,
    /// The cluster's CAs.
    pub trust: Arc<TrustBundle>,
}

impl NodeIdentity {
    /// A configuration for connecting to servers and other nodes.
    ///
    /// # Errors
    /// If rustls rejects the settings.
    pub fn client_tls(&self) -> Result<rustls::ClientConfig, coracle_pki::Error> {
        self.trust.client(Some(&self.client))
    }

    /// The certificates, for reporting their expiry.
    #[must_use]
    pub fn certificates(&self) -> CertificatesInUse {
        let certificates = CertificatesInUse::default();
        certificates.insert("ca", Certificate::TrustBundle(self.trust.clone()));
        certificates.insert("kubelet-client", Certificate::Leaf(self.client.clone()));
        certificates.insert("kubelet-serving", Certificate::Leaf(self.serving.clone()));
        certificates
    }
}

/// The result of [`LiveCredentials::request_readmission`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Readmission {
    /// The servers accept the node's certificate.
    Admitted,
    /// An administrator has yet to approve the request, as this message from the server explains.
    Pending(String),
}

/// A node's current certificates.
#[derive(Clone, Debug)]
pub(crate) struct Certificates {
    pub(crate) client: Credential,
    pub(crate) serving: Credential,
}

/// Renews a node's certificates and replaces its CAs.
#[derive(Debug)]
pub struct LiveCredentials {
    saved: NodeCredentials,
    identity: NodeIdentity,
    current: watch::Sender<Certificates>,
    /// Serializes changes, so that the files and the identity agree.
    changing: Mutex<()>,
    metrics: RenewalMetrics,
}

impl LiveCredentials {
    /// Puts `saved` to use, and registers its certificates with `renewals`.
    ///
    /// # Errors
    /// If a certificate is malformed.
    pub fn new(saved: &NodeCredentials, renewals: &mut CertRenewer) -> Result<Arc<Self>> {
        let client = saved.client.clone();
        let serving = saved.serving.clone();
        let identity = NodeIdentity {
            client: Identity::new(&client)?,
            serving: Identity::new(&serving)?,
            trust: saved.trust.clone(),
        };
        saved.trust.clock().set_own_certificate(identity.client.clone());
        renewals.clock = Arc::clone(saved.trust.clock());
        let current = watch::Sender::new(Certificates { client, serving });
        let live = Arc::new(Self {
            saved: saved.clone(),
            identity,
            current,
            changing: Mutex::default(),
            metrics: RenewalMetrics::default(),
        });
        for (usage, credential) in [(Usage::Client, &saved.client), (Usage::Server, &saved.serving)] {
            let live = live.clone();
            renewals.register(credential, move || {
                let live = live.clone();
                Box::pin(async move { live.renew(usage, RenewalReason::Routine).await })
            })?;
        }
        Ok(live)
    }

    /// The identity for the node's TLS configurations.
    #[must_use]
    pub fn identity(&self) -> &NodeIdentity {
        &self.identity
    }

    /// The counters of failed renewals, for the node's registry.
    #[must_use]
    pub fn metrics(&self) -> RenewalMetrics {
        self.metrics.clone()
    }

    pub(crate) fn node_name(&self) -> &str {
        self.saved.node_name()
    }

    pub(crate) fn servers(&self) -> &ApiServers {
        &self.saved.servers
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Certificates> {
        self.current.subscribe()
    }

    /// Trusts the CAs in `pem` from now on.
    pub(crate) async fn set_ca_bundle(&self, pem: &str) -> Result<()> {
        let _changing = self.changing.lock().await;
        if self.identity.trust.pem() != pem {
            TrustBundle::new(pem)?;
            warn_if_unsaved(self.saved.save_ca_bundle(pem));
            self.identity.trust.replace(pem)?;
            tracing::info!("updated trusted cluster CAs");
        }
        Ok(())
    }

    /// Renews the certificates that the CA named `issuer` did not issue. Returns whether all come from it now.
    pub(crate) async fn renew_unless_issued_by(&self, issuer: &str) -> Result<bool> {
        let Certificates { client, serving } = self.current.borrow().clone();
        let is_current =
            |credential: &Credential| tls::issuer_name(&credential.cert_pem).map(|name| name == issuer);
        let reason = match integrity::is_signed_by(&client.cert_pem, &self.identity.trust.pem()) {
            true => RenewalReason::CaRotated,
            false => RenewalReason::CaRetired,
        };
        for (usage, credential) in [(Usage::Client, client), (Usage::Server, serving)] {
            if !is_current(&credential)? && !is_current(&self.renew(usage, reason).await?)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Asks for a new client certificate if the servers reject this one, as they do after a restore that has lost the
    /// Node. Call it while the node cannot connect.
    ///
    /// # Errors
    /// If no server responds, or the node was revoked.
    pub fn request_readmission(&self) -> BoxFuture<'_, Result<Readmission>> {
        Box::pin(async move {
            let presented = self.current.borrow().client.clone();
            let client = self.saved.api_client(Some(&presented))?;
            match tokio::time::timeout(PROBE_TIMEOUT, client.apiserver_version()).await? {
                Err(kube::Error::Api(status)) if status.code == 401 => {}
                response => return Ok(response.map(|_| Readmission::Admitted)?),
            }
            match self.renew(Usage::Client, RenewalReason::NodeLost).await {
                Ok(_) => Ok(Readmission::Admitted),
                Err(error) if error.downcast_ref().is_some_and(|error: &RenewalError| error.is_pending) => {
                    Ok(Readmission::Pending(error.to_string()))
                }
                Err(error) => Err(error),
            }
        })
    }

    /// Renews the serving certificate if it is bound to another Node than the client certificate, as after a readmission,
    /// or lacks the name that servers and nodes verify.
    pub(crate) async fn rebind_serving_certificate(&self) -> Result<()> {
        let Certificates { client, serving } = self.current.borrow().clone();
        let has_same_node = tls::subject_uid(&client.cert_pem)? == tls::subject_uid(&serving.cert_pem)?;
        if !has_same_node || !has_serving_name(&serving.cert_pem, self.node_name())? {
            self.renew(Usage::Server, RenewalReason::Routine).await?;
        }
        Ok(())
    }

    async fn renew(&self, usage: Usage, reason: RenewalReason) -> Result<Credential> {
        let _changing = self.changing.lock().await;
        let presented = self.current.borrow().client.clone();
        let renewed = self.saved.renew_certificate(usage, &presented, reason).await;
        let renewed = renewed.inspect_err(|_| self.metrics.record_failure(usage))?;
        warn_if_unsaved(self.saved.save_certificate(usage, &renewed));
        if usage == Usage::Client {
            self.identity.client.replace(&renewed)?;
            self.current.send_modify(|current| current.client = renewed.clone());
        } else {
            self.identity.serving.replace(&renewed)?;
            self.current.send_modify(|current| current.serving = renewed.clone());
        }
        Ok(renewed)
    }
}

fn warn_if_unsaved(saved: Result<()>) {
    if let Err(error) = saved {
        tracing::warn!(error = format!("{error:#}"), "failed to save the node's new certificates");
    }
}
