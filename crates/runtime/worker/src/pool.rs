//! Assigns the pods of one node to workers. A pod whose worker has died gets a new one with its next container.

use std::io;
use std::net::IpAddr;
use std::os::fd::AsFd as _;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use coracle_containers::backend::{Backend, CreatedContainer, Launch, Pod, PodParts};
use coracle_containers::databases::{COPY_TIMEOUT, DatabaseJob, Operation};
use coracle_containers::error::ContainerError;
use coracle_containers::mounts::ResolvedSource;
use coracle_engine::HostError;
use coracle_engine::code::CodeLoader;
use coracle_engine::reexec;
use coracle_file_broker::Access;
use coracle_host_interfaces::maintenance::RESULT_BYTES_MAX;
use coracle_pod_network::PodNet;
use coracle_util::ipc::Channel;
use coracle_wasi::account::{BudgetUsage, Capacity, NodeAccount};
use coracle_wasi::program::ProgramSource;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use crate::container;
use crate::process::{PodEntry, REPLY_TIMEOUT, WorkerProcess, channel_error};
use crate::protocol::{ARG0, Init, MESSAGE_BYTES_MAX, PodSetup, Reply, WorkerCall};
use crate::services;
use crate::supervisor::Supervisor;

/// A worker takes one pod for this many slots of its pool. A namespace with more pods gets another worker.
const SLOTS_PER_POD: u32 = 4;

/// How long an unused worker waits for another pod.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);

/// How long the host calls of a deleted pod can continue in a worker that has no other pod. It is then killed.
const LAST_POD_TIMEOUT: Duration = Duration::from_secs(5);

/// The `oom_score_adj` of a database job: that of a `BestEffort` pod.
const JOB_OOM_SCORE_ADJ: i64 = 1000;

/// The workers of one node.
pub struct WorkerPool {
    supervisor: Arc<Supervisor>,
    executable: Option<PathBuf>,
    workers: Mutex<Vec<Weak<Lease>>>,
}

/// Ends a worker when dropped.
struct Lease(Arc<WorkerProcess>);

struct RemotePod {
    pool: Arc<WorkerPool>,
    parts: Arc<PodParts>,
    has_memory_volumes: Arc<AtomicBool>,
    placement: tokio::sync::Mutex<Option<Placement>>,
}

/// A pod in one worker. Dropping it removes the pod.
struct Placement {
    process: Arc<WorkerProcess>,
    entry: Arc<PodEntry>,
    channel: Arc<Channel>,
    /// Canceled when nothing of the pod runs any more.
    removed: CancellationToken,
    _removal: oneshot::Sender<()>,
}

impl Backend for WorkerPool {
    fn account(&self) -> &NodeAccount {
        &self.supervisor.account
    }

    fn budget_usage(&self) -> BoxFuture<'_, BudgetUsage> {
        Box::pin(self.supervisor.budget_usage())
    }

    fn precompile(&self, code: CodeLoader, source: ProgramSource) -> Option<BoxFuture<'static, ()>> {
        let is_needed = !self.supervisor.code.is_loaded(&source.module);
        is_needed.then(|| self.supervisor.load_code(code, source.module).map(drop).boxed())
    }

    fn new_pod(self: Arc<Self>, parts: PodParts) -> Arc<dyn Pod> {
        Arc::new(RemotePod {
            pool: self,
            parts: Arc::new(parts),
            has_memory_volumes: Arc::default(),
            placement: Default::default(),
        })
    }

    fn run_database_job(
        &self,
        parts: PodParts,
        job: DatabaseJob,
    ) -> BoxFuture<'_, Result<String, ContainerError>> {
        Box::pin(async move {
            let (lease, entry) = self.assign(&Arc::new(parts)).map_err(channel_error)?;
            entry.oom_score_adj.store(JOB_OOM_SCORE_ADJ, Ordering::Relaxed);
            let process = Arc::clone(&lease.0);
            let mut grants = vec![
                process.grants.add(&job.volume, Access::Write),
                process.grants.add(&job.volume, Access::Measure),
                process.grants.add(&job.capacity_file, Access::Read),
            ];
            if let Operation::Backup { destination, .. } = &job.operation {
                grants.extend(
                    destination.parent().map(|directory| process.grants.add(directory, Access::Write)),
                );
            }
            let channel = Arc::new(process.checked(process.control.dial()).await?);
            let (_removal, removed) = oneshot::channel::<()>();
            let call = Arc::clone(&channel);
            tokio::spawn(async move {
                let _ = removed.await;
                remove_pod(lease, (entry, grants), channel).await;
            });
            process.checked(call.send(&WorkerCall::Database(Box::new(job)), &[])).await?;
            // The worker enforces the job's time limit, and then has the usual time to reply.
            let _ = tokio::time::timeout(COPY_TIMEOUT, call.readable()).await;
            let reply = call.receive::<Reply<String>>(RESULT_BYTES_MAX + MESSAGE_BYTES_MAX);
            Ok(process.checked(reply).await?.0?)
        })
    }

    fn shut_down(&self) -> BoxFuture<'_, ()> {
        let workers: Vec<_> = self.workers.lock().iter().filter_map(Weak::upgrade).collect();
        workers.iter().for_each(|worker| worker.0.ending.cancel());
        Box::pin(async move {
            for worker in workers {
                worker.0.wait().await;
            }
        })
    }
}

impl WorkerPool {
    /// Creates a pool that starts workers on demand. `executable` defaults to this one.
    pub fn new(executable: Option<PathBuf>) -> Result<Self, HostError> {
        Ok(Self { supervisor: Supervisor::shared()?, executable, workers: Mutex::default() })
    }

    /// Adds a pod to a worker of its namespace, starting one if needed.
    fn assign(&self, parts: &Arc<PodParts>) -> io::Result<(Arc<Lease>, Arc<PodEntry>)> {
        let namespace = &parts.account.namespace;
        let mut workers = self.workers.lock();
        workers.retain(|worker| worker.strong_count() > 0);

        let pods_max = (self.supervisor.worker_slots / SLOTS_PER_POD).max(1) as usize;
        let fits = |process: &WorkerProcess| {
            process.namespace == *namespace
                && !process.ending.is_cancelled()
                && process.pods().len() < pods_max
        };
        if let Some(worker) = workers.iter().filter_map(Weak::upgrade).find(|worker| fits(&worker.0)) {
            let entry = worker.0.add_pod(Arc::clone(parts));
            return Ok((worker, entry));
        }

        // The lock is still held, so that concurrent pods of the namespace share the new worker.
        let (worker, entry) = self.start_worker(parts)?;
        workers.push(Arc::downgrade(&worker));
        Ok((worker, entry))
    }

    /// Returns at once. Calls wait in the control channel until the worker is ready.
    fn start_worker(&self, parts: &Arc<PodParts>) -> io::Result<(Arc<Lease>, Arc<PodEntry>)> {
        let namespace = &parts.account.namespace;
        let (control, stdin) = Channel::pair()?;
        let (calls, far_calls) = Channel::pair()?;
        let (files, far_files) = Channel::pair()?;

        let capacity = Capacity { instances: self.supervisor.worker_slots.into(), ..self.account().capacity };
        // The socket is empty, so this does not block.
        control.send_blocking(
            &Init { capacity, confinement: self.supervisor.confinement },
            &[far_calls.as_fd(), far_files.as_fd()],
        )?;

        let mut command = reexec::command(self.executable.as_deref(), ARG0)?;
        command.arg(namespace).stdin(stdin);
        let process = WorkerProcess::new(namespace, control);

        // The worker's memory limit follows from its pods, so it needs one before it is first measured.
        let entry = process.add_pod(Arc::clone(parts));
        self.supervisor.spawn(command, Arc::clone(&process));

        process.spawn_service(Box::pin(services::serve(
            Arc::clone(&self.supervisor),
            Arc::clone(&process),
            calls,
        )));
        process.spawn_service(coracle_file_broker::serve(files, process.grants.clone()));
        Ok((Arc::new(Lease(process)), entry))
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.0.ending.cancel();
    }
}

impl Pod for RemotePod {
    fn host_calls_ended(&self) -> Option<BoxFuture<'static, ()>> {
        let removed = self.placement.try_lock().ok()?.as_ref()?.removed.clone();
        // The node kills the worker before this limit, unless something still holds the pod.
        Some(Box::pin(async move { _ = tokio::time::timeout(2 * REPLY_TIMEOUT, removed.cancelled()).await }))
    }

    fn create(
        self: Arc<Self>,
        launch: Launch,
        net: PodNet,
    ) -> BoxFuture<'static, Result<Box<dyn CreatedContainer>, ContainerError>> {
        Box::pin(async move {
            // Held while the pod is placed, so that all its containers go to the same worker.
            let mut current = self.placement.lock().await;
            let placement = match &mut *current {
                Some(placement) if !placement.process.ending.is_cancelled() => placement,
                Some(_) if self.has_memory_volumes.load(Ordering::Relaxed) => {
                    return Err(ContainerError::VolumesLost);
                }
                vacant => vacant.insert(self.place(net.ip()).await?),
            };
            let process = Arc::clone(&placement.process);
            let entry = Arc::clone(&placement.entry);
            let channel = process.checked(placement.channel.dial()).await?;
            drop(current);

            let has_memory_volumes =
                launch.mounts.iter().any(|mount| matches!(mount.source, ResolvedSource::Memory(_)));
            self.has_memory_volumes.fetch_or(has_memory_volumes, Ordering::Relaxed);
            container::create(process, entry, channel, launch, net).await
        })
    }
}

impl RemotePod {
    async fn place(&self, ip: IpAddr) -> Result<Placement, ContainerError> {
        let (lease, entry) = self.pool.assign(&self.parts).map_err(channel_error)?;
        let process = Arc::clone(&lease.0);
        let channel = Arc::new(process.checked(process.control.dial()).await?);
        let setup =
            PodSetup { config: self.parts.config.clone(), ip, has_cluster: self.parts.cluster.is_some() };
        process.checked(channel.send(&WorkerCall::Pod(Box::new(setup)), &[])).await?;

        // The task owns the lease, because the worker must outlive the placement until the pod has stopped.
        let (_removal, removed) = oneshot::channel();
        let placement = Placement {
            process,
            entry: Arc::clone(&entry),
            channel: Arc::clone(&channel),
            removed: CancellationToken::new(),
            _removal,
        };
        let running = placement.removed.clone().drop_guard();
        let has_memory_volumes = Arc::clone(&self.has_memory_volumes);
        tokio::spawn(async move {
            tokio::select! {
                _ = removed => remove_pod(lease, (entry, running), channel).await,
                _ = lease.0.wait() => if has_memory_volumes.load(Ordering::Relaxed) {
                    (entry.parts.on_volumes_lost)();
                },
            }
        });
        Ok(placement)
    }
}

/// Ensures that nothing of a pod continues to run, and then releases what it has `held` and its worker.
async fn remove_pod(lease: Arc<Lease>, held: impl Send, channel: Arc<Channel>) {
    let process = &lease.0;

    // The worker closes its side once the pod's last host call has returned.
    channel.close_write();
    let is_last = async {
        tokio::time::sleep(LAST_POD_TIMEOUT).await;
        process.pods().len() == 1
    };
    tokio::select! {
        true = is_last => process.ending.cancel(),
        () = channel.readable() => {}
        () = process.fail_after(REPLY_TIMEOUT, "stop the host calls of a deleted pod") => {}
    }

    drop((held, channel));
    process.release_code();

    // Holding the lease keeps the worker available for the namespace's next pod.
    process.ending.run_until_cancelled(tokio::time::sleep(IDLE_TIMEOUT)).await;
}
