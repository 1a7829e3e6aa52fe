//! Limits what the Runs of one application, or of one namespace's modules, hold on the servers.
//!
//! Each server counts the stored Runs and its own requests in flight. So a limit holds across servers, and can be exceeded
//! only by the requests that other servers are storing at that moment. Executing runs are limited by their pods.

use std::collections::HashMap;
use std::sync::Arc;

use coracle_api::status::Status;
use coracle_apps_types::{Run, RunFile, RunKind};
use coracle_client::{Delta, Subscription};
use coracle_hint::Message;
use parking_lot::Mutex;

/// A request that would exceed one of these gets 429.
pub(crate) const LIMITS: Usage = Usage { waiting: 1000, store_bytes: 64 << 20, registry_bytes: 1 << 30 };
/// The size of a Run without its variable fields, and that of the pod in its task.
const RUN_BYTES: usize = 1 << 10;
const POD_BYTES: usize = 2 << 10;
/// What any data in the registry counts as. A namespace has room for 10,000 images, and deployments need some of it.
const DATA_BYTES_MIN: u64 = 512 << 10;
/// The size of a list item without its text.
const ITEM_BYTES: usize = 32;

/// What some Runs hold.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Usage {
    /// The number that wait for a pod.
    waiting: u64,
    store_bytes: u64,
    registry_bytes: u64,
}

/// The Runs that share limits. An application's commands are separate, so that the run role cannot block them.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Collection {
    namespace: Option<String>,
    app_uid: Option<String>,
    kind: RunKind,
}

/// The usage of every collection that has any.
#[derive(Default)]
pub(crate) struct Usages(Mutex<HashMap<Collection, Usage>>);

/// Counts a Run that is not stored yet.
pub(crate) struct Reservation {
    usages: Arc<Usages>,
    collection: Collection,
    usage: Usage,
}

impl Usage {
    pub(crate) fn of(run: &Run) -> Self {
        let listed = |files: &[RunFile]| files.iter().map(|file| ITEM_BYTES + file.path.len()).sum::<usize>();
        let output = &run.status.output;
        let mut store_bytes = RUN_BYTES + listed(&output.files);
        store_bytes += run.status.message.as_ref().map_or(0, String::len);
        store_bytes += output.stdout.content.0.len() + output.stderr.content.0.len();
        let mut registry_bytes = output.data.as_ref().map_or(0, |data| data.size);

        if let Some(task) = &run.spec.task {
            let texts = task.args.iter().chain(task.env.keys()).chain(task.env.values());
            store_bytes += POD_BYTES + task.stdin.0.len() + listed(&task.files);
            store_bytes += texts.map(|text| ITEM_BYTES + text.len()).sum::<usize>();
            registry_bytes += task.files.iter().map(|file| file.size).sum::<u64>();
        }
        if registry_bytes > 0 {
            registry_bytes = registry_bytes.max(DATA_BYTES_MIN);
        }
        let is_waiting = !run.is_finished() && run.status.attempt.is_none();
        Self { waiting: is_waiting.into(), store_bytes: store_bytes as u64, registry_bytes }
    }

    pub(crate) fn plus(self, other: Self) -> Self {
        self.combine(other, u64::saturating_add)
    }

    pub(crate) fn minus(self, other: Self) -> Self {
        self.combine(other, u64::saturating_sub)
    }

    /// Whether it takes more bytes than the limits divided by `divisor`.
    pub(crate) fn exceeds_bytes(self, divisor: u64) -> bool {
        self.store_bytes > LIMITS.store_bytes / divisor
            || self.registry_bytes > LIMITS.registry_bytes / divisor
    }

    fn combine(self, other: Self, operation: fn(u64, u64) -> u64) -> Self {
        Self {
            waiting: operation(self.waiting, other.waiting),
            store_bytes: operation(self.store_bytes, other.store_bytes),
            registry_bytes: operation(self.registry_bytes, other.registry_bytes),
        }
    }
}

impl Collection {
    pub(crate) fn of(run: &Run) -> Self {
        Self {
            namespace: run.metadata.namespace.clone(),
            app_uid: run.spec.app_uid.clone(),
            kind: run.spec.kind,
        }
    }
}

impl Usages {
    /// Counts the stored Runs until the informer stops.
    pub(crate) async fn follow(self: Arc<Self>, mut changes: Subscription<Run>) {
        while let Some(change) = changes.next().await {
            let (old, new) = match &change {
                Delta::Added(new) => (Usage::default(), Usage::of(new)),
                Delta::Updated { old, new } => (Usage::of(old), Usage::of(new)),
                Delta::Deleted(old) => (Usage::of(old), Usage::default()),
            };
            self.replace(Collection::of(change.object()), old, new);
        }
    }

    /// Counts a new Run; 429 if it does not fit.
    pub(crate) fn reserve(self: &Arc<Self>, run: &Run) -> Result<Reservation, Status> {
        let collection = Collection::of(run);
        let usage = Usage::of(run);
        let total = self.replace(collection.clone(), Usage::default(), usage);
        let reservation = Reservation { usages: Arc::clone(self), collection, usage };

        if total.waiting > LIMITS.waiting {
            return Err(Status::too_many_requests(
                format!("{} runs are waiting to start", LIMITS.waiting),
                1,
            ));
        }
        if total.exceeds_bytes(1) {
            let message =
                Message::new("too many runs, or too much of their input and output, have not expired yet");
            return Err(Status::too_many_requests(message.hint("use a shorter retention").to_string(), 60));
        }
        Ok(reservation)
    }

    /// Returns the new total.
    fn replace(&self, collection: Collection, old: Usage, new: Usage) -> Usage {
        let mut totals = self.0.lock();
        let total = totals.remove(&collection).unwrap_or_default().plus(new).minus(old);
        if total != Usage::default() {
            totals.insert(collection, total);
        }
        total
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.usages.replace(self.collection.clone(), self.usage, Usage::default());
    }
}

#[cfg(test)]
mod tests {
    use coracle_apps_types::RunTask;
    use k8s_openapi::ByteString;

    use super::*;

    fn run(kind: RunKind, stdin_bytes: usize) -> Run {
        let mut run = Run::default();
        run.spec.kind = kind;
        run.spec.task = Some(RunTask { stdin: ByteString(vec![0; stdin_bytes]), ..RunTask::default() });
        run
    }

    // Threat model: Runs
    #[test]
    fn a_full_collection_rejects_only_its_own_runs() {
        for (stdin_bytes, expected) in [(0, 1000), (1 << 20, 63)] {
            let usages = Arc::new(Usages::default());
            let job = run(RunKind::Job, stdin_bytes);
            let mut held: Vec<_> = std::iter::from_fn(|| usages.reserve(&job).ok()).take(2000).collect();
            assert_eq!(held.len(), expected);
            assert_eq!(usages.reserve(&job).err().map(|status| status.code), Some(429));
            assert!(usages.reserve(&run(RunKind::Command, stdin_bytes)).is_ok());

            held.pop();
            assert!(usages.reserve(&job).is_ok());
            drop(held);
            assert!(usages.0.lock().is_empty());
        }
    }
}
