//! A module made ready to run: compiled (or taken from the code cache) and linked. Done once per module and process;
//! every container of the image starts from it.

use std::fs::File;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::FileExt as _;
use std::time::Duration;

use coracle_images::Digest;
use coracle_pod_network::BoundSocket;
use coracle_util::budget::{Exhausted, Reservation};
use wasmtime::component::Component;
use wasmtime::{Engine, ExternType, InstancePre, Module, Precompiled, Store};
use wasmtime_wasi::{p2, p3};

use crate::cost::CostError;
use crate::engine::Engines;
use crate::guest::{Guest, Linkers};
use crate::handler::{CRON_FUNCTION, HandlerExport, MQTT_FUNCTION};
use crate::imports::{self, UnsupportedImport};
use crate::preview1;
use crate::process::Overhead;

/// The function that starts a module.
const START: &str = "_start";
/// A reactor module's initializer, called before any entry point other than [`START`].
const INITIALIZE: &str = "_initialize";
/// The name of an entry function is truncated to this many bytes, since guests choose it and it is cached.
const FUNCTION_BYTES_MAX: usize = 256;

/// A module that can be started, in at least one way.
pub(crate) struct Program {
    /// The entry point that runs to completion, if any.
    pub(crate) command: Option<Command>,
    /// The HTTP handler, if any.
    pub(crate) http: Option<HandlerExport>,
    /// The handlers for Spin's other triggers, if any.
    pub(crate) mqtt: Option<HandlerExport>,
    pub(crate) cron: Option<HandlerExport>,
    pub(crate) origin: Origin,
    /// The engine that has loaded it.
    pub(crate) engine: Engine,
    pub(crate) overhead: Overhead,
    /// See [`coracle_host_interfaces::never_finishes_blobs`].
    pub(crate) stores_dropped_blobs: bool,
    pub(crate) imports_mqtt: bool,
}

/// Where the code of a program came from.
pub(crate) struct Origin {
    pub(crate) module: Digest,
    /// Whether it was in the code cache.
    pub(crate) is_cached: bool,
    /// How long compiling or loading took.
    pub(crate) load_time: Duration,
    /// The memory of the loaded code, which is charged to the node because pods share it.
    pub(crate) memory: Reservation,
}

/// An entry point that runs to completion.
pub(crate) enum Command {
    /// A component that exports `wasi:cli/run` 0.2.
    P2(p2::bindings::CommandPre<Guest>),
    /// A component that exports `wasi:cli/run` 0.3.
    P3(p3::bindings::CommandPre<Guest>),
    /// A core module, using WASI 0.1.
    Module {
        linked: InstancePre<Guest>,
        /// The exported function that starts it.
        start: String,
        /// Whether it can serve on preopened sockets.
        accepts_connections: bool,
    },
}

impl Command {
    /// Whether it can serve on preopened sockets.
    pub(crate) fn accepts_connections(&self) -> bool {
        matches!(self, Self::Module { accepts_connections: true, .. })
    }

    /// Runs to completion; the inner result is that of a component's `run`. `sockets` are preopened for a
    /// core module.
    ///
    /// # Errors
    /// A trap, or the exit code as [`wasmtime_wasi::I32Exit`].
    pub(crate) async fn run(
        &self,
        store: &mut Store<Guest>,
        sockets: Vec<BoundSocket>,
    ) -> wasmtime::Result<Result<(), ()>> {
        let (linked, start) = match self {
            Self::P3(component) => {
                let command = component.instantiate_async(&mut *store).await?;
                return store
                    .run_concurrent(async |store| command.wasi_cli_run().call_run(store).await)
                    .await?;
            }
            Self::P2(component) => {
                let command = component.instantiate_async(&mut *store).await?;
                return command.wasi_cli_run().call_run(store).await;
            }
            Self::Module { linked, start, .. } => (linked, start),
        };
        *preview1::View::state(store.data_mut()) = preview1::State::new(store.data_mut(), sockets)?;
        let instance = linked.instantiate_async(&mut *store).await?;
        if start != START
            && let Ok(initialize) = instance.get_typed_func::<(), ()>(&mut *store, INITIALIZE)
        {
            initialize.call_async(&mut *store, ()).await?;
        }
        instance.get_typed_func::<(), ()>(&mut *store, start)?.call_async(store, ()).await?;
        Ok(Ok(()))
    }
}

/// Identifies a program: a module and its entry point.
#[derive(Debug, Clone, PartialEq, Eq, Hash, serde::Serialize, serde::Deserialize)]
pub(crate) struct ProgramSource {
    pub(crate) module: Digest,
    /// The function that starts it in place of `_start`.
    function: Option<String>,
}

impl ProgramSource {
    /// `command` is `argv[0]`, which may name an entry function after `#`, as in runwasi.
    pub(crate) fn new(module: Digest, command: &str) -> Self {
        let function =
            command.split_once('#').map(|(_, name)| &name[..name.floor_char_boundary(FUNCTION_BYTES_MAX)]);
        Self { module, function: function.filter(|name| *name != START).map(str::to_owned) }
    }
}

/// Why a module cannot be started.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ProgramError {
    #[error("not valid WebAssembly: {0}")]
    Invalid(String),
    #[error("invalid entry point {0:?}: {1}")]
    Function(String, &'static str),
    #[error("failed to link module: {0}")]
    UnsupportedImport(#[from] UnsupportedImport),
    #[error("failed to link module: {0}")]
    Link(String),
    #[error("failed to compile module: {0}")]
    Compile(String),
    /// Compiling may succeed at the next attempt.
    #[error("failed to compile module: {0}")]
    Interrupted(String),
    #[error("failed to load module: the node is out of memory")]
    OutOfMemory(#[from] Exhausted),
    #[error("the module is too complex to compile: {0}")]
    TooExpensive(#[from] CostError),
    #[error(
        "no entry point: the module must export wasi:cli/run, wasi:http/incoming-handler (WASI 0.2), \
         wasi:http/handler (WASI 0.3) or _start (WASI 0.1)"
    )]
    NoEntryPoint,
    #[error("unsupported entry point {0}: {1}")]
    UnsupportedEntryPoint(String, &'static str),
    /// Reported by the node to a worker.
    #[error("{0}")]
    Node(String),
    #[error(transparent)]
    Read(#[from] coracle_images::ReadError),
}

impl ProgramError {
    /// Whether the failure is worth remembering: it would recur, and is not caused by a name that a guest chose.
    pub(crate) fn is_permanent(&self) -> bool {
        !matches!(
            self,
            Self::Function(..) | Self::Interrupted(_) | Self::OutOfMemory(_) | Self::Node(_) | Self::Read(_)
        )
    }
}

/// Compiled code that the node has verified.
pub(crate) enum NativeCode {
    Bytes(Vec<u8>),
    /// A file that cannot change. All workers map the same one.
    Shared {
        file: File,
        is_component: bool,
    },
}

impl NativeCode {
    /// The memory that this process needs for its own copy, in bytes.
    pub(crate) fn private_bytes(&self) -> u64 {
        if let Self::Bytes(bytes) = self { bytes.len() as u64 } else { 0 }
    }
}

/// Native code loaded for this machine.
pub(crate) enum Code {
    Component(Component),
    Module(Module),
}

impl Program {
    /// Links a module's code.
    ///
    /// # Errors
    /// If it has an unsupported import or no entry point.
    pub(crate) fn new(
        linkers: &Linkers,
        code: Code,
        source: &ProgramSource,
        origin: Origin,
    ) -> Result<Self, ProgramError> {
        match (code, &source.function) {
            (Code::Component(_), Some(function)) => {
                Err(ProgramError::Function(function.clone(), "components do not support custom entry points"))
            }
            (Code::Component(component), None) => Self::from_component(linkers, &component, origin),
            (Code::Module(module), function) => {
                Self::from_module(linkers, &module, function.as_deref(), origin)
            }
        }
    }

    fn from_component(
        linkers: &Linkers,
        component: &Component,
        origin: Origin,
    ) -> Result<Self, ProgramError> {
        let engine = linkers.components.engine();
        imports::check_component(engine, component)?;
        let linker = imports::with_stubs(&linkers.components, component).map_err(link_error)?;
        let linked = linker.instantiate_pre(component).map_err(link_error)?;
        let ty = component.component_type();
        let names = || ty.exports(engine).map(|(name, _)| name);
        let exports =
            |interface: &str| names().any(|name| name.starts_with(interface) && !name.contains("-rc-"));
        let exports_p3 = |interface| engine.get_concurrency_support() && exports(interface);
        let http = if exports_p3("wasi:http/handler@0.3.") {
            Some(wasmtime_wasi_http::p3::bindings::ServicePre::new(linked.clone()).map(HandlerExport::P3))
        } else {
            HandlerExport::find_synchronous(&linked).map(Ok)
        };
        let function = |name: &str| component.get_export_index(None, name);
        let mqtt = function(MQTT_FUNCTION).map(|index| HandlerExport::Mqtt(linked.clone(), index));
        let cron = function(CRON_FUNCTION).map(|index| HandlerExport::Cron(linked.clone(), index));
        let command = if exports_p3("wasi:cli/run@0.3.") {
            Some(p3::bindings::CommandPre::new(linked).map(Command::P3))
        } else {
            exports("wasi:cli/run@0.2.").then(|| p2::bindings::CommandPre::new(linked).map(Command::P2))
        };
        if http.is_none() && command.is_none() && mqtt.is_none() && cron.is_none() {
            return Err(check_exports(names()).err().unwrap_or(ProgramError::NoEntryPoint));
        }
        let is_concurrent =
            ty.imports(engine).any(|(name, _)| name.contains("@0.3.") || name.starts_with("spin:"));
        Ok(Self {
            command: command.transpose().map_err(link_error)?,
            http: http.transpose().map_err(link_error)?,
            mqtt,
            cron,
            origin,
            engine: engine.clone(),
            overhead: Overhead { is_concurrent, ..Overhead::default() },
            stores_dropped_blobs: coracle_host_interfaces::never_finishes_blobs(component),
            imports_mqtt: coracle_host_interfaces::mqtt::is_imported_by(component),
        })
    }

    fn from_module(
        linkers: &Linkers,
        module: &Module,
        function: Option<&str>,
        origin: Origin,
    ) -> Result<Self, ProgramError> {
        // Such a module also exports a `_start` that does nothing.
        check_exports(module.exports().map(|export| export.name()))?;
        for import in module.imports() {
            imports::check_core(import.module(), import.name())?;
        }
        let start = function.unwrap_or(START);
        match (module.get_export(start), function) {
            (Some(ExternType::Func(ty)), _) if ty.params().len() == 0 && ty.results().len() == 0 => {}
            (_, None) => return Err(ProgramError::NoEntryPoint),
            (Some(ExternType::Func(_)), Some(name)) => {
                return Err(ProgramError::Function(
                    name.to_owned(),
                    "the function must have no parameters or results",
                ));
            }
            (_, Some(name)) => {
                return Err(ProgramError::Function(name.to_owned(), "the module exports no such function"));
            }
        }
        let accepts_connections = module.imports().any(|import| import.name() == preview1::ACCEPT);
        let linked = linkers.modules.instantiate_pre(module).map_err(link_error)?;
        let command = Some(Command::Module { linked, start: start.to_owned(), accepts_connections });
        Ok(Self {
            command,
            http: None,
            mqtt: None,
            cron: None,
            origin,
            engine: module.engine().clone(),
            overhead: Overhead::default(),
            stores_dropped_blobs: false,
            imports_mqtt: false,
        })
    }
}

/// Fails if an export is an entry point that the runtime does not support.
pub(crate) fn check_exports<'a>(mut names: impl Iterator<Item = &'a str>) -> Result<(), ProgramError> {
    let unsupported = names.find_map(|name| Some((name, imports::unsupported_entry_point(name)?)));
    unsupported
        .map_or(Ok(()), |(name, reason)| Err(ProgramError::UnsupportedEntryPoint(name.to_owned(), reason)))
}

fn link_error(error: wasmtime::Error) -> ProgramError {
    ProgramError::Link(format!("{error:#}"))
}

impl Code {
    /// The engine that has loaded it.
    pub(crate) fn engine(&self) -> &Engine {
        match self {
            Self::Component(component) => component.engine(),
            Self::Module(module) => module.engine(),
        }
    }

    /// Precompiles a module into its serialized form. Blocking.
    ///
    /// # Errors
    /// If `wasm` is invalid.
    pub(crate) fn compile(engine: &Engine, wasm: &[u8]) -> Result<Vec<u8>, ProgramError> {
        crate::engine::compile(engine, wasm).map_err(|error| ProgramError::Compile(format!("{error:#}")))
    }

    /// Loads code into the first engine that accepts it, starting with the pooled one. Blocking.
    ///
    /// # Errors
    /// If the code cannot be mapped.
    pub(crate) fn load(engines: &Engines, code: &NativeCode) -> Result<Self, ProgramError> {
        let load = |engine| match code {
            NativeCode::Bytes(bytes) => Self::from_bytes(engine, bytes),
            NativeCode::Shared { file, is_component } => Self::from_file(engine, file, *is_component),
        };
        let loaded = load(&engines.pooled)
            .or_else(|error| engines.winch.as_ref().map_or(Err(error), load))
            .or_else(|_| load(&engines.on_demand));
        loaded.map_err(|error| ProgramError::Interrupted(format!("{error:#}")))
    }

    fn from_file(engine: &Engine, file: &File, is_component: bool) -> wasmtime::Result<Self> {
        // wasmtime maps a component only by path. Where Landlock is missing, seccomp must deny all paths.
        let path = format!("/proc/self/fd/{}", file.as_raw_fd());
        if is_component && File::open(&path).is_err() {
            let mut bytes = vec![0; usize::try_from(file.metadata()?.len())?];
            file.read_exact_at(&mut bytes, 0)?;
            return Self::from_bytes(engine, &bytes);
        }
        #[expect(unsafe_code, reason = "only code compiled by Coracle is deserialized")]
        // SAFETY: as in `from_bytes`. The node has also sealed the file against changes.
        unsafe {
            match is_component {
                true => Component::deserialize_file(engine, path).map(Self::Component),
                false => Module::deserialize_open_file(engine, file.try_clone()?).map(Self::Module),
            }
        }
    }

    pub(crate) fn from_bytes(engine: &Engine, code: &[u8]) -> wasmtime::Result<Self> {
        let kind = Engine::detect_precompiled(code);
        #[expect(unsafe_code, reason = "only code compiled by Coracle is deserialized")]
        // SAFETY: the bytes come from an engine of this identity, by way of a child process, of the cache, which
        // gives out only what this node's key signed, or of a remote compiler, which checks the cluster's signature.
        unsafe {
            match kind {
                Some(Precompiled::Component) => Component::deserialize(engine, code).map(Self::Component),
                Some(Precompiled::Module) => Module::deserialize(engine, code).map(Self::Module),
                None => Err(wasmtime::Error::msg("not a precompiled module or component")),
            }
        }
    }
}
