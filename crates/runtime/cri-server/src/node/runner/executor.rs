//! The main task of a runner, which executes each attempt as a fresh container in the runner's sandbox.
//!
//! The mounts and the image are resolved once, as for a container that keeps running. An attempt starts only after the
//! previous one has released everything that it held.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use coracle_containers::backend::{
    CreatedContainer, KILL_TIMEOUT, Launch, MainSource, RunDescriptors, StartOptions, Started,
};
use coracle_containers::error::{ContainerError, with_causes};
use coracle_containers::mounts::{ResolvedMount, protect_lasting_files, remove_layer};
use coracle_cri::runs::v1::event::Kind;
use coracle_cri::runs::v1::{Empty, Header, Streams};
use coracle_cri::runs::{FIRST_LINGER_SECONDS, RELEASE_SECONDS};
use coracle_cri::runtime::v1::KeyValue;
use coracle_images::{Credentials, ImageInfo, Purpose};
use coracle_telemetry::ContainerTelemetry;
use coracle_util::ipc::Channel;
use coracle_wasi::exit::Exit;
use coracle_wasi::run::{Omissions, RunFile, RunSpec};
use coracle_wasi::usage::Usage;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tonic::Code;

use super::attempt::Attempt;
use super::plan::{self, Stop};
use super::transfer::{Input, Transfer, TransferError};
use super::{Request, Runner, stopped};
use crate::node::containers::update_limits;
use crate::node::launch::{HostPaths, LoadedImage};
use crate::node::{Container, NodeError, NodeRuntime, Sandbox, new_id};

/// How long the events of the last attempt outlive the runner's container, and how long they do if no server has read
/// its result, for example because all are down.
const RETENTION: Duration = Duration::from_secs(5 * 60);
const UNDELIVERED_RETENTION: Duration = Duration::from_secs(24 * 3600);
/// The time between two requests to create a container whose program is compiling.
const COMPILING_DELAY: Duration = Duration::from_millis(100);
/// How long the output may take to arrive after the program has exited. The rest is reported as lost.
const OUTPUT_TIMEOUT: Duration = Duration::from_secs(5 * 60);
/// The same after the runner has been killed.
const KILLED_OUTPUT_TIMEOUT: Duration = Duration::from_secs(3);

/// Dropping it closes the runner.
struct Executor {
    node: Arc<NodeRuntime>,
    sandbox: Arc<Sandbox>,
    container: Arc<Container>,
    runner: Arc<Runner>,
    mounts: Vec<ResolvedMount>,
    own_image: Arc<LoadedImage>,
    /// The latest image that a header has named, with that name.
    other_image: Option<(String, Arc<LoadedImage>)>,
    telemetry: ContainerTelemetry,
}

/// An attempt whose container has started.
struct Launched {
    started: Started,
    connection: Connection,
    /// The total size of its input files.
    input_bytes: u64,
}

/// The node's side of [`RunDescriptors`].
struct Connection {
    channel: Channel,
    released: CancellationToken,
}

impl NodeRuntime {
    /// Starts the runner of a container. It executes attempts once [`Started::exit`] is polled.
    pub(in crate::node) fn start_runner(self: &Arc<Self>, id: &str) -> Result<Started, NodeError> {
        let container = self.container(id)?;
        let sandbox = self.sandbox(&container.sandbox_id)?;
        let image = self.load_image(&self.image_of(&container)?, &container.image_ref, &container.config)?;
        let mut mounts = self.resolve_mounts(id, &container.config, &sandbox)?;
        protect_lasting_files(&container.config, &mut mounts)?;

        let runner = Arc::new(Runner {
            signals: container.signals.clone(),
            log_path: container.log_path.clone(),
            spool_dir: self.records.spool_dir().into(),
            state: Default::default(),
            arrived: Default::default(),
            starting: Default::default(),
        });
        runner.open_log()?;
        let log_path = container.log_path.as_deref();
        let telemetry =
            crate::telemetry::start(&self.telemetry, &container.config, &sandbox.config, log_path);

        *container.paths.lock() = HostPaths::new(&image, &mounts);
        self.runners.lock().insert(container.id.clone(), Arc::clone(&runner));
        let executor = Executor {
            node: Arc::clone(self),
            sandbox,
            container,
            runner: Arc::clone(&runner),
            mounts,
            own_image: Arc::new(image),
            other_image: None,
            telemetry,
        };
        Ok(Started { container: runner, exit: Box::pin(executor.run()) })
    }
}

impl Executor {
    async fn run(mut self) -> (Exit, Option<Usage>) {
        let runner = Arc::clone(&self.runner);
        let mut linger_seconds = FIRST_LINGER_SECONDS;
        while let Some(request) = runner.next_request(seconds(linger_seconds)).await {
            let Request { attempt, header, input } = request;
            let id = new_id();
            let (last, connection) = tokio::select! {
                biased;
                never = attempt.supervise::<(Kind, Option<Connection>)>(&runner.signals, header.is_unrecorded) => never,
                outcome = Box::pin(self.execute(&id, &attempt, &header, input)) => outcome,
            };
            linger_seconds = header.linger_seconds;
            runner.finish(&attempt, last, linger_seconds == 0);

            let is_released = self.wait_for_release(connection).await;
            remove_layer(self.node.records.files_dir(&id));
            if !is_released {
                tracing::warn!(container = %self.container.id, "timed out waiting for a run to release its resources");
                break;
            }
        }

        let exit = if runner.signals.kill.is_cancelled() { Exit::killed() } else { Exit::with_code(0) };
        let usage = runner.state.lock().usage.clone();
        (exit, Some(usage))
    }

    /// Returns the attempt's last event, and its connection if its container has started.
    async fn execute(
        &mut self,
        id: &str,
        attempt: &Attempt,
        header: &Header,
        input: Input,
    ) -> (Kind, Option<Connection>) {
        match self.launch(id, attempt, header).await {
            Ok(Launched { started, mut connection, input_bytes }) => {
                let last =
                    self.wait_for_result(attempt, started, &mut connection.channel, input, input_bytes).await;
                (last, Some(connection))
            }
            Err(exit) => (Kind::Exit(plan::report(exit, attempt.stop(), false)), None),
        }
    }

    async fn launch(&mut self, id: &str, attempt: &Attempt, header: &Header) -> Result<Launched, Exit> {
        let input_bytes = plan::check_header(header).map_err(Exit::not_started)?;
        let created = tokio::select! {
            biased;
            () = stopped(&attempt.signals) => return Err(Exit::killed()),
            created = self.create(id, header) => created?,
        };

        // This is not interrupted, since the program may already be running.
        let (started, connection) = self.start(created, attempt, header).await.map_err(failure)?;
        Ok(Launched { started, connection, input_bytes })
    }

    async fn create(&mut self, id: &str, header: &Header) -> Result<Box<dyn CreatedContainer>, Exit> {
        let image = self.image(&header.image).await?;
        let node = &self.node;
        loop {
            let launch = self.new_launch(id, &image, header).map_err(failure)?;

            // A compilation that the pod starts would continue after the attempt is canceled.
            if let MainSource::Program { source, .. } = &launch.main {
                let code = node.compilations.loader(&node.images, &self.sandbox.account.namespace);
                if let Some(compilation) = node.backend.precompile(code, source.clone()) {
                    compilation.await;
                }
            }
            match node.create_guest(launch, &self.sandbox).await {
                Err(NodeError::Container(error)) if error.is_compiling() => {}
                created => return created.map_err(failure),
            }
            sleep(COMPILING_DELAY).await;
        }
    }

    /// The image with this name, or the container's if that is empty.
    async fn image(&mut self, name: &str) -> Result<Arc<LoadedImage>, Exit> {
        if name.is_empty() {
            return Ok(Arc::clone(&self.own_image));
        }
        if let Some((known, image)) = &self.other_image
            && known == name
        {
            return Ok(Arc::clone(image));
        }

        // Set before the pull, so that garbage collection never sees the image unused.
        self.other_image = None;
        self.runner.state.lock().image = Some(name.to_owned());
        let pulled = Box::pin(self.pull(name)).await;
        let info = pulled.map_err(|error| Exit::not_started(format!("failed to pull {name}: {error}")))?;

        let image = Arc::new(self.node.load_image(&info, name, &Default::default()).map_err(failure)?);
        self.other_image = Some((name.to_owned(), Arc::clone(&image)));
        Ok(image)
    }

    /// Pulls an image, unless it is intact and the pod's namespace may use it.
    async fn pull(&self, name: &str) -> Result<ImageInfo, String> {
        let node = &self.node;
        let namespace = &self.sandbox.account.namespace;
        node.images.check_pull(name, namespace).map_err(|error| error.to_string())?;
        node.resolve_intact(name).await;
        if let Some(image) = node.images.resolve_for(name, namespace) {
            return Ok(image);
        }

        let pulled = node.puller.pull_for(namespace, name, &Credentials::default(), Purpose::Run).await;
        pulled.map_err(|error| error.with_causes())
    }

    fn new_launch(&self, id: &str, image: &LoadedImage, header: &Header) -> Result<Launch, NodeError> {
        let mut config = self.container.config.clone();
        if !header.args.is_empty() {
            config.args.clone_from(&header.args);
        }
        let mut env: Vec<(&String, &String)> = header.env.iter().collect();
        env.sort();
        config
            .envs
            .extend(env.into_iter().map(|(key, value)| KeyValue { key: key.clone(), value: value.clone() }));
        config.stdin = is_attached(header) || !header.stdin.is_empty();
        config.tty = header.streams() == Streams::Terminal;

        let mut launch = self.node.new_launch(id, image, config, self.mounts.clone(), &self.sandbox)?;
        if !is_logged(header) {
            launch.log_path = None;
        }
        launch.run = Some(RunSpec {
            time_limit: (header.time_limit_seconds > 0).then(|| seconds(header.time_limit_seconds)),
            is_attached: is_attached(header),
            stdin: header.stdin.to_vec(),
            files: header
                .files
                .iter()
                .map(|file| RunFile { path: file.path.clone(), size: file.size })
                .collect(),
        });
        Ok(launch)
    }

    async fn start(
        &self,
        created: Box<dyn CreatedContainer>,
        attempt: &Attempt,
        header: &Header,
    ) -> Result<(Started, Connection), NodeError> {
        let _starting = self.runner.starting.lock().await;
        let (channel, far) = Channel::pair().map_err(|error| {
            NodeError::WrongState(format!("failed to create the channel of the run: {error}"))
        })?;
        let released = CancellationToken::new();
        let mut run = RunDescriptors { channel: far, log: None, released: released.clone() };
        let mut telemetry = self.telemetry.clone();
        if is_logged(header) {
            run.log = self.runner.open_log()?;
        } else {
            telemetry.logger = None;
        }

        let limits = update_limits(&self.container, &self.sandbox);
        let options = StartOptions { limits, signals: attempt.signals.clone(), telemetry, run: Some(run) };
        let started = created.start(options).await?;
        self.runner
            .set_current(Arc::clone(&started.container), is_attached(header).then_some(attempt.sequence));
        Ok((started, Connection { channel, released }))
    }

    /// Waits for the exit and for all output, and returns the last event.
    async fn wait_for_result(
        &self,
        attempt: &Attempt,
        started: Started,
        channel: &mut Channel,
        input: Input,
        input_bytes: u64,
    ) -> Kind {
        let Started { container, exit } = started;
        let exited = CancellationToken::new();
        let mut transfer = Transfer::new(attempt, channel);
        let program = async {
            let (exit, usage) = exit.await;
            self.runner.clear_current(usage);
            exited.cancel();
            (exit, attempt.stop())
        };
        let output = async {
            let result = self.run_transfer(&mut transfer, input, input_bytes, &exited).await;
            if result.is_err() || timeout(KILL_TIMEOUT, exited.cancelled()).await.is_err() {
                attempt.kill(Stop::Disconnected);
            }
            result
        };
        let ((exit, stop), result) = tokio::join!(program, output);
        // The output files were readable up to here.
        drop(container);

        if matches!(result, Err(TransferError::IncompleteInput)) {
            return Kind::Refused(Empty {});
        }
        let is_lost = exit.is_worker_failure && result.is_err();
        let mut report = plan::report(exit, stop, transfer.has_started());
        transfer.describe_output(result, &mut report);
        if is_lost {
            report.output_error.clone_from(&report.message);
        }
        Kind::Exit(report)
    }

    async fn run_transfer(
        &self,
        transfer: &mut Transfer<'_>,
        input: Input,
        input_bytes: u64,
        exited: &CancellationToken,
    ) -> Result<Omissions, TransferError> {
        if input_bytes > 0 {
            let sent = exited.run_until_cancelled(transfer.send_input(input, input_bytes)).await;
            sent.ok_or_else(|| io::Error::from(io::ErrorKind::BrokenPipe))??;
        }

        let deadline = async {
            exited.cancelled().await;
            let killed = async {
                self.runner.signals.kill.cancelled().await;
                sleep(KILLED_OUTPUT_TIMEOUT).await;
            };
            let _ = timeout(OUTPUT_TIMEOUT, killed).await;
        };
        tokio::select! {
            biased;
            result = transfer.receive_output() => result,
            () = deadline => Err(io::Error::from(io::ErrorKind::TimedOut).into()),
        }
    }

    /// Waits until the other side has closed a finished run's channel, unless the runner is stopped. Returns `false` if
    /// that takes too long.
    async fn wait_for_release(&self, connection: Option<Connection>) -> bool {
        let Some(Connection { mut channel, released }) = connection else { return true };
        let mut discarded = tokio::io::sink();
        tokio::select! {
            biased;
            () = stopped(&self.runner.signals) => true,
            closed = timeout(Duration::from_secs(RELEASE_SECONDS), tokio::io::copy(&mut channel, &mut discarded)) => {
                if closed.is_ok() {
                    released.cancel();
                }
                closed.is_ok()
            }
        }
    }
}

impl Drop for Executor {
    fn drop(&mut self) {
        let mut state = self.runner.state.lock();
        state.sequencer.close();
        state.current = None;
        if let Some(Request { attempt, .. }) = state.next.take() {
            attempt.finish(Kind::Refused(Empty {}));
        } else if state.sequencer.is_busy()
            && let Some(attempt) = &state.latest
        {
            let mut report = plan::report(Exit::killed(), Some(Stop::RunnerStopped), false);
            report.output_error.clone_from(&report.message);
            attempt.finish(Kind::Exit(report));
        }
        state.sequencer.finish();
        let latest = state.latest.as_ref().map(Arc::downgrade).unwrap_or_default();
        drop(state);

        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        let node = Arc::downgrade(&self.node);
        let id = self.container.id.clone();
        runtime.spawn(async move {
            let deadline = Instant::now() + UNDELIVERED_RETENTION;
            sleep(RETENTION).await;
            while Instant::now() < deadline && latest.upgrade().is_some_and(|attempt| !attempt.is_delivered())
            {
                sleep(RETENTION).await;
            }
            if let Some(node) = node.upgrade() {
                node.runners.lock().remove(&id);
            }
        });
    }
}

/// The exit of an attempt whose container could not be created or started.
fn failure(error: NodeError) -> Exit {
    let is_worker_failure = matches!(
        error,
        NodeError::Container(
            ContainerError::VolumesLost | ContainerError::Worker { code: Code::Internal, .. }
        )
    );
    Exit { is_worker_failure, ..Exit::not_started(with_causes(&error)) }
}

fn is_attached(header: &Header) -> bool {
    header.streams() != Streams::Collected
}

fn is_logged(header: &Header) -> bool {
    header.is_logged && !is_attached(header)
}

fn seconds(count: u32) -> Duration {
    Duration::from_secs(count.into())
}
