//! What the node knows about one worker, and its calls to it.

use std::collections::{HashMap, HashSet};
use std::io;
use std::os::fd::BorrowedFd;
use std::path::PathBuf;
use std::sync::atomic::AtomicI64;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use coracle_containers::backend::{ContainerLimits, Launch, PodParts, RUN_IMAGES_MAX};
use coracle_containers::error::ContainerError;
use coracle_file_broker::Grants;
use coracle_images::Digest;
use coracle_util::ipc::{Channel, is_violation};
use coracle_util::lru::{self, LruCache};
use coracle_wasi::account::BudgetUsage;
use coracle_wasi::exit::{Exit, KILLED};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tonic::Code;

use crate::protocol::{MESSAGE_BYTES_MAX, Reply, WorkerCall};
use crate::shared_code::SharedCode;

/// How long a worker may take to reply. It is then killed.
pub(crate) const REPLY_TIMEOUT: Duration = Duration::from_secs(30);

/// How long statistics wait for a worker. They then use its previous values.
pub(crate) const STATS_TIMEOUT: Duration = Duration::from_secs(2);

/// Requests for statistics that one worker gets at a time. Further ones wait.
const STATS_CALLS_MAX: usize = 8;

/// How long a worker that has closed a channel may take to exit, before it is assumed to continue.
const EXIT_DELAY_MAX: Duration = Duration::from_secs(2);

pub(crate) struct WorkerProcess {
    pub(crate) namespace: String,
    pub(crate) control: Channel,
    pub(crate) grants: Grants,
    /// The code that the worker has mapped.
    pub(crate) code: Mutex<HashMap<Digest, Arc<SharedCode>>>,
    /// As of the last ping.
    pub(crate) budget_usage: Mutex<BudgetUsage>,
    pub(crate) stats_calls: Semaphore,
    /// Held while the output of a command is received, which can be large.
    pub(crate) receiving_output: Semaphore,
    /// Canceled when the process must be killed, or has exited.
    pub(crate) ending: CancellationToken,
    /// Canceled when the process has exited.
    pub(crate) exited: CancellationToken,
    pods: Mutex<Vec<Weak<PodEntry>>>,
    /// The exit status of its containers, if it has failed.
    failure: OnceLock<Exit>,
}

/// One of a worker's pods. The worker's requests are checked against these.
pub(crate) struct PodEntry {
    pub(crate) parts: Arc<PodParts>,
    /// The modules of its containers' images.
    pub(crate) modules: Mutex<HashSet<Digest>>,
    /// The same for its latest runs, by image. There can be a different image for each run.
    run_modules: Mutex<LruCache<Digest, Vec<Digest>>>,
    /// That of its newest container, which reflects its QoS class.
    pub(crate) oom_score_adj: AtomicI64,
    containers: Mutex<Vec<Weak<ContainerEntry>>>,
}

/// A container that has started and not exited.
pub(crate) struct ContainerEntry {
    pub(crate) log_path: Option<PathBuf>,
    pub(crate) cpu: Mutex<CpuResources>,
}

/// The CPU request and limit of a container.
#[derive(Clone, Copy, Default)]
pub(crate) struct CpuResources {
    pub(crate) shares: u64,
    /// In cores.
    pub(crate) limit: Option<f64>,
}

impl From<&ContainerLimits> for CpuResources {
    fn from(ContainerLimits { resources, .. }: &ContainerLimits) -> Self {
        let has_limit = resources.cpu_quota > 0 && resources.cpu_period > 0;
        Self {
            shares: u64::try_from(resources.cpu_shares).unwrap_or(0),
            limit: has_limit.then(|| resources.cpu_quota as f64 / resources.cpu_period as f64),
        }
    }
}

impl WorkerProcess {
    pub(crate) fn new(namespace: &str, control: Channel) -> Arc<Self> {
        let exited = CancellationToken::new();
        Arc::new(Self {
            namespace: namespace.to_owned(),
            control,
            grants: Grants::default(),
            code: Mutex::default(),
            budget_usage: Mutex::default(),
            stats_calls: Semaphore::new(STATS_CALLS_MAX),
            receiving_output: Semaphore::new(1),
            ending: exited.child_token(),
            exited,
            pods: Mutex::default(),
            failure: OnceLock::new(),
        })
    }

    /// Adds a pod until the result is dropped.
    pub(crate) fn add_pod(&self, parts: Arc<PodParts>) -> Arc<PodEntry> {
        let entry = Arc::new(PodEntry {
            parts,
            oom_score_adj: 0.into(),
            modules: Mutex::default(),
            run_modules: Mutex::new(lru::new(RUN_IMAGES_MAX)),
            containers: Mutex::default(),
        });
        self.pods.lock().push(Arc::downgrade(&entry));
        entry
    }

    pub(crate) fn pods(&self) -> Vec<Arc<PodEntry>> {
        live(&self.pods)
    }

    pub(crate) fn containers(&self) -> Vec<Arc<ContainerEntry>> {
        self.pods().iter().flat_map(|pod| pod.containers()).collect()
    }

    /// Releases the code that no remaining pod can run.
    pub(crate) fn release_code(&self) {
        let pods = self.pods();
        self.code.lock().retain(|module, _| pods.iter().any(|pod| pod.has_module(module)));
    }

    /// Kills the process. Its containers report the first failure.
    pub(crate) fn fail(&self, code: i32, reason: &str, what: &str) {
        if !self.ending.is_cancelled() && self.failure.set(Exit::of_worker(code, reason, what)).is_ok() {
            tracing::warn!(namespace = %self.namespace, reason, "the worker process {what}");
        }
        self.ending.cancel();
    }

    /// Kills the process after `limit`, unless the future is dropped first. `task` is what it failed to do.
    pub(crate) async fn fail_after(&self, limit: Duration, task: &str) {
        // In steps, so that time in which the node was suspended too does not count.
        for _ in 0..limit.as_secs() {
            sleep(Duration::from_secs(1)).await;
        }
        self.fail(KILLED, "WorkerUnresponsive", &format!("did not {task} within {limit:?}"));
    }

    pub(crate) fn fail_if_violation(&self, error: &io::Error) {
        if is_violation(error) {
            self.fail(KILLED, "WorkerProtocolError", &format!("sent an invalid message: {error}"));
        }
    }

    /// Returns the failure of the process that explains the `error` of a channel, if there is one.
    pub(crate) async fn diagnose(&self, error: &io::Error) -> Option<Exit> {
        self.fail_if_violation(error);
        // Channels close a moment before the exit status is known.
        let _ = timeout(EXIT_DELAY_MAX, self.ending.cancelled()).await;
        self.failure.get().cloned()
    }

    /// Waits for the process to exit, and returns the exit status of its containers.
    pub(crate) async fn wait(&self) -> Exit {
        self.exited.cancelled().await;
        self.failure.get().cloned().unwrap_or_else(Exit::killed)
    }

    /// Runs a service until the process ends.
    pub(crate) fn spawn_service(
        self: &Arc<Self>,
        service: BoxFuture<'static, io::Result<()>>,
    ) -> JoinHandle<()> {
        let process = Arc::clone(self);
        tokio::spawn(async move {
            if let Some(Err(error)) = process.ending.run_until_cancelled(service).await {
                process.fail_if_violation(&error);
            }
        })
    }

    pub(crate) async fn ping(&self, foreign_volume_bytes: u64) {
        if let Ok(usage) = self.call(&self.control, &WorkerCall::Ping { foreign_volume_bytes }).await {
            *self.budget_usage.lock() = usage;
        }
    }

    /// Makes a call on a new channel, which it dials on `parent`.
    pub(crate) async fn call<T: DeserializeOwned>(
        &self,
        parent: &Channel,
        request: &impl Serialize,
    ) -> Result<T, ContainerError> {
        self.exchange(&self.checked(parent.dial()).await?, request, &[]).await
    }

    /// Sends a request and receives its reply.
    pub(crate) async fn exchange<T: DeserializeOwned>(
        &self,
        channel: &Channel,
        request: &impl Serialize,
        descriptors: &[BorrowedFd<'_>],
    ) -> Result<T, ContainerError> {
        let exchange = async {
            channel.send(request, descriptors).await?;
            channel.receive::<Reply<T>>(MESSAGE_BYTES_MAX).await
        };
        Ok(self.checked(exchange).await?.0?)
    }

    /// Runs an operation that waits for the worker, within the [`REPLY_TIMEOUT`].
    pub(crate) async fn checked<T>(
        &self,
        operation: impl Future<Output = io::Result<T>>,
    ) -> Result<T, ContainerError> {
        let error = tokio::select! {
            result = operation => match result {
                Ok(value) => return Ok(value),
                Err(error) => error,
            },
            () = self.fail_after(REPLY_TIMEOUT, "respond") => io::ErrorKind::TimedOut.into(),
        };
        Err(self.call_error(error).await)
    }

    pub(crate) async fn call_error(&self, error: io::Error) -> ContainerError {
        match self.diagnose(&error).await {
            Some(failure) => ContainerError::Worker { code: Code::Internal, message: failure.message },
            None => channel_error(error),
        }
    }
}

impl PodEntry {
    pub(crate) fn containers(&self) -> Vec<Arc<ContainerEntry>> {
        live(&self.containers)
    }

    /// Adds a container until it is dropped.
    pub(crate) fn add_container(&self, entry: &Arc<ContainerEntry>) {
        let mut containers = self.containers.lock();
        containers.retain(|container| container.strong_count() > 0);
        containers.push(Arc::downgrade(entry));
    }

    /// Lets the worker load the modules of a container. Returns whether they have displaced those of an earlier run.
    pub(crate) fn add_modules(&self, launch: &Launch) -> bool {
        let modules = launch.image.modules.iter().map(|module| module.digest);
        if launch.run.is_none() {
            self.modules.lock().extend(modules);
            return false;
        }

        let mut run_modules = self.run_modules.lock();
        let was_full = run_modules.len() == RUN_IMAGES_MAX;
        let is_new = run_modules.insert(launch.image.id, modules.collect()).is_none();
        was_full && is_new
    }

    pub(crate) fn has_module(&self, module: &Digest) -> bool {
        self.modules.lock().contains(module)
            || self.run_modules.lock().iter().any(|(_, modules)| modules.contains(module))
    }
}

pub(crate) fn channel_error(error: io::Error) -> ContainerError {
    ContainerError::Worker {
        code: Code::Internal,
        message: format!("failed to call the worker process: {error}"),
    }
}

/// Returns the items that still exist, and forgets the others.
fn live<T>(items: &Mutex<Vec<Weak<T>>>) -> Vec<Arc<T>> {
    let mut items = items.lock();
    items.retain(|item| item.strong_count() > 0);
    items.iter().filter_map(Weak::upgrade).collect()
}
