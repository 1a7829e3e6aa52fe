//! A running container: the state shared by its instances, and the task that runs them until there is an
//! [`Exit`]. HTTP components and Spin applications are run by `server`, and commands by `command`. `run` adds
//! the input and output of a run.

mod command;
mod run;
mod server;

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use coracle_engine::code::CodeSource;
use coracle_host_interfaces::keyvalue::cluster;
use coracle_host_interfaces::mqtt::OutboxDelivery;
use coracle_host_interfaces::{Context, Grants, Variables, maintenance};
use coracle_images::Module;
use coracle_pod_network::{BoundSocket, DestinationFilter, Listener, PodNet};
use coracle_telemetry::{ContainerTelemetry, InstanceTracer, Tracer};
use coracle_util::budget::{Exhausted, Resource};
use futures::future::BoxFuture;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use wasmtime::Store;
use wasmtime_wasi::{WasiCtx, WasiCtxBuilder};

use crate::account::Account;
use crate::capabilities::ContainerAccess;
use crate::exit::{Exit, KILLED, TERMINATED};
use crate::files::ContainerFs;
use crate::guest::{Capabilities, Guest};
use crate::host::Host;
use crate::http::{HttpClient, LocalService, OutgoingHttp, SpinEgress, TrustStore};
use crate::imports::NEEDS_TRIGGER;
use crate::log::LogStream;
use crate::process::{MAIN_PID, Process, ProcessTable, Signals};
use crate::program::{Command, Program};
use crate::spawn::Spawner;
use crate::spec::{EntryPoint, GuestSpec, Migrations};
use crate::spin::{SpinApp, SpinComponent, SpinTrigger};
use crate::stdio::{Console, LineBuffer, Sink, Stdin, Stdio};
use crate::trigger_status;
use server::{Server, ServerExit};

/// Maximum random bytes per call. Larger requests trap.
const RANDOM_BYTES_MAX: u64 = 1 << 20;

/// State shared by the instances of one container.
pub struct Workload {
    host: Arc<Host>,
    code: Arc<dyn CodeSource>,
    modules: Vec<Module>,
    main: Main,
    spec: GuestSpec,
    files: ContainerFs,
    http_client: Arc<HttpClient>,
    context: Arc<Context>,
    grants: Arc<Grants>,
    net: PodNet,
    console: Arc<Console>,
    /// Set if the node exports traces.
    tracer: Option<Tracer>,
    /// The main process.
    process: Arc<Process>,
    processes: ProcessTable,
    /// Canceled when the migrations are applied, if there are any.
    migrated: Option<CancellationToken>,
    /// Canceled when the main process exits.
    ended: CancellationToken,
}

impl fmt::Debug for Workload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Workload").field("spec", &self.spec).finish_non_exhaustive()
    }
}

/// What a container runs.
pub enum Main {
    /// A command or an HTTP component.
    Program(Arc<Program>),
    /// The components of a Spin application.
    Spin(Arc<SpinApp>),
}

impl Main {
    fn imports_mqtt(&self) -> bool {
        match self {
            Self::Program(program) => program.imports_mqtt,
            Self::Spin(app) => app.components.iter().any(|component| component.program.imports_mqtt),
        }
    }
}

/// The template from which a container's instances are created.
pub struct InstanceTemplate {
    /// The engines and threads that run the instances.
    pub host: Arc<Host>,
    /// Provides the code of programs that start later.
    pub code: Arc<dyn CodeSource>,
    /// The image's modules, which exec requests and guests can start.
    pub modules: Vec<Module>,
    /// What the main process runs.
    pub main: Main,
    /// Access to the cluster's key-value stores, if the node has it.
    pub cluster: Option<cluster::Client>,
    /// The arguments, environment and ports.
    pub spec: GuestSpec,
    /// The file system that all instances share.
    pub files: ContainerFs,
    /// The pod's network.
    pub net: PodNet,
    /// The container's usage and limits.
    pub account: Arc<Account>,
    /// Stops the main process.
    pub signals: Signals,
    /// The standard streams of the main process.
    pub console: Console,
    /// Exports traces and log records.
    pub telemetry: ContainerTelemetry,
}

/// Sockets opened for the main process before it starts.
enum Sockets {
    None,
    /// The listener of an HTTP component.
    Http(Listener),
    /// The preopened sockets of a core module.
    Module(Vec<BoundSocket>),
}

/// The parameters for running one program.
pub(crate) struct Invocation<'a> {
    pub(crate) program: &'a Program,
    pub(crate) args: &'a [String],
    pub(crate) variables: &'a [(String, String)],
    pub(crate) working_dir: Option<&'a str>,
    pub(crate) stdio: &'a Stdio,
    pub(crate) process: &'a Arc<Process>,
}

impl Workload {
    /// Prepares a container. No guest runs before [`Self::spawn`].
    pub fn new(parts: InstanceTemplate) -> Self {
        let InstanceTemplate {
            host,
            code,
            modules,
            main,
            cluster,
            spec,
            files,
            net,
            account,
            signals,
            console,
            telemetry: ContainerTelemetry { tracer, logger },
        } = parts;
        if let Err(error) = files.mount_cgroup_files(&account) {
            tracing::debug!(%error, "failed to mount cgroup files in container");
        }
        host.account().register(&account);

        let trust = TrustStore::new(Some(files.clone()), &spec.env);
        let http_client = HttpClient::new(net.clone(), trust, Arc::clone(&account));
        let console = Arc::new(console);
        let access = ContainerAccess {
            account: Arc::clone(&account),
            http_client: Arc::clone(&http_client),
            files: Some(files.clone()),
            console: Some(Arc::clone(&console)),
            logger,
            cluster,
        };

        let variables = Variables::Environment(spec.env.as_slice().into());
        let process = Process::new(MAIN_PID, 0, spec.args.clone(), signals, account);
        Self {
            host,
            code,
            modules,
            main,
            http_client,
            context: Context::new(Arc::new(access)),
            grants: Arc::new(Grants { variables, ..Grants::default() }),
            migrated: spec.migrations.is_some().then(CancellationToken::new),
            spec,
            files,
            net,
            console,
            tracer,
            processes: ProcessTable::new(Arc::clone(&process)),
            process,
            ended: CancellationToken::new(),
        }
    }

    pub(crate) fn host(&self) -> &Arc<Host> {
        &self.host
    }

    /// The main program, or the first component of a Spin application.
    pub(crate) fn program(&self) -> Option<&Arc<Program>> {
        match &self.main {
            Main::Program(program) => Some(program),
            Main::Spin(app) => app.components.first().map(|component| &component.program),
        }
    }

    pub(crate) fn code(&self) -> &Arc<dyn CodeSource> {
        &self.code
    }

    /// The modules of the container's image.
    pub(crate) fn modules(&self) -> &[Module] {
        &self.modules
    }

    pub(crate) fn spec(&self) -> &GuestSpec {
        &self.spec
    }

    pub(crate) fn context(&self) -> &Arc<Context> {
        &self.context
    }

    pub(crate) fn files(&self) -> &ContainerFs {
        &self.files
    }

    /// The container's usage and limits.
    pub fn account(&self) -> &Account {
        &self.process.account
    }

    /// The signals of the main process.
    pub fn signals(&self) -> &Signals {
        &self.process.signals
    }

    /// The main process.
    pub(crate) fn process(&self) -> &Arc<Process> {
        &self.process
    }

    pub(crate) fn processes(&self) -> &ProcessTable {
        &self.processes
    }

    /// The standard streams of the main process.
    pub fn console(&self) -> &Arc<Console> {
        &self.console
    }

    pub(crate) fn ended(&self) -> &CancellationToken {
        &self.ended
    }

    /// Writes a message from the runtime to the container's log.
    pub(crate) fn log_error(&self, message: &str) {
        self.stdio().log_error(message);
    }

    fn stdio(&self) -> Stdio {
        self.stdio_with(|source| Sink::Console(Arc::clone(&self.console), source))
    }

    fn stdio_with(&self, sink: impl Fn(LogStream) -> Sink) -> Stdio {
        Stdio {
            stdin: self.console.stdin().cloned().map_or(Stdin::Empty, Stdin::Pipe),
            stdout: sink(LogStream::Stdout),
            // With a TTY, stderr is merged into stdout.
            stderr: sink(if self.console.tty() { LogStream::Stdout } else { LogStream::Stderr }),
            tty: self.console.tty(),
        }
    }

    /// The invocation of the main process.
    fn main_invocation<'a>(&'a self, program: &'a Program, stdio: &'a Stdio) -> Invocation<'a> {
        let GuestSpec { args, env, working_dir, .. } = &self.spec;
        let process = &self.process;
        Invocation { program, args, variables: env, working_dir: working_dir.as_deref(), stdio, process }
    }

    /// The standard streams of one of the instances that serve HTTP.
    fn instance_stdio(&self) -> Stdio {
        self.stdio_with(|source| Sink::Lines(LineBuffer::new(Arc::clone(&self.console), source)))
    }

    /// Creates a store for one of the instances that serve HTTP.
    fn new_store(self: &Arc<Self>, program: &Program) -> Result<Store<Guest>, Exhausted> {
        self.store_for(&self.main_invocation(program, &self.instance_stdio()))
    }

    /// Creates a store for an instance of a Spin component, which gets only what its manifest grants.
    fn new_spin_store(
        &self,
        component: &SpinComponent,
        service: Weak<dyn LocalService>,
    ) -> Result<Store<Guest>, Exhausted> {
        let SpinComponent { program, env, files, grants } = component;
        let stdio = self.instance_stdio();
        let process = &self.process;
        let socket_grants = Arc::clone(grants);
        let call =
            Invocation { program, args: &[], variables: env, working_dir: None, stdio: &stdio, process };
        let allows = move |protocol: &str, to: SocketAddr| {
            socket_grants.allows_host(protocol, &to.ip().to_string(), to.port())
        };
        let spin = Some(SpinEgress { grants: Arc::clone(grants), service });
        let tracer = self.tracer.clone().map(InstanceTracer::new);
        let capabilities = Capabilities {
            files: files.clone(),
            net: self.net.clone().restricted_to(DestinationFilter::new(allows)),
            context: self.context.for_instance(tracer.clone()),
            outgoing: OutgoingHttp { client: Arc::clone(&self.http_client), spin, tracer },
            grants: Arc::clone(grants),
            stores_dropped_blobs: program.stores_dropped_blobs,
            process: Arc::clone(process),
            spawner: None,
        };
        Guest::new_store(&program.engine, program.overhead, wasi_context(&call), capabilities)
    }

    fn store_for(self: &Arc<Self>, call: &Invocation<'_>) -> Result<Store<Guest>, Exhausted> {
        let process = Arc::clone(call.process);
        let spawner = Spawner {
            container: Arc::clone(self) as _,
            process: Arc::clone(&process),
            stdio: call.stdio.clone(),
        };
        let tracer = self.tracer.clone().map(InstanceTracer::new);
        let capabilities = Capabilities {
            files: Some(self.files.clone()),
            net: self.net.clone(),
            context: self.context.for_instance(tracer.clone()),
            outgoing: OutgoingHttp { client: self.http_client.for_env(call.variables), spin: None, tracer },
            grants: Arc::clone(&self.grants),
            stores_dropped_blobs: call.program.stores_dropped_blobs,
            process,
            spawner: Some(spawner),
        };
        Guest::new_store(&call.program.engine, call.program.overhead, wasi_context(call), capabilities)
    }

    /// Returns the exit code and the output of [`coracle_cri::TRIGGER_STATUS_COMMAND`].
    pub fn trigger_report(&self) -> (i32, String) {
        trigger_status::report(self.triggers().iter().map(|trigger| &*trigger.status))
    }

    /// The enabled MQTT and cron triggers.
    pub(crate) fn triggers(&self) -> &[SpinTrigger] {
        match &self.main {
            Main::Spin(app) if self.spec.triggers.is_enabled => &app.triggers,
            Main::Spin(_) | Main::Program(_) => &[],
        }
    }

    /// Whether the container's entry point is an HTTP handler.
    fn serves_http(&self) -> bool {
        if self.spec.command.time_limit.is_some() {
            return false;
        }
        let program = match &self.main {
            Main::Program(program) => program,
            Main::Spin(app) => return app.listens,
        };
        let runs_command = self.spec.entry == Some(EntryPoint::Command) && program.command.is_some();
        program.http.is_some() && !runs_command
    }

    /// Starts the main process on the guest threads. The returned future completes when it exits, and dropping
    /// the future kills it.
    ///
    /// # Errors
    /// When a port is taken within the pod.
    pub fn spawn(self: &Arc<Self>) -> Result<BoxFuture<'static, Exit>, coracle_pod_network::Error> {
        // Clients may connect as soon as the container counts as started, which is before the task first runs.
        let sockets = self.open_sockets()?;

        let task = self.host.guest_runtime().spawn(Arc::clone(self).run(sockets));
        let task = AbortOnDropHandle::new(task);
        Ok(Box::pin(async { task.await.unwrap_or_else(|_| Exit::panicked()) }))
    }

    /// Opens the program's listening sockets.
    fn open_sockets(&self) -> Result<Sockets, coracle_pod_network::Error> {
        if self.serves_http() {
            return Ok(Sockets::Http(self.net.listen(None, self.spec.port)?));
        }

        // WASI 0.1 cannot open a listener, so a core module gets its declared ports as preopened sockets.
        let command = self.program().and_then(|program| program.command.as_ref());
        if !command.is_some_and(Command::accepts_connections) {
            return Ok(Sockets::None);
        }
        let bind = |port: &u16| self.net.bind(IpAddr::V4(Ipv4Addr::UNSPECIFIED), *port);
        Ok(Sockets::Module(self.spec.ports.iter().map(bind).collect::<Result<_, _>>()?))
    }

    /// Runs the container until it exits, which may be never. The guest is fully dropped on return.
    async fn run(self: Arc<Self>, sockets: Sockets) -> Exit {
        let _ended = self.ended.clone().drop_guard();
        let _outbox = OutboxDelivery::new(&self.context, self.main.imports_mqtt());

        let exit = self.account().oom_killed().run_until_cancelled(self.run_main(sockets)).await;
        self.console.finish();
        self.deliver_output().await;
        if let Some(exit) = exit {
            return exit;
        }

        // The node has selected this container to free memory.
        self.account().count_oom_kill();
        self.signals().kill.cancel();
        Exit::node_out_of_memory()
    }

    async fn run_main(self: &Arc<Self>, sockets: Sockets) -> Exit {
        if let Some(migrations) = &self.spec.migrations
            && let Err(exit) = Box::pin(self.migrate(migrations)).await
        {
            return exit;
        }

        match (&self.main, sockets) {
            (Main::Program(program), Sockets::Http(listener)) => {
                let stdio = self.stdio();
                let prepared = tokio::select! {
                    biased;
                    prepared = self.run_preludes(program, &stdio) => prepared,
                    exit = self.signals().wait_for_fatal() => Err(exit),
                };
                match prepared {
                    Ok(()) => self.serve(Some(listener)).await,
                    Err(exit) => exit,
                }
            }
            (Main::Spin(_), Sockets::Http(listener)) => self.serve(Some(listener)).await,
            (Main::Spin(_), _) if self.spec.command.time_limit.is_some() => {
                Exit::not_started("a Spin application cannot run as a command".to_owned())
            }
            (Main::Spin(_), _) => self.serve(None).await,
            (Main::Program(program), Sockets::Module(sockets)) => {
                self.run_main_command(program, sockets).await
            }
            (Main::Program(program), Sockets::None) => self.run_main_command(program, Vec::new()).await,
        }
    }

    /// Serves HTTP requests and triggers. A Spin application without HTTP routes may have no `listener`.
    async fn serve(self: &Arc<Self>, listener: Option<Listener>) -> Exit {
        // A server starts tasks, which end only if it is polled.
        let serving = async { Server::new(Arc::clone(self)).run(listener).await };
        match self.signals().kill.run_until_cancelled(Box::pin(serving)).await {
            Some(ServerExit::Drained) => Exit::signalled(TERMINATED),
            Some(ServerExit::OutOfMemory) => Exit::out_of_memory(self.account().memory_limit()),
            Some(ServerExit::Detached) => Exit::detached(),
            Some(ServerExit::InvalidTrigger(message)) => Exit::not_started(message),
            None => Exit::signalled(KILLED),
        }
    }

    /// Applies pending migrations. Connections and exec commands wait meanwhile.
    async fn migrate(&self, migrations: &Migrations) -> Result<(), Exit> {
        let Migrations { directory, database } = migrations;
        let directory = std::path::Path::new(self.spec.project_dir).join(directory);
        let directory = directory.to_string_lossy();
        let result = tokio::select! {
            exit = self.signals().wait_for_fatal() => return Err(exit),
            result = maintenance::migrate(&self.context, database, &directory) => result,
        };
        if let Err(error) = result {
            let exit = Exit::not_started(format!("failed to migrate database {database:?}: {error}"));
            self.log_error(&exit.message);
            return Err(exit);
        }

        if let Some(migrated) = &self.migrated {
            migrated.cancel();
        }
        Ok(())
    }

    /// Waits for a signal that ends the main process. If the process has no handler for a stop request, it continues
    /// until its connections are drained.
    async fn wait_for_fatal_signal(&self) -> Exit {
        let exit = self.signals().wait_for_fatal().await;
        if exit.code == TERMINATED
            && self.signals().kill.run_until_cancelled(self.net.drain()).await.is_none()
        {
            return Exit::signalled(KILLED);
        }
        exit
    }

    /// Runs a command to completion with the container's files, network and limits.
    pub(crate) async fn run_command(
        self: &Arc<Self>,
        call: &Invocation<'_>,
        sockets: Vec<BoundSocket>,
    ) -> Exit {
        if let Some(migrated) = &self.migrated {
            migrated.cancelled().await;
        }

        // The scope lets host functions charge their blocking work to this container.
        let cpu = self.account().cpu();
        let run = self.process.account.scope(self.invoke(call, sockets));
        cpu.run(self.host.scheduler(), &call.process.cpu, run).await
    }

    async fn invoke(self: &Arc<Self>, call: &Invocation<'_>, sockets: Vec<BoundSocket>) -> Exit {
        let Some(command) = &call.program.command else {
            let reason =
                if call.program.http.is_some() { "the module is not a WASI command" } else { NEEDS_TRIGGER };
            return Exit::from_result(Err(wasmtime::Error::msg(reason)));
        };

        // A guest sees its memory limit as a failed allocation. That counts as an OOM kill only if the guest then
        // fails.
        let (exit, was_denied) = match self.store_for(call) {
            Ok(mut store) => {
                let result = command.run(&mut store, sockets).await;
                let is_out_of_memory = match &result {
                    Ok(_) => store.data().memory_limiter().was_denied_memory(),
                    Err(error) => store.data().is_out_of_memory(error),
                };
                let exit = Exit::from_result(result);
                let was_denied = exit.code != 0 && is_out_of_memory;
                (exit, was_denied)
            }
            Err(error) => (Exit::from_result(Err(error.into())), error == Exhausted(Resource::Memory)),
        };
        let account = self.account();
        if was_denied {
            account.count_oom_kill();
        }

        // A shell ends with the exit code of its last command.
        let is_child_oom = exit.code == KILLED && call.process.child_oom_killed.load(Ordering::Relaxed);
        if !was_denied && !is_child_oom {
            return exit;
        }
        if let Some(parent) = self.processes.get(call.process.parent) {
            parent.child_oom_killed.store(true, Ordering::Relaxed);
        }
        Exit::out_of_memory(account.memory_limit())
    }
}

fn wasi_context(call: &Invocation<'_>) -> WasiCtx {
    let mut wasi = WasiCtxBuilder::new();
    wasi.args(call.args).envs(call.variables).max_random_size(RANDOM_BYTES_MAX);
    if call.stdio.tty && !call.variables.iter().any(|(name, _)| name == "TERM") {
        wasi.env("TERM", "xterm");
    }
    call.stdio.attach_to(&mut wasi);
    if let Some(dir) = call.working_dir {
        wasi.initial_cwd(dir);
    }
    wasi.build()
}
