//! The main function of a worker: it confines itself, and then runs the pods that its node sends.

use std::fs::File;
use std::io;
use std::net::IpAddr;
use std::os::fd::{AsFd as _, OwnedFd};
use std::sync::Arc;

use coracle_confinement::Profile;
use coracle_containers::backend::{Pod, RunDescriptors, RunningContainer, StartOptions, Started};
use coracle_containers::error::ContainerError;
use coracle_containers::pod::LocalPod;
use coracle_engine::config::Engines;
use coracle_pod_network::PodNet;
use coracle_telemetry::ContainerTelemetry;
use coracle_util::ipc::Channel;
use coracle_wasi::account::{BudgetUsage, Capacity, PodAccount};
use coracle_wasi::host::Host;
use coracle_wasi::process::Signals;
use futures::future::BoxFuture;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde::Serialize;

use crate::node_client;
use crate::protocol::{ContainerCall, Create, Init, PodSetup, Reply, Start, UNLIMITED, WorkerCall};

/// Runs until the node closes standard input.
pub fn main(purge_heap: fn()) -> wasmtime::Result<()> {
    coracle_confinement::prepare_child()?;
    coracle_confinement::die_with_parent()?;
    // A service manager signals all processes at once, but the node must first drain the pods.
    coracle_confinement::ignore_termination_signals();
    #[cfg(target_os = "linux")]
    rustix::thread::set_name(c"coracle-worker")?;
    let format = tracing_subscriber::fmt().with_max_level(tracing::Level::WARN).with_writer(io::stderr);
    format.without_time().with_ansi(false).with_level(false).init();
    coracle_pki::tls::install();

    let control = Channel::from(io::stdin().as_fd().try_clone_to_owned()?);
    let (init, mut descriptors) = control.receive_blocking::<Init>(UNLIMITED)?;
    coracle_file_broker::connect(last_channel(&mut descriptors)?);
    node_client::connect(last_channel(&mut descriptors)?);

    // Linux compares all of a user's descriptors in transit with the sender's limit, so the node's must be higher.
    let files = getrlimit(Resource::Nofile).current.map(|files| files / 4 * 3);
    setrlimit(Resource::Nofile, Rlimit { current: files, maximum: files })?;

    // These two read files in /proc and /sys, which confinement forbids.
    let (engines, instances) = Engines::new(u32::try_from(init.capacity.instances)?)?;
    let threads = std::thread::available_parallelism().map_or(1, usize::from);

    // No thread may start before this, since Landlock restricts only the caller and the threads it starts later.
    let level = coracle_confinement::confine(Profile::Worker)?;
    wasmtime::ensure!(
        level >= init.confinement,
        "failed to confine the process: the level is only {level:?}"
    );

    let host =
        Arc::new(Host::new(engines, Capacity { instances: instances.into(), ..init.capacity }, threads)?);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(spawn_calls(&control, &|call| {
        Box::pin(serve_worker_call(Arc::clone(&host), purge_heap, call))
    }));
    // Destructors could wait for a guest.
    std::process::exit(0)
}

async fn serve_worker_call(host: Arc<Host>, purge_heap: fn(), call: Channel) -> io::Result<()> {
    match call.receive(UNLIMITED).await?.0 {
        WorkerCall::Ping { foreign_volume_bytes } => {
            host.account().set_foreign_volume_bytes(foreign_volume_bytes);
            purge_heap();
            host.guest_runtime().spawn(async move { purge_heap() }).await?;
            reply(&call, Ok(BudgetUsage::of_worker(host.account()))).await
        }
        WorkerCall::Reclaim(bytes) => {
            host.account().kill_lowest_class(bytes);
            reply(&call, Ok(())).await
        }
        WorkerCall::Database(job) => {
            let result = job.run(host.account(), Box::pin(call.readable())).await;
            reply(&call, result.map_err(Into::into)).await
        }
        WorkerCall::Pod(setup) => serve_pod(host, *setup, call).await,
    }
}

/// Runs a pod's containers until the node closes `channel`.
async fn serve_pod(host: Arc<Host>, setup: PodSetup, channel: Channel) -> io::Result<()> {
    let PodSetup { config, ip, has_cluster } = setup;
    let account = Arc::new(PodAccount::new(&config, host.account()).map_err(io::Error::other)?);
    let pod =
        LocalPod::new(Arc::clone(&host), node_client::services(has_cluster), config, Arc::clone(&account));
    spawn_calls(&channel, &|call| {
        Box::pin(serve_container(Arc::clone(&host), Arc::clone(&pod), Arc::clone(&account), ip, call))
    })
    .await;

    // Blocking host calls outlive their guests. Returning closes the channel, which tells the node that none is left.
    drop(pod);
    account.wait_for_host_calls().await;
    // The node decides which unused code stays in memory.
    host.programs().evict_unused();
    Ok(())
}

/// Runs one container. Its channel carries the launch, the start, any number of calls, and then the exit status.
async fn serve_container(
    host: Arc<Host>,
    pod: Arc<LocalPod>,
    account: Arc<PodAccount>,
    ip: IpAddr,
    channel: Channel,
) -> io::Result<()> {
    let (Create { launch, evicts_code }, mut descriptors) = channel.receive(UNLIMITED).await?;
    let net = PodNet::remote(last_channel(&mut descriptors)?, ip, account.budget().clone());
    let created = off_thread(pod.create(launch, net)).await?;
    if evicts_code {
        host.programs().evict_unused();
    }
    let created = acknowledge(&channel, created).await?;

    let (Start { limits, is_run, has_log, telemetry }, mut descriptors) = channel.receive(UNLIMITED).await?;
    let telemetry = match telemetry {
        Some(settings) => ContainerTelemetry::remote(settings, last_channel(&mut descriptors)?),
        None => ContainerTelemetry::default(),
    };
    let log = has_log.then(|| last_descriptor(&mut descriptors)).transpose()?.map(File::from);
    let run = is_run.then(|| last_descriptor(&mut descriptors)).transpose()?;
    let run = run.map(|channel| RunDescriptors { channel, log, released: Default::default() });
    let signals = Signals::default();
    let options = StartOptions { limits, signals: signals.clone(), telemetry, run };
    // A run opens neither a log nor a port.
    let start = async { created.start(options).await };
    let started = if is_run { start.await } else { off_thread(start).await? };
    let Started { container, mut exit } = acknowledge(&channel, started).await?;

    let serve = |call| Box::pin(serve_container_call(Arc::clone(&container), signals.clone(), call)) as _;
    let outcome = tokio::select! {
        outcome = &mut exit => outcome,
        () = spawn_calls(&channel, &serve) => {
            // The node kills a container by closing its side of the channel.
            signals.kill.cancel();
            exit.await
        }
    };
    drop(container);
    channel.send(&outcome, &[]).await
}

async fn serve_container_call(
    container: Arc<dyn RunningContainer>,
    signals: Signals,
    call: Channel,
) -> io::Result<()> {
    let (request, _) = call.receive(UNLIMITED).await?;
    #[cfg(debug_assertions)]
    crate::faults::trigger_if_requested(&request, &call);
    match request {
        ContainerCall::Terminate => {
            signals.terminate.cancel();
            reply(&call, Ok(())).await
        }
        ContainerCall::SetLimits(limits) => reply(&call, container.set_limits(limits).await).await,
        ContainerCall::ReopenLog => {
            reply(&call, off_thread(async move { container.reopen_log().await }).await?).await
        }
        ContainerCall::Usage => reply(&call, Ok(container.usage().await)).await,
        ContainerCall::ExecSync(args, timeout) => tokio::select! {
            output = container.exec_sync(args, timeout) => reply(&call, output).await,
            () = call.readable() => Ok(()),
        },
        ContainerCall::Session(kind, requested) => {
            let session = acknowledge(&call, container.open_session(kind, requested).await).await?;
            drop(container);
            let ((framing, version), _) = call.receive(UNLIMITED).await?;
            session(Box::new(call), framing, version).await;
            Ok(())
        }
    }
}

/// Spawns a task for each call until the node closes `channel`. A task that fails closes its own channel.
async fn spawn_calls(
    channel: &Channel,
    serve: &(dyn Fn(Channel) -> BoxFuture<'static, io::Result<()>> + Sync),
) {
    let spawn = |call| {
        tokio::spawn(serve(call));
        Box::pin(async { Ok(()) }) as _
    };
    if let Err(error) = channel.serve(UNLIMITED, &spawn).await {
        tracing::error!(%error, "received an invalid message from the node");
    }
}

/// Runs a step that waits for the disk, so that this thread keeps responding to the node.
async fn off_thread<T: Send + 'static>(step: impl Future<Output = T> + Send + 'static) -> io::Result<T> {
    Ok(tokio::task::spawn_blocking(|| tokio::runtime::Handle::current().block_on(step)).await?)
}

async fn reply<T: Serialize>(call: &Channel, result: Result<T, ContainerError>) -> io::Result<()> {
    let reply: Reply<T> = result.map_err(Into::into);
    call.send(&reply, &[]).await
}

/// Tells the node whether a step has succeeded. Fails if it has not.
async fn acknowledge<T>(call: &Channel, result: Result<T, ContainerError>) -> io::Result<T> {
    match result {
        Ok(value) => {
            reply(call, Ok(())).await?;
            Ok(value)
        }
        Err(error) => {
            reply::<()>(call, Err(error)).await?;
            Err(io::ErrorKind::Other.into())
        }
    }
}

fn last_channel(descriptors: &mut Vec<OwnedFd>) -> io::Result<Channel> {
    last_descriptor(descriptors).map(Channel::from)
}

fn last_descriptor(descriptors: &mut Vec<OwnedFd>) -> io::Result<OwnedFd> {
    descriptors.pop().ok_or_else(|| io::Error::other("a descriptor is missing"))
}
