//! Fault injection for testing API clients: slow or failing requests, expired watches and hanging webhooks.
//!
//! Only resource requests are affected, so the endpoint that clears faults stays reachable. Cluster
//! components are exempt unless a fault names their user.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use coracle_api::faults::{RequestFault, RequestMatch};
use coracle_api::status::Status;
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};

use crate::request::RequestInfo;

/// Maximum number of active faults of each kind.
const FAULTS_MAX: usize = 256;
/// The verbs of requests for resources.
const VERBS: [&str; 8] = ["get", "list", "watch", "create", "update", "patch", "delete", "deletecollection"];

/// The faults of a cluster's API servers. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct Faults(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    requests: Mutex<Vec<RequestFault>>,
    /// Wakes delayed requests when faults are cleared.
    cleared: watch::Sender<()>,
    webhooks: watch::Sender<BTreeSet<String>>,
    watches: Mutex<Vec<OpenWatch>>,
}

#[derive(Debug)]
struct OpenWatch {
    plural: String,
    namespace: Option<String>,
    user: String,
    expire: oneshot::Sender<()>,
}

impl Faults {
    /// Activates a fault. If several match a request, the oldest applies.
    ///
    /// # Errors
    /// 400 if the fault could never take effect, or there are too many.
    pub fn add(&self, fault: RequestFault) -> Result<(), Status> {
        if let Some(verb) = fault.verbs.iter().find(|verb| !VERBS.contains(&verb.as_str())) {
            return Err(Status::bad_request(format!(
                "invalid verb {verb:?}: expected one of {}",
                VERBS.join(", ")
            )));
        }
        if fault.status.map_or(fault.delay_ms == 0, |code| !(400..600).contains(&code))
            || fault.times == Some(0)
        {
            return Err(Status::bad_request(
                "invalid fault: expected a delay or a status from 400 to 599, and a count of at least 1",
            ));
        }
        let mut faults = self.0.requests.lock();
        if faults.len() >= FAULTS_MAX {
            return Err(too_many());
        }
        faults.push(fault);
        Ok(())
    }

    /// Makes calls to an admission webhook hang until they time out.
    ///
    /// # Errors
    /// 400 if there are too many.
    pub fn hang_webhook(&self, name: String) -> Result<(), Status> {
        if self.0.webhooks.borrow().len() >= FAULTS_MAX {
            return Err(too_many());
        }
        self.0.webhooks.send_modify(|names| _ = names.insert(name));
        Ok(())
    }

    /// Closes matching watches with 410 and returns their number.
    pub fn expire_watches(&self, matching: &RequestMatch) -> usize {
        let mut watches = self.0.watches.lock();
        let expired = watches.extract_if(.., |watch| {
            matching.matches(&watch.plural, None, watch.namespace.as_deref(), &watch.user)
        });
        expired.filter_map(|watch| watch.expire.send(()).ok()).count()
    }

    /// Returns the active request faults and the names of hanging webhooks.
    #[must_use]
    pub fn list(&self) -> (Vec<RequestFault>, Vec<String>) {
        (self.0.requests.lock().clone(), self.0.webhooks.borrow().iter().cloned().collect())
    }

    /// Clears all faults. Delayed requests and webhook calls resume.
    pub fn clear(&self) {
        self.0.requests.lock().clear();
        self.0.webhooks.send_replace(BTreeSet::new());
        self.0.cleared.send_replace(());
    }

    /// Whether any request may be delayed or failed.
    pub(crate) fn has_request_faults(&self) -> bool {
        !self.0.requests.lock().is_empty()
    }

    /// Delays or fails a request if a fault matches it.
    pub(crate) async fn inject(&self, info: &RequestInfo, user: &str) -> Result<(), Status> {
        let Some((fault, mut cleared)) = self.take(info, user) else { return Ok(()) };
        let delay = Duration::from_millis(fault.delay_ms);
        if !delay.is_zero() && Box::pin(tokio::time::timeout(delay, cleared.changed())).await.is_ok() {
            return Ok(());
        }
        fault.status.map_or(Ok(()), |code| Err(failure(code)))
    }

    /// The view of the faults that admission gets.
    pub(crate) fn webhook_faults(&self) -> WebhookFaults {
        WebhookFaults(self.0.clone())
    }

    /// Registers a watch. The receiver fires when the watch must expire.
    pub(crate) fn register_watch(&self, info: &RequestInfo, user: &str) -> oneshot::Receiver<()> {
        let (expire, expired) = oneshot::channel();
        let mut watches = self.0.watches.lock();
        // Drop closed watches before the vector reallocates.
        if watches.len() == watches.capacity() {
            watches.retain(|watch| !watch.expire.is_closed());
        }
        let plural = info.plural.clone();
        let namespace = info.namespace.clone();
        watches.push(OpenWatch { plural, namespace, user: user.to_owned(), expire });
        expired
    }

    /// Counts a request against the first fault that matches it.
    fn take(&self, info: &RequestInfo, user: &str) -> Option<(RequestFault, watch::Receiver<()>)> {
        let mut faults = self.0.requests.lock();
        let at = faults.iter().position(|fault| {
            info.is_resource
                && (fault.verbs.is_empty() || fault.verbs.iter().any(|verb| verb == info.verb.as_str()))
                && fault.matching.matches(
                    &info.plural,
                    info.subresource.as_deref(),
                    info.namespace.as_deref(),
                    user,
                )
        })?;
        faults[at].times = faults[at].times.map(|times| times - 1);
        let fault = if faults[at].times == Some(0) { faults.remove(at) } else { faults[at].clone() };
        Some((fault, self.0.cleared.subscribe()))
    }
}

/// A read-only view of [`Faults`]: which webhooks hang.
pub(crate) struct WebhookFaults(Arc<Shared>);

impl WebhookFaults {
    /// Waits while the webhook is set to hang. Returns `false` on timeout.
    pub(crate) async fn wait_for_webhook(&self, name: &str, timeout: Duration) -> bool {
        let mut hanging = self.0.webhooks.subscribe();
        tokio::time::timeout(timeout, hanging.wait_for(|names| !names.contains(name))).await.is_ok()
    }
}

/// Builds a status with the standard reason for `code`.
fn failure(code: u16) -> Status {
    let reason = match code {
        400 => "BadRequest",
        401 => "Unauthorized",
        403 => "Forbidden",
        404 => "NotFound",
        409 => "Conflict",
        410 => "Expired",
        422 => "Invalid",
        429 => "TooManyRequests",
        500 => "InternalError",
        503 => "ServiceUnavailable",
        504 => "Timeout",
        _ => "",
    };
    let status = Status::failure(code, reason, "injected fault");
    if code == 429 { status.with_retry_after(1) } else { status }
}

fn too_many() -> Status {
    Status::bad_request(format!(
        "too many faults of this kind (limit is {FAULTS_MAX}); clear existing faults first"
    ))
}
