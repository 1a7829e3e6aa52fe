//! Renews this process's certificates before they expire, without a restart.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use coracle_pki::tls::{Identity, validity};
use coracle_pki::{CertRequest, Credential, NodeClock, Pki};
use coracle_util::backoff::Backoff;
use futures::future::{BoxFuture, join_all};
use tokio_util::sync::CancellationToken;

use crate::expiry::{Certificate, CertificatesInUse};

/// Exponential backoff after failed renewals. A node with an expired certificate is offline until one
/// succeeds.
const BACKOFF_MIN: Duration = Duration::from_millis(250);
const BACKOFF_MAX: Duration = Duration::from_secs(60);
/// How often to check the wall clock. Timers stop while a device is suspended, and its clock may be set after
/// startup.
const CLOCK_CHECK: Duration = Duration::from_secs(5);

type IssueFn = Box<dyn Fn() -> BoxFuture<'static, Result<Credential>> + Send + Sync>;

/// Certificates, each with a function that issues the next one and puts it to use.
#[derive(Default)]
pub struct CertRenewer {
    renewals: Vec<Renewal>,
    issued: CertificatesInUse,
    /// Determines when certificates are due.
    pub(crate) clock: Arc<NodeClock>,
}

struct Renewal {
    /// The current certificate's `notBefore` and `notAfter`, in Unix seconds.
    validity: (i64, i64),
    issue: IssueFn,
}

impl std::fmt::Debug for CertRenewer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("CertRenewer").field(&self.renewals.len()).finish()
    }
}

impl CertRenewer {
    /// Registers `credential`, which is renewed and put to use by calling `issue`.
    ///
    /// # Errors
    /// If the credential is malformed.
    pub fn register(
        &mut self,
        credential: &Credential,
        issue: impl Fn() -> BoxFuture<'static, Result<Credential>> + Send + Sync + 'static,
    ) -> Result<()> {
        let validity = validity(&credential.cert_pem)?;
        self.renewals.push(Renewal { validity, issue: Box::new(issue) });
        Ok(())
    }

    /// Issues a certificate from the cluster CA and registers it for renewal.
    ///
    /// # Errors
    /// If a host name is invalid.
    pub fn issue(
        &mut self,
        name: &'static str,
        pki: &Arc<Pki>,
        request: CertRequest,
    ) -> Result<Arc<Identity>> {
        self.issue_with(name, pki, move |pki| Ok(pki.issue(&request)?))
    }

    /// Issues a certificate by calling `issue` and registers it for renewal. `name` identifies it in
    /// [`Self::certificates`].
    ///
    /// # Errors
    /// If `issue` fails.
    pub fn issue_with(
        &mut self,
        name: &'static str,
        pki: &Arc<Pki>,
        issue: impl Fn(&Pki) -> Result<Credential> + Send + Sync + 'static,
    ) -> Result<Arc<Identity>> {
        let first = issue(pki)?;
        let pki = pki.clone();
        let identity = Identity::new(&first)?;
        let in_use = identity.clone();
        self.register(&first, move || {
            let issued =
                issue(&pki).and_then(|credential| Ok(in_use.replace(&credential).map(|()| credential)?));
            Box::pin(async { issued })
        })?;
        self.issued.insert(name, Certificate::Leaf(identity.clone()));
        Ok(identity)
    }

    /// The certificates that this renewer has issued, including later ones.
    #[must_use]
    pub fn certificates(&self) -> &CertificatesInUse {
        &self.issued
    }

    /// Renews each certificate after two thirds of its lifetime, until `stop`.
    ///
    /// # Errors
    /// Never fails: failed renewals are retried.
    pub fn run(self, stop: CancellationToken) -> BoxFuture<'static, Result<()>> {
        Box::pin(self.run_inner(stop))
    }

    async fn run_inner(self, stop: CancellationToken) -> Result<()> {
        let each = join_all(self.renewals.into_iter().map(|renewal| renewal.run(&self.clock)));
        tokio::select! {
            () = stop.cancelled() => {}
            // Completes only if there is nothing to renew; keep running anyway.
            _ = each => stop.cancelled().await,
        }
        Ok(())
    }
}

impl Renewal {
    async fn run(mut self, clock: &NodeClock) {
        let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
        loop {
            let wait = until_due(self.validity, clock.now_s());
            if !wait.is_zero() {
                tokio::time::sleep(wait.min(CLOCK_CHECK)).await;
                continue;
            }
            let renewed = (self.issue)().await.and_then(|credential| Ok(validity(&credential.cert_pem)?));
            match renewed {
                Ok(validity) => {
                    self.validity = validity;
                    backoff.reset();
                    // Avoid a busy loop: with a clock far ahead, the new certificate is due immediately.
                    let is_due = until_due(validity, clock.now_s()).is_zero();
                    tokio::time::sleep(if is_due { BACKOFF_MAX } else { CLOCK_CHECK }).await;
                }
                Err(error) => {
                    tracing::warn!(error = format!("{error:#}"), "failed to renew certificate; retrying");
                    backoff.sleep().await;
                }
            }
        }
    }
}

/// Returns the time until two thirds of the validity period have passed. A certificate that is not valid yet
/// was issued while a clock was ahead, and is due immediately.
fn until_due((not_before, not_after): (i64, i64), now: i64) -> Duration {
    if now < not_before {
        return Duration::ZERO;
    }
    let due = not_before + (not_after - not_before) / 3 * 2;
    Duration::from_secs(u64::try_from(due - now).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use coracle_pki::Usage;

    use super::*;

    #[test]
    fn renewal_is_due_after_two_thirds() {
        assert_eq!(until_due((0, 300), 50), Duration::from_secs(150));
        assert_eq!(until_due((0, 300), 250), Duration::ZERO);
        assert_eq!(until_due((100, 400), 50), Duration::ZERO, "the clock was set back");
    }

    #[tokio::test(start_paused = true)]
    async fn renews_certificate_in_use() {
        let pki = Arc::new(Pki::load_or_create(None).unwrap());
        let (sender, mut issued) = tokio::sync::mpsc::unbounded_channel();
        let mut renewals = CertRenewer::default();
        let request = CertRequest::client("c", None);
        let issue = move |pki: &Pki| {
            let (request, key_pem) = request.to_pkcs10()?;
            // The certificate is backdated by minutes, so most of its lifetime has passed.
            let credential = Credential { cert_pem: pki.sign(&request, Usage::Client, 1)?, key_pem };
            sender.send(())?;
            Ok(credential)
        };
        renewals.issue_with("client", &pki, issue).unwrap();
        issued.recv().await.unwrap();
        let stop = CancellationToken::new();
        let running = tokio::spawn(renewals.run(stop.clone()));
        issued.recv().await.unwrap();
        stop.cancel();
        running.await.unwrap().unwrap();
    }
}
