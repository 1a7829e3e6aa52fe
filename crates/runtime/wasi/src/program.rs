//! A module made ready to run: compiled (or taken from the code cache) and linked. Done once per module and process;
//! every container of the image starts from it.

use std::time::Duration;

use coracle_engine::ProgramError;
use coracle_engine::native::Code;
use coracle_images::Digest;
use coracle_pod_network::BoundSocket;
use coracle_util::budget::Reservation;
use wasmtime::component::Component;
use wasmtime::{Engine, ExternType, InstancePre, Module, Store};
use wasmtime_wasi::{p2, p3};

use crate::guest::{Guest, Linkers};
use crate::handler::{CRON_FUNCTION, HandlerExport, MQTT_FUNCTION};
use crate::imports;
use crate::preview1;
use crate::process::Overhead;
use crate::store_limits;

/// The function that starts a module.
const START: &str = "_start";
/// A reactor module's initializer, called before any entry point other than [`START`].
const INITIALIZE: &str = "_initialize";
/// The name of an entry function is truncated to this many bytes, since guests choose it and it is cached.
const FUNCTION_BYTES_MAX: usize = 256;

/// A module that can be started, in at least one way.
pub struct Program {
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
                let run = store.run_concurrent(async |accessor| {
                    store_limits::renew_each_turn(accessor, command.wasi_cli_run().call_run(accessor)).await
                });
                return run.await?;
            }
            Self::P2(component) => {
                let command = component.instantiate_async(&mut *store).await?;
                return command.wasi_cli_run().call_run(store).await;
            }
            Self::Module { linked, start, .. } => (linked, start),
        };

        // The descriptors must exist first, since instantiation runs the module's start section.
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
pub struct ProgramSource {
    /// The digest of the module's WebAssembly.
    pub module: Digest,
    /// The function that starts it in place of `_start`.
    function: Option<String>,
}

impl ProgramSource {
    /// `command` is `argv[0]`, which may name an entry function after `#`, as in runwasi.
    pub fn new(module: Digest, command: &str) -> Self {
        let function =
            command.split_once('#').map(|(_, name)| &name[..name.floor_char_boundary(FUNCTION_BYTES_MAX)]);
        Self { module, function: function.filter(|name| *name != START).map(str::to_owned) }
    }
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
            // An unsupported entry point has a more helpful message than a missing one.
            check_exports(names())?;
            return Err(ProgramError::NoEntryPoint);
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
pub(crate) fn check_exports<'a>(names: impl Iterator<Item = &'a str>) -> Result<(), ProgramError> {
    for name in names {
        if let Some(reason) = imports::unsupported_entry_point(name) {
            return Err(ProgramError::UnsupportedEntryPoint(name.to_owned(), reason));
        }
    }
    Ok(())
}

fn link_error(error: wasmtime::Error) -> ProgramError {
    ProgramError::Link(format!("{error:#}"))
}
