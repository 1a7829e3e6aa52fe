//! The lock of each application, and its deployment in progress. Both are in one key of the cluster's store, which
//! exists only while it has either.
//!
//! The journal is not an API object because it names the user as whom any server continues the deployment.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use coracle_api::status::Status;
use coracle_api::user::UserInfo;
use coracle_util::backoff::Backoff;
use coracle_util::fair::Quota;
use futures::future::BoxFuture;
use futures::stream::{BoxStream, StreamExt as _};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout_at};

use crate::id::AppId;
use crate::release::Record;

/// How often a lock is renewed.
const RENEW_PERIOD: Duration = Duration::from_secs(1);
/// A holder cancels its work if it cannot renew its lock for this long.
const RENEW_DEADLINE: Duration = Duration::from_secs(7);
/// A lock that does not change for this long has expired. As in leader election, the clocks need not agree.
const LOCK_DURATION: Duration = Duration::from_secs(10);
/// How long to wait for a lock; 409 on expiry.
const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(30);
/// The pause between attempts to acquire a lock. It doubles up to the maximum.
const PAUSE_MIN: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_millis(100);
/// Tasks that hold or await locks on one server. A namespace gets up to half, and 429 beyond that.
const TASKS_MAX: usize = 1024;

/// A key and its new value, which is `None` if the key was deleted.
pub type JournalChange = (String, Option<Bytes>);

/// The part of the cluster's store that holds the journal. All operations are linearizable.
pub trait JournalStore: Send + Sync {
    /// Reads a key's value and revision.
    fn get<'a>(&'a self, key: &'a str) -> BoxFuture<'a, Result<Option<(Bytes, i64)>, Status>>;

    /// Writes or deletes a key if it has `revision`, which is 0 for an absent key. Returns whether it did.
    fn swap<'a>(
        &'a self,
        key: &'a str,
        revision: i64,
        value: Option<Bytes>,
    ) -> BoxFuture<'a, Result<bool, Status>>;

    /// Yields all keys, and then their changes. The stream closes if the watch fails.
    fn watch(&self) -> BoxFuture<'_, Result<BoxStream<'static, JournalChange>, Status>>;
}

/// A deployment in progress.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Operation {
    pub(crate) record: Record,
    /// The user who makes all writes.
    pub(crate) user: UserInfo,
    /// The UID of the Deployment; `None` until it exists.
    pub(crate) owner: Option<String>,
    /// Whether the image has a tag that a node must resolve first.
    pub(crate) needs_digest: bool,
    /// How many trial pods were created.
    pub(crate) trials: u32,
    /// The number of pods before the release, which an autoscaler may have set.
    pub(crate) previous_replicas: Option<u16>,
    pub(crate) phase: Phase,
}

/// What a deployment is waiting for, or has to do next.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Phase {
    /// The release has to be recorded and started.
    Start,
    /// Waiting for the trial pod to pass its health check.
    Trial,
    /// Waiting for the Deployment to replace its pods.
    Rollout,
    /// Waiting for the certificate of the Ingress.
    Certificate,
    /// The release failed for this reason, and its changes have to be reverted.
    Revert(String),
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct Entry {
    /// A random number that identifies the task with the lock.
    holder: Option<u64>,
    operation: Option<Operation>,
}

/// The journal of all applications. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Journal {
    store: Arc<dyn JournalStore>,
    tasks: Arc<Quota>,
}

/// The lock of one application.
#[derive(Clone)]
pub(crate) struct Lock {
    journal: Journal,
    key: String,
    holder: u64,
}

impl Journal {
    pub(crate) fn new(store: Arc<dyn JournalStore>) -> Self {
        Self { store, tasks: Arc::new(Quota::new(TASKS_MAX)) }
    }

    /// Runs `work` with the application's lock. It runs in a separate task, so it continues if the client
    /// disconnects.
    pub(crate) async fn exclusive<T: Send + 'static>(
        &self,
        id: &AppId,
        work: BoxFuture<'static, Result<T, Status>>,
    ) -> Result<T, Status> {
        self.with_lock(id, None, |_| work).await
    }

    /// Like [`Journal::exclusive`], but `work` can change the operation. With `expected`, it fails with 409 unless that
    /// is the current operation.
    pub(crate) async fn with_lock<T: Send + 'static>(
        &self,
        id: &AppId,
        expected: Option<Operation>,
        work: impl FnOnce(Lock) -> BoxFuture<'static, Result<T, Status>>,
    ) -> Result<T, Status> {
        let busy = || Status::too_many_requests("too many changes in flight, please try again later", 1);
        let share = self.tasks.try_take(&id.namespace, 1).ok_or_else(busy)?;
        let lock = Lock {
            journal: self.clone(),
            key: format!("{}/{}", id.namespace, id.name),
            holder: rand::random(),
        };
        let work = work(lock.clone());
        let task = tokio::spawn(async move {
            let _share = share;
            lock.acquire(expected.as_ref()).await?;
            let result = tokio::select! {
                result = work => result,
                () = lock.renew() => Err(lost()),
            };
            // If this fails, the lock expires.
            let _ = lock.update(&|entry| entry.holder = None).await;
            result
        });
        task.await.map_err(Status::internal)?
    }

    /// Yields the operation of each application, and then every change. Values can repeat.
    pub(crate) async fn watch(&self) -> Result<BoxStream<'static, (AppId, Option<Operation>)>, Status> {
        let decode = |(key, value): JournalChange| {
            let (namespace, name) = key.split_once('/')?;
            let entry = value.map(|value| serde_json::from_slice::<Entry>(&value)).transpose();
            let entry =
                entry.inspect_err(|error| tracing::error!(key, %error, "invalid deployment journal entry"));
            Some((AppId::new(namespace, name).ok()?, entry.ok()?.and_then(|entry| entry.operation)))
        };
        Ok(self.store.watch().await?.filter_map(move |change| std::future::ready(decode(change))).boxed())
    }
}

impl Lock {
    /// Reads the deployment in progress.
    pub(crate) async fn operation(&self) -> Result<Option<Operation>, Status> {
        Ok(self.read().await?.0.operation)
    }

    /// Replaces the deployment in progress, durably.
    pub(crate) async fn save(&self, operation: Option<&Operation>) -> Result<(), Status> {
        self.update(&|entry| entry.operation = operation.cloned()).await
    }

    async fn acquire(&self, expected: Option<&Operation>) -> Result<(), Status> {
        let started_at = Instant::now();
        let mut backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX);
        let mut last_revision = 0;
        let mut changed_at = started_at;
        while started_at.elapsed() < ACQUIRE_TIMEOUT {
            let (entry, revision) = self.read().await?;
            if expected.is_some() && expected != entry.operation.as_ref() {
                break;
            }
            if revision != last_revision {
                last_revision = revision;
                changed_at = Instant::now();
            }
            let is_free = entry.holder.is_none() || changed_at.elapsed() >= LOCK_DURATION;
            if is_free && self.write(revision, &Entry { holder: Some(self.holder), ..entry }).await? {
                return Ok(());
            }
            sleep(backoff.next_delay()).await;
        }
        Err(Status::failure(409, "Conflict", "another operation on the application is in progress"))
    }

    /// Renews the lock, and returns once it may be about to expire.
    async fn renew(&self) {
        let mut deadline = Instant::now() + RENEW_DEADLINE;
        while Instant::now() < deadline {
            sleep(RENEW_PERIOD).await;
            let sent_at = Instant::now();
            if let Ok(Ok(())) = timeout_at(deadline, self.update(&|_| {})).await {
                deadline = sent_at + RENEW_DEADLINE;
            }
        }
    }

    async fn update(&self, change: &(dyn Fn(&mut Entry) + Sync)) -> Result<(), Status> {
        loop {
            let (mut entry, revision) = self.read().await?;
            if entry.holder != Some(self.holder) {
                return Err(lost());
            }
            change(&mut entry);
            if self.write(revision, &entry).await? {
                return Ok(());
            }
        }
    }

    async fn read(&self) -> Result<(Entry, i64), Status> {
        let Some((value, revision)) = self.journal.store.get(&self.key).await? else {
            return Ok((Entry::default(), 0));
        };
        Ok((serde_json::from_slice(&value).map_err(Status::internal)?, revision))
    }

    async fn write(&self, revision: i64, entry: &Entry) -> Result<bool, Status> {
        let is_needed = entry.holder.is_some() || entry.operation.is_some();
        let value = is_needed.then(|| serde_json::to_vec(entry)).transpose().map_err(Status::internal)?;
        self.journal.store.swap(&self.key, revision, value.map(Bytes::from)).await
    }
}

fn lost() -> Status {
    Status::service_unavailable("the operation was interrupted because the server lost access to the store")
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;
    use std::sync::atomic::{AtomicBool, Ordering};

    use futures::FutureExt as _;
    use futures::future::{pending, ready};

    use super::*;

    /// One server's connection to a store with a single key.
    #[derive(Default)]
    struct Connection {
        key: Arc<Mutex<Option<(Bytes, i64)>>>,
        is_broken: AtomicBool,
    }

    impl JournalStore for Connection {
        fn get<'a>(&'a self, _: &'a str) -> BoxFuture<'a, Result<Option<(Bytes, i64)>, Status>> {
            let is_broken = self.is_broken.load(Ordering::Relaxed);
            ready(if is_broken { Err(lost()) } else { Ok(self.key.lock().unwrap().clone()) }).boxed()
        }

        fn swap<'a>(
            &'a self,
            _: &'a str,
            revision: i64,
            value: Option<Bytes>,
        ) -> BoxFuture<'a, Result<bool, Status>> {
            let mut key = self.key.lock().unwrap();
            let is_current = key.as_ref().map_or(0, |key| key.1) == revision;
            if is_current {
                *key = value.map(|value| (value, revision + 1));
            }
            ready(Ok(is_current)).boxed()
        }

        fn watch(&self) -> BoxFuture<'_, Result<BoxStream<'static, JournalChange>, Status>> {
            pending().boxed()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn lock_expires_only_after_its_holder_has_stopped() {
        let id = AppId::new("a", "b").unwrap();
        let connection = Arc::new(Connection::default());
        let first = Journal::new(connection.clone());
        let second =
            Journal::new(Arc::new(Connection { key: connection.key.clone(), ..Connection::default() }));
        let (running, mut stopped) = tokio::sync::mpsc::channel(1);
        let work = async move {
            running.send(()).await.unwrap();
            pending::<Result<(), Status>>().await
        };
        // The client disconnects at once.
        assert!(first.exclusive(&id, work.boxed()).now_or_never().is_none());
        stopped.recv().await.unwrap();
        assert_eq!(second.exclusive(&id, ready(Ok(())).boxed()).await.unwrap_err().code, 409);

        connection.is_broken.store(true, Ordering::Relaxed);
        assert!(second.exclusive(&id, async move { Ok(stopped.is_closed()) }.boxed()).await.unwrap());
        assert!(connection.key.lock().unwrap().is_none());
    }
}
