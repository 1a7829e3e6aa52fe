//! The node's proxy of a container in a worker. It holds the container's access to files and the network.

use std::io;
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use coracle_containers::backend::{
    ContainerLimits, CreatedContainer, KILL_TIMEOUT, Launch, RunningContainer, SessionKind, StartOptions,
    Started,
};
use coracle_containers::error::ContainerError;
use coracle_containers::mounts::{ResolvedSource, remove_layer};
use coracle_containers::streaming::{CommandSession, Framing, RequestedStreams};
use coracle_file_broker::{Access, Grant, Grants};
use coracle_pod_network::{BoxIo, PodNet};
use coracle_util::ipc::{Channel, violation};
use coracle_wasi::exec::{ExecError, Output};
use coracle_wasi::exit::Exit;
use coracle_wasi::process::Signals;
use coracle_wasi::usage::Usage;
use futures::future::BoxFuture;
use serde::de::DeserializeOwned;
use tokio::io::AsyncWriteExt as _;
use tokio::time::{sleep, timeout};
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::AbortOnDropHandle;

use crate::process::{ContainerEntry, PodEntry, STATS_TIMEOUT, WorkerProcess, channel_error};
use crate::protocol::{ContainerCall, Create, MESSAGE_BYTES_MAX, Reply, Start};

/// How long a worker can still close the databases and send the telemetry of a container that has exited.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(2);

/// How long an exec client may take to close its side after the last output.
const CLIENT_CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

struct Created {
    container: RemoteContainer,
    network: AbortOnDropHandle<()>,
    grants: Vec<Grant>,
    upper_dir: PathBuf,
    /// Canceled when `container` is dropped.
    dropped: CancellationToken,
}

struct RemoteContainer {
    process: Arc<WorkerProcess>,
    pod: Arc<PodEntry>,
    entry: Arc<ContainerEntry>,
    channel: Channel,
    /// Canceled when the worker has reported the exit.
    exited: CancellationToken,
    _dropped: DropGuard,
}

/// Creates a container on a new `channel` of its pod.
pub(crate) async fn create(
    process: Arc<WorkerProcess>,
    pod: Arc<PodEntry>,
    channel: Channel,
    launch: Launch,
    net: PodNet,
) -> Result<Box<dyn CreatedContainer>, ContainerError> {
    // The worker requests code and files while it creates the container, so it needs access to them first.
    let evicts_code = pod.add_modules(&launch);
    if evicts_code {
        process.release_code();
    }
    let resources = launch.config.linux.as_ref().and_then(|linux| linux.resources.as_ref());
    pod.oom_score_adj.store(resources.map_or(0, |resources| resources.oom_score_adj), Ordering::Relaxed);
    let grants = grant_files(&process.grants, &launch);

    // The pod network stays in the node. The worker makes its socket calls over this channel.
    let (near, far) = Channel::pair().map_err(channel_error)?;
    let network = AbortOnDropHandle::new(process.spawn_service(net.serve(near)));
    let request = Create { launch, evicts_code };
    process.exchange::<()>(&channel, &request, &[far.as_fd()]).await?;

    let Launch { log_path, upper_dir, .. } = request.launch;
    let entry = Arc::new(ContainerEntry { log_path, cpu: Default::default() });
    let exited = CancellationToken::new();
    let dropped = CancellationToken::new();
    let container =
        RemoteContainer { process, pod, entry, channel, exited, _dropped: dropped.clone().drop_guard() };
    Ok(Box::new(Created { container, network, grants, upper_dir, dropped }))
}

fn grant_files(grants: &Grants, launch: &Launch) -> Vec<Grant> {
    let mounts = launch.mounts.iter().filter_map(|mount| match &mount.source {
        ResolvedSource::Directory(path)
        | ResolvedSource::File(path)
        | ResolvedSource::Image { root: path, .. } => {
            Some((path, if mount.writable { Access::Write } else { Access::Read }))
        }
        ResolvedSource::HostDevice(device) => Some((
            &device.path,
            Access::Device { is_readable: device.is_readable, is_writable: device.is_writable },
        )),
        ResolvedSource::Memory(_) => None,
    });
    let shared = launch.image.root.iter().chain(&launch.ca_bundle).map(|path| (path, Access::Read));
    let limits = launch.mounts.iter().filter_map(|mount| mount.limit.as_ref()).flat_map(|limit| {
        let capacity_file = limit.capacity_file.as_ref().map(|path| (path, Access::Read));
        capacity_file.into_iter().chain([(&limit.root, Access::Measure)])
    });
    mounts
        .chain(limits)
        .chain(shared)
        .chain([(&launch.upper_dir, Access::Layer)])
        .map(|(path, access)| grants.add(path, access))
        .collect()
}

impl CreatedContainer for Created {
    fn start(self: Box<Self>, options: StartOptions) -> BoxFuture<'static, Result<Started, ContainerError>> {
        let Self { container, network, grants, upper_dir, dropped } = *self;
        let container = Arc::new(container);
        let signals = options.signals.clone();
        let released = options.run.as_ref().map(|run| run.released.clone());
        Box::pin(async move {
            let relay = container.start(options).await?;
            let running = Arc::clone(&container);
            let exit = async move {
                let outcome = container.wait(&signals).await;
                // The next container needs the same ports.
                network.abort();
                let _ = network.await;

                let worker_exited = container.process.exited.clone();
                tokio::spawn(async move {
                    // A run sends its output files after it has exited.
                    if released.is_some() {
                        dropped.cancelled().await;
                    }
                    let cleanup = worker_exited.run_until_cancelled(sleep(CLEANUP_TIMEOUT));
                    if let Some(released) = released
                        && relay.is_none()
                    {
                        released.run_until_cancelled(cleanup).await;
                    } else {
                        cleanup.await;
                    }
                    drop((grants, relay));
                    // Usually the worker has done this. It is tried again when the container is removed.
                    remove_layer(upper_dir);
                });
                outcome
            };
            Ok(Started { container: running, exit: Box::pin(exit) })
        })
    }
}

impl RemoteContainer {
    /// Returns the task that relays telemetry, if the node exports any.
    async fn start(&self, options: StartOptions) -> Result<Option<AbortOnDropHandle<()>>, ContainerError> {
        *self.entry.cpu.lock() = (&options.limits).into();
        // Registered first, since the node opens log files only for the containers that it knows.
        self.pod.add_container(&self.entry);

        let StartOptions { limits, telemetry, run, .. } = options;
        let has_log = run.as_ref().is_some_and(|run| run.log.is_some());
        let mut start = Start { limits, is_run: run.is_some(), has_log, telemetry: None };
        let mut sent: Vec<OwnedFd> = Vec::new();
        if let Some(run) = run {
            sent.push(run.channel);
            sent.extend(run.log.map(OwnedFd::from));
        }

        let mut task = None;
        if let Some(relay) = telemetry.relay().map_err(channel_error)? {
            start.telemetry = Some(relay.settings);
            sent.push(relay.socket);
            task = Some(AbortOnDropHandle::new(self.process.spawn_service(relay.serve)));
        }

        let descriptors: Vec<BorrowedFd<'_>> = sent.iter().map(OwnedFd::as_fd).collect();
        self.process.exchange::<()>(&self.channel, &start, &descriptors).await?;
        Ok(task)
    }

    /// Forwards signals until the container or its worker exits.
    async fn wait(&self, signals: &Signals) -> (Exit, Option<Usage>) {
        let terminate = async {
            signals.terminate.cancelled().await;
            // After a failure, the container is killed at the end of its grace period.
            let _ = self.call::<()>(ContainerCall::Terminate).await;
        };
        let kill = async {
            signals.kill.run_until_cancelled(terminate).await;
            signals.kill.cancelled().await;

            // The end of the stream is the kill signal. A worker that ignores it is killed as a whole.
            self.channel.close_write();
            self.process.fail_after(KILL_TIMEOUT, "stop a container").await;
        };
        let report = async {
            let ((exit, usage), _) = self.channel.receive::<(Exit, Option<Usage>)>(MESSAGE_BYTES_MAX).await?;
            io::Result::Ok((exit.validated().ok_or_else(|| violation("unknown exit reason"))?, usage))
        };
        tokio::select! {
            biased;
            reported = report => match reported {
                Ok(outcome) => {
                    self.exited.cancel();
                    return outcome;
                }
                Err(error) => if self.process.diagnose(&error).await.is_none() {
                    self.process.fail_if_violation(&violation("a container has no exit status"));
                },
            },
            () = self.process.exited.cancelled() => {}
            () = kill => {}
        }

        // Without a valid report, the container has stopped only once its worker has exited.
        (self.process.wait().await, None)
    }

    async fn call<T: DeserializeOwned>(&self, request: ContainerCall) -> Result<T, ContainerError> {
        Ok(self.open_call(request).await?.0)
    }

    /// Also returns the channel of the call.
    async fn open_call<T: DeserializeOwned>(
        &self,
        request: ContainerCall,
    ) -> Result<(T, Channel), ContainerError> {
        let call = async {
            let call = self.process.checked(self.channel.dial()).await?;
            Ok((self.process.exchange(&call, &request, &[]).await?, call))
        };
        self.exited.run_until_cancelled(call).await.ok_or(ExecError::Exited)?
    }
}

impl RunningContainer for RemoteContainer {
    fn set_limits(&self, limits: ContainerLimits) -> BoxFuture<'_, Result<(), ContainerError>> {
        *self.entry.cpu.lock() = (&limits).into();
        Box::pin(self.call(ContainerCall::SetLimits(limits)))
    }

    fn reopen_log(&self) -> BoxFuture<'_, Result<(), ContainerError>> {
        Box::pin(self.call(ContainerCall::ReopenLog))
    }

    fn usage(&self) -> BoxFuture<'_, Option<Usage>> {
        let call = async {
            let _permit = self.process.stats_calls.acquire().await;
            Box::pin(self.call::<Option<Usage>>(ContainerCall::Usage)).await.ok()?
        };
        Box::pin(async {
            let mut usage = timeout(STATS_TIMEOUT, call).await.ok()??.clamped();
            // The node shows the module's details to the pod's owner.
            usage.program.take_if(|program| !self.pod.has_module(&program.module));
            Some(usage)
        })
    }

    fn exec_sync(
        &self,
        args: Vec<String>,
        limit: Option<Duration>,
    ) -> BoxFuture<'_, Result<Output, ContainerError>> {
        let call = async move {
            let call = self.channel.dial().await?;
            call.send(&ContainerCall::ExecSync(args, limit), &[]).await?;
            call.readable().await;
            let _permit = self.process.receiving_output.acquire().await;
            call.receive::<Reply<Output>>(coracle_cri::MESSAGE_BYTES_MAX).await
        };
        Box::pin(async {
            match call.await {
                Ok((reply, _)) => Ok(reply?),
                Err(error) => match self.exited.run_until_cancelled(self.process.call_error(error)).await {
                    Some(error) => Err(error),
                    None => Err(ExecError::Exited.into()),
                },
            }
        })
    }

    fn open_session(
        &self,
        kind: SessionKind,
        requested: RequestedStreams,
    ) -> BoxFuture<'_, Result<CommandSession, ContainerError>> {
        Box::pin(async move {
            let ((), call) = self.open_call(ContainerCall::Session(kind, requested)).await?;
            let session: CommandSession =
                Box::new(|client, framing, version| Box::pin(relay(client, framing, version, call)));
            Ok(session)
        })
    }
}

/// Connects an exec or attach client to the worker. An error in one direction does not discard data in the other.
async fn relay(client: BoxIo, framing: Framing, version: u8, call: Channel) {
    if call.send(&(framing, version), &[]).await.is_err() {
        return;
    }
    let (mut from_client, mut to_client) = tokio::io::split(client);
    let (mut from_worker, mut to_worker) = tokio::io::split(call);
    let input = async {
        let _ = tokio::io::copy(&mut from_client, &mut to_worker).await;
        let _ = to_worker.shutdown().await;
        std::future::pending().await
    };
    tokio::select! {
        _ = tokio::io::copy(&mut from_worker, &mut to_client) => {}
        () = input => {}
    }
    // Closing with unread input would reset the connection, and the client could lose output.
    let _ = to_client.shutdown().await;
    let _ = timeout(CLIENT_CLOSE_TIMEOUT, tokio::io::copy(&mut from_client, &mut tokio::io::sink())).await;
}
