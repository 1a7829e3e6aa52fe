//! Leader election on a Lease (coordination.k8s.io/v1).
//!
//! The rules are client-go's: a candidate acquires a lease that is unheld, that it already holds, or whose
//! record has not changed for a lease duration by the candidate's own clock (clocks of different machines are
//! never compared). A leader renews; one that could not renew for the renew deadline stops its work before
//! anyone else can start. On shutdown the work is stopped first, then the lease is released so that a
//! successor need not wait.

use std::future::Future;
use std::time::Duration;

use coracle_metrics::{Component, Gauge, Registration, Registry, metrics};
use futures::future::BoxFuture;
use jiff::Timestamp;
use k8s_openapi::api::coordination::v1::{Lease, LeaseSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{MicroTime, ObjectMeta};
use kube::api::PostParams;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::Api;

/// How much longer the only server of a cluster holds a lease, and waits between renewals.
const SOLE_EXTENSION: Duration = Duration::from_secs(60);
/// The annotation that names the holder of an extension. Other candidates may use the same duration without one.
const EXTENDED_BY: &str = "coracle.dev/extended-by";

/// How long leadership lasts and how often it is renewed; the defaults are client-go's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Durations {
    /// How long candidates wait after the last observed change before taking over the lease.
    pub lease: Duration,
    /// How long a leader tries to renew before it gives up. Must be shorter than `lease`.
    pub renew_deadline: Duration,
    /// Interval between attempts to acquire or renew. Must be shorter than `renew_deadline`.
    pub retry: Duration,
}

impl Default for Durations {
    fn default() -> Self {
        Durations {
            lease: Duration::from_secs(15),
            renew_deadline: Duration::from_secs(10),
            retry: Duration::from_secs(2),
        }
    }
}

/// Why an elector stopped before shutdown.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The lease could not be renewed in time, or another candidate holds it. The work was stopped.
    #[error("{identity} lost leader lease {lease}: {reason}")]
    Lost {
        /// The lease as `namespace/name`.
        lease: String,
        /// The identity of the former leader.
        identity: String,
        /// Why the last renewal failed.
        reason: String,
    },
    /// The durations contradict one another.
    #[error(
        "invalid leader election durations: expected 1s <= retry period < renew deadline < lease duration"
    )]
    Durations,
}

metrics! {
    pub(crate) struct ElectionMetrics {
        /// 1 if this process holds the leader Lease of this name, and 0 if it is on standby.
        is_leader: Gauge("leader_election_master_status", ["name"]),
    }
}

/// A candidate for one lease.
pub struct Elector {
    api: Api<Lease>,
    namespace: String,
    name: String,
    identity: String,
    durations: Durations,
    is_sole_server: Option<Box<dyn Fn() -> bool + Send + Sync>>,
    observed: Option<Observed>,
    is_leader: Gauge,
    _registration: Option<Registration>,
}

/// The last observed Lease record, and when it was first observed.
struct Observed {
    lease: Lease,
    since: Instant,
    is_own_write: bool,
}

/// The result of one attempt to acquire or renew.
enum Attempt {
    Leading,
    HeldBy(String),
    Failed(String),
}

impl Elector {
    /// A candidate known as `identity` for the Lease `namespace/name`.
    #[must_use]
    pub fn new(
        client: kube::Client,
        namespace: &str,
        name: &str,
        identity: &str,
        durations: Durations,
    ) -> Self {
        Elector {
            api: Api::namespaced(client, namespace),
            namespace: namespace.to_owned(),
            name: name.to_owned(),
            identity: identity.to_owned(),
            durations,
            is_sole_server: None,
            observed: None,
            is_leader: Gauge::default(),
            _registration: None,
        }
    }

    /// Reports in the metrics of `component` whether this candidate is the leader.
    #[must_use]
    pub fn with_metrics(self, registry: &Registry, component: Component) -> Self {
        let metrics = ElectionMetrics::default();
        let is_leader = metrics.is_leader.with([&self.name]);
        Self { is_leader, _registration: Some(registry.register(component, metrics)), ..self }
    }

    /// Extends the lease and renews it less often while `is_sole_server` holds, because each renewal is a disk write.
    ///
    /// The function must return `false` before another server can campaign. Servers can therefore ignore each other's
    /// extensions, so that failovers and restores are not delayed. Other candidates honor them.
    #[must_use]
    pub fn with_sole_server_check(self, is_sole_server: impl Fn() -> bool + Send + Sync + 'static) -> Self {
        Self { is_sole_server: Some(Box::new(is_sole_server)), ..self }
    }

    /// Acquires the lease, runs `work` while leading, and releases the lease after `shutdown`. The token
    /// passed to `work` is canceled when it must stop; renewal continues until it returns or the renew
    /// deadline passes.
    ///
    /// # Errors
    /// [`Error::Lost`] if leadership was lost; the caller decides whether to campaign again.
    pub async fn run<F, Fut>(&mut self, shutdown: CancellationToken, work: F) -> Result<(), Error>
    where
        F: FnOnce(CancellationToken) -> Fut,
        Fut: Future<Output = ()>,
    {
        let Durations { lease, renew_deadline, retry } = self.durations;
        if retry >= renew_deadline || renew_deadline >= lease || lease < Duration::from_secs(1) {
            return Err(Error::Durations);
        }
        if !self.acquire(&shutdown).await {
            return Ok(());
        }
        tracing::info!(lease = %self.label(), identity = %self.identity, "acquired leader lease");
        let stop = shutdown.child_token();
        let outcome = {
            let leading = self.is_leader.clone().track();
            let mut work = std::pin::pin!(work(stop.clone()));
            let lost = tokio::select! {
                () = &mut work => None,
                reason = self.renew_until_lost() => Some(reason),
            };
            drop(leading);
            if lost.is_some() {
                stop.cancel();
                work.await;
            }
            lost
        };
        match outcome {
            None => {
                self.release().await;
                Ok(())
            }
            Some(reason) => Err(Error::Lost { lease: self.label(), identity: self.identity.clone(), reason }),
        }
    }

    /// Runs `work` during every term of leadership, until `shutdown`. After losing the lease, as in an API
    /// outage, it stops the work and campaigns again, so the process need not exit.
    ///
    /// # Errors
    /// The error of `work`, or [`Error::Durations`].
    pub async fn run_every_term<F, Fut, E>(
        &mut self,
        shutdown: CancellationToken,
        mut work: F,
    ) -> Result<(), E>
    where
        F: FnMut(CancellationToken) -> Fut,
        Fut: Future<Output = Result<(), E>>,
        E: From<Error>,
    {
        loop {
            let mut outcome = Ok(());
            let term = self.run(shutdown.clone(), |stop| async { outcome = work(stop).await });
            match (term.await, outcome) {
                (_, Err(error)) => return Err(error),
                (Ok(()), Ok(())) => return Ok(()),
                (Err(lost @ Error::Lost { .. }), Ok(())) if !shutdown.is_cancelled() => {
                    tracing::warn!(%lost, "lost leadership, rejoining the election");
                }
                (Err(Error::Lost { .. }), Ok(())) => return Ok(()),
                (Err(error), Ok(())) => return Err(error.into()),
            }
        }
    }

    /// Retries until the lease is acquired (`true`) or until shutdown (`false`). This step and the following
    /// ones are boxed so that callers of the generic [`Self::run`] do not compile them again.
    fn acquire<'a>(&'a mut self, shutdown: &'a CancellationToken) -> BoxFuture<'a, bool> {
        Box::pin(self.acquire_inner(shutdown))
    }

    async fn acquire_inner(&mut self, shutdown: &CancellationToken) -> bool {
        loop {
            let result = tokio::select! {
                () = shutdown.cancelled() => return false,
                result = self.try_acquire_or_renew() => result,
            };
            let wait = match result {
                Attempt::Leading => return true,
                Attempt::HeldBy(holder) => {
                    tracing::debug!(lease = %self.label(), %holder, "waiting to acquire leader lease");
                    self.time_to_expiry().min(self.durations.retry)
                }
                Attempt::Failed(reason) => {
                    tracing::debug!(lease = %self.label(), %reason, "failed to acquire leader lease");
                    self.durations.retry
                }
            };
            let wait = wait.max(Duration::from_millis(1));
            tokio::select! {
                () = shutdown.cancelled() => return false,
                () = tokio::time::sleep(jittered(wait)) => {}
            }
        }
    }

    /// Renews every retry period. Returns the reason once the lease is lost or the renew deadline passes.
    fn renew_until_lost(&mut self) -> BoxFuture<'_, String> {
        Box::pin(self.renew_until_lost_inner())
    }

    async fn renew_until_lost_inner(&mut self) -> String {
        loop {
            tokio::time::sleep(self.durations.retry).await;
            let deadline = Instant::now() + self.durations.renew_deadline;
            let mut why = "the API server did not respond".to_owned();
            loop {
                match tokio::time::timeout_at(deadline, self.try_acquire_or_renew()).await {
                    Ok(Attempt::Leading) => break,
                    Ok(Attempt::HeldBy(holder)) => return format!("lease is held by {holder}"),
                    Ok(Attempt::Failed(reason)) => why = reason,
                    Err(_) => return why,
                }
                if Instant::now() + self.durations.retry >= deadline {
                    return why;
                }
                tokio::time::sleep(self.durations.retry).await;
            }
        }
    }

    async fn try_acquire_or_renew(&mut self) -> Attempt {
        let current = match self.api.get_opt(&self.name).await {
            Ok(current) => current,
            Err(error) => return Attempt::Failed(error.to_string()),
        };
        let result = match current {
            None => self.api.create(&PostParams::default(), &self.record(None)).await,
            Some(current) => {
                self.observe(&current);
                let holder = holder(&current).to_owned();
                if !holder.is_empty() && holder != self.identity && !self.expired() {
                    return Attempt::HeldBy(holder);
                }
                if holder == self.identity && self.can_skip_renewal(&current) {
                    return Attempt::Leading;
                }
                let record = self.record(Some(&current));
                self.api.replace(&self.name, &PostParams::default(), &record).await
            }
        };
        match result {
            Ok(lease) => {
                self.observed = Some(Observed { lease, since: Instant::now(), is_own_write: true });
                Attempt::Leading
            }
            Err(error) => Attempt::Failed(error.to_string()),
        }
    }

    /// Records the Lease, restarting the expiry timer if its spec changed.
    fn observe(&mut self, current: &Lease) {
        let same = self.observed.as_ref().is_some_and(|seen| seen.lease.spec == current.spec);
        if !same {
            self.observed =
                Some(Observed { lease: current.clone(), since: Instant::now(), is_own_write: false });
        }
    }

    fn can_skip_renewal(&self, current: &Lease) -> bool {
        self.is_extended(current)
            && self
                .observed
                .as_ref()
                .is_some_and(|seen| seen.is_own_write && seen.since.elapsed() < self.extension())
    }

    fn extension(&self) -> Duration {
        if self.is_sole_server.as_ref().is_some_and(|is_sole| is_sole()) {
            SOLE_EXTENSION
        } else {
            Duration::ZERO
        }
    }

    fn is_extended(&self, lease: &Lease) -> bool {
        let extender = lease.metadata.annotations.as_ref().and_then(|all| all.get(EXTENDED_BY));
        self.is_sole_server.is_some()
            && extender.is_some_and(|name| name == holder(lease))
            && duration(lease) == self.durations.lease + SOLE_EXTENSION
    }

    fn expired(&self) -> bool {
        self.time_to_expiry().is_zero()
    }

    fn time_to_expiry(&self) -> Duration {
        let Some(seen) = &self.observed else { return Duration::ZERO };
        let lasts = if self.is_extended(&seen.lease) { self.durations.lease } else { duration(&seen.lease) };
        (seen.since + lasts).saturating_duration_since(Instant::now())
    }

    /// Builds the Lease with this candidate as holder.
    fn record(&self, current: Option<&Lease>) -> Lease {
        let now = MicroTime(Timestamp::now());
        let old = current.and_then(|lease| lease.spec.clone()).unwrap_or_default();
        let ours = old.holder_identity.as_deref() == Some(self.identity.as_str());
        let transitions = old.lease_transitions.unwrap_or(0);
        let first = current.is_none();
        let extension = self.extension();
        let spec = LeaseSpec {
            holder_identity: Some(self.identity.clone()),
            lease_duration_seconds: Some(seconds(self.durations.lease + extension)),
            acquire_time: if ours { old.acquire_time.clone() } else { Some(now.clone()) },
            renew_time: Some(now),
            lease_transitions: Some(if ours || first { transitions } else { transitions + 1 }),
            ..old
        };
        let mut lease = self.lease(current, spec);
        if !extension.is_zero() {
            let annotations = lease.metadata.annotations.get_or_insert_default();
            annotations.insert(EXTENDED_BY.to_owned(), self.identity.clone());
        }
        lease
    }

    fn lease(&self, current: Option<&Lease>, spec: LeaseSpec) -> Lease {
        let metadata = match current {
            Some(lease) => lease.metadata.clone(),
            None => ObjectMeta {
                namespace: Some(self.namespace.clone()),
                name: Some(self.name.clone()),
                ..ObjectMeta::default()
            },
        };
        Lease { metadata, spec: Some(spec) }
    }

    /// Releases the lease. A failure is harmless, as it then expires.
    fn release(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(self.release_inner())
    }

    async fn release_inner(&mut self) {
        let Some(seen) = self.observed.take() else { return };
        if holder(&seen.lease) != self.identity {
            return;
        }
        let now = MicroTime(Timestamp::now());
        let old = seen.lease.spec.clone().unwrap_or_default();
        let spec = LeaseSpec {
            holder_identity: Some(String::new()),
            lease_duration_seconds: Some(1),
            acquire_time: Some(now.clone()),
            renew_time: Some(now),
            ..old
        };
        let lease = self.lease(Some(&seen.lease), spec);
        let parameters = PostParams::default();
        let give_up = self.api.replace(&self.name, &parameters, &lease);
        match tokio::time::timeout(self.durations.retry, give_up).await {
            Ok(Ok(_)) => tracing::debug!(lease = %self.label(), "released leader lease"),
            Ok(Err(error)) => {
                tracing::debug!(lease = %self.label(), %error, "failed to release leader lease")
            }
            Err(_) => tracing::debug!(lease = %self.label(), "timed out releasing leader lease"),
        }
    }

    fn label(&self) -> String {
        format!("{}/{}", self.namespace, self.name)
    }
}

fn holder(lease: &Lease) -> &str {
    lease.spec.as_ref().and_then(|spec| spec.holder_identity.as_deref()).unwrap_or_default()
}

fn duration(lease: &Lease) -> Duration {
    let seconds = lease.spec.as_ref().and_then(|spec| spec.lease_duration_seconds).unwrap_or(0);
    Duration::from_secs(u64::try_from(seconds).unwrap_or(0))
}

fn seconds(duration: Duration) -> i32 {
    i32::try_from(duration.as_secs()).unwrap_or(i32::MAX)
}

/// Adds up to 20% jitter, so that candidates do not retry in lockstep.
fn jittered(wait: Duration) -> Duration {
    wait.mul_f64(1.0 + 0.2 * rand::random::<f64>())
}

#[cfg(test)]
mod tests;
