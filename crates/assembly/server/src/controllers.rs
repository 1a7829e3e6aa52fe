//! Configuration, signers and leader election for the controller manager and the scheduler.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, Result};
use coracle_client::leader::Elector;
use coracle_controllers::{SigningParams, TokenSigner};
use coracle_objects::address_ranges::AddressRanges;
use coracle_pki::tokens::{self, LegacyClaims};
use coracle_pki::{Pki, Usage};
use coracle_util::durable;
use coracle_util::host::host_name;
use tokio_util::sync::CancellationToken;

/// The name of the controller manager's leader Lease in `kube-system`.
pub const CONTROLLER_MANAGER_LEASE: &str = "kube-controller-manager";
/// The name of the scheduler's leader Lease in `kube-system`.
pub const SCHEDULER_LEASE: &str = "kube-scheduler";
/// The user of the controller manager.
pub(crate) const CONTROLLER_MANAGER_USER: &str = "system:kube-controller-manager";

/// Runs `component` while `elector` holds the leadership.
///
/// # Errors
/// If `component` fails or the leadership is lost.
pub async fn run_as_leader<F, Fut, E>(
    mut elector: Elector,
    stop: CancellationToken,
    component: F,
) -> Result<()>
where
    F: FnOnce(CancellationToken) -> Fut,
    Fut: Future<Output = Result<(), E>>,
    E: Into<anyhow::Error>,
{
    let mut outcome = Ok(());
    elector
        .run(stop, |stop| async {
            outcome = component(stop).await.map_err(Into::into);
        })
        .await?;
    outcome
}

/// The default controller configuration of a Coracle cluster.
#[must_use]
pub fn controllers_config(root_ca_pem: &str, ranges: AddressRanges) -> coracle_controllers::Config {
    coracle_controllers::Config {
        version: coracle_api::Version::CURRENT,
        cluster_cidr: ranges.pods,
        node_mask: ranges.node_mask(),
        load_balancer_range: None,
        root_ca_pem: root_ca_pem.to_owned(),
        signer: None,
        token_signer: None,
        acme: None,
        clock: Default::default(),
        last_heartbeat: None,
        metrics: Default::default(),
    }
}

/// Returns a signer for legacy ServiceAccount token Secrets, using the same key as other tokens.
pub fn legacy_token_signer(signer: tokens::Signer) -> TokenSigner {
    Arc::new(move |secret, account| {
        let text = |field: &Option<String>| field.clone().unwrap_or_default();
        let secret = &secret.metadata;
        let account = &account.metadata;
        let claims = LegacyClaims::new(
            &text(&secret.namespace),
            &text(&secret.name),
            &text(&account.name),
            &text(&account.uid),
        );
        signer.issue_legacy(&claims)
    })
}

/// Signs a CSR that the certificate controller has approved.
pub(crate) fn sign_csr(
    pki: &Pki,
    request_pem: &[u8],
    signing: &SigningParams,
) -> Result<String, coracle_pki::Error> {
    let usage = match (signing.client, signing.server) {
        (true, true) => Usage::Both,
        (false, true) => Usage::Server,
        _ => Usage::Client,
    };
    pki.sign_with_uid(
        &String::from_utf8_lossy(request_pem),
        usage,
        signing.lifetime_s,
        signing.node_uid.as_deref(),
    )
}

/// Returns this server's leader election identity. It is persisted, so that a restarted process reclaims its
/// Lease at once, and random, so that equal host names and paths cannot collide. The data directory's lock
/// ensures that only one process uses it.
pub(crate) fn election_identity(dir: Option<&Path>) -> Result<String> {
    let random = || format!("{:032x}", rand::random::<u128>());
    let Some(dir) = dir else { return Ok(format!("{}_{}", host_name(), random())) };
    let path = dir.join("identity");
    let saved = match std::fs::read(&path) {
        // A corrupt identity is replaced.
        Ok(bytes) => {
            String::from_utf8(bytes).ok().map(|text| text.trim().to_owned()).filter(|text| !text.is_empty())
        }
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => None,
        Err(error) => return Err(error).with_context(|| format!("failed to read {}", path.display())),
    };
    if let Some(saved) = saved {
        return Ok(saved);
    }
    let identity = format!("{}_{}", host_name(), random());
    durable::write(&path, &identity).with_context(|| format!("failed to write {}", path.display()))?;
    Ok(identity)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn election_identity_is_stable_and_unique() {
        let one = tempfile::tempdir().unwrap();
        let other = tempfile::tempdir().unwrap();
        let first = election_identity(Some(one.path())).unwrap();
        assert_eq!(election_identity(Some(one.path())).unwrap(), first);
        // Another machine with the same host name may use the same path.
        std::fs::remove_file(one.path().join("identity")).unwrap();
        assert_ne!(election_identity(Some(one.path())).unwrap(), first);
        assert_ne!(election_identity(Some(other.path())).unwrap(), first);
        assert_ne!(election_identity(None).unwrap(), election_identity(None).unwrap());
    }
}
