//! Prepares the components of a Spin application, as SpinKube's containerd shim runs them.
//!
//! A component gets only what the manifest gives it: its files, environment, variables, stores and outbound hosts.
//! The container's environment configures the application:
//!
//! | variable | meaning |
//! |---|---|
//! | `SPIN_VARIABLE_<NAME>` | the value of an application variable |
//! | `SPIN_COMPONENTS_TO_RETAIN` | the components to run, separated by commas; default all |
//! | `SPIN_HTTP_LISTEN_ADDR` | an address with the port to listen on; default the first container port, or 80 |

use std::net::SocketAddr;
use std::sync::Arc;

use coracle_host_interfaces::{Grants, Variables};
use coracle_spin::{App, AppError, Component, EventSource, EventTrigger, Settings};

use crate::files::ContainerFs;
use crate::handler::{CRON_FUNCTION, HandlerExport, MQTT_FUNCTION};
use crate::image::GuestImage;
use crate::program::{Program, ProgramSource};
use crate::spec::GuestSpec;
use crate::trigger_status::TriggerStatus;

const PORT_DEFAULT: u16 = 80;

/// An application whose components are ready to be instantiated.
pub struct SpinApp {
    pub(crate) app: Arc<App>,
    /// In the order of the application's components.
    pub(crate) components: Vec<Arc<SpinComponent>>,
    /// The body of the well-known info path.
    pub(crate) info: bytes::Bytes,
    pub(crate) triggers: Vec<SpinTrigger>,
    /// Whether it serves HTTP. Without routes, it needs a port only for health checks.
    pub(crate) listens: bool,
}

/// An MQTT or cron trigger, and its handler.
pub(crate) struct SpinTrigger {
    pub(crate) status: Arc<TriggerStatus>,
    pub(crate) config: EventTrigger,
    pub(crate) component: Arc<SpinComponent>,
    pub(crate) export: HandlerExport,
}

pub(crate) struct SpinComponent {
    pub(crate) program: Arc<Program>,
    pub(crate) env: Vec<(String, String)>,
    /// `None` if it has no files.
    pub(crate) files: Option<ContainerFs>,
    pub(crate) grants: Arc<Grants>,
}

/// A Spin application cannot run.
#[derive(Debug, thiserror::Error)]
pub enum SpinError {
    /// The manifest or its configuration is invalid.
    #[error(transparent)]
    App(#[from] AppError),
    /// The address to listen on cannot be parsed.
    #[error("invalid SPIN_HTTP_LISTEN_ADDR {0:?}: expected an IP address and a port")]
    ListenAddress(String),
    /// The image lacks the named component.
    #[error("component {0:?} is missing from the image")]
    Missing(String),
    /// The named component lacks the export that its trigger calls.
    #[error("component {0:?} is not a WebAssembly component that exports {1}")]
    NoHandler(String, &'static str),
    /// The files of the named component cannot be opened, for the given reason.
    #[error("failed to open the files of component {0:?}: {1}")]
    Files(String, String),
}

/// Returns the part of an application that the container runs, and sets the port.
pub fn configure(manifest: &[u8], spec: &mut GuestSpec) -> Result<Arc<App>, SpinError> {
    let app = App::from_json(manifest)?;
    spec.port = match variable(spec, "SPIN_HTTP_LISTEN_ADDR") {
        Some(text) => {
            text.parse::<SocketAddr>().map_err(|_| SpinError::ListenAddress(text.to_owned()))?.port()
        }
        None => spec.ports.first().copied().unwrap_or(PORT_DEFAULT),
    };
    match variable(spec, "SPIN_COMPONENTS_TO_RETAIN").filter(|list| !list.is_empty()) {
        Some(list) => {
            Ok(Arc::new(app.retain_components(&list.split(',').map(str::trim).collect::<Vec<_>>())?))
        }
        None => Ok(Arc::new(app)),
    }
}

/// Returns the program of each component, in order.
pub fn sources(app: &App, image: &GuestImage) -> Result<Vec<ProgramSource>, SpinError> {
    let source = |component: &Component| {
        let module = image.modules.iter().find(|module| module.path == component.id);
        Ok(ProgramSource::new(module.ok_or_else(|| SpinError::Missing(component.id.clone()))?.digest, ""))
    };
    app.components.iter().map(source).collect()
}

impl SpinApp {
    /// Combines an application with the `programs` of its [`sources`].
    pub fn new(
        app: Arc<App>,
        programs: Vec<Arc<Program>>,
        image: &GuestImage,
        spec: &GuestSpec,
        files: &ContainerFs,
    ) -> Result<Self, SpinError> {
        let mut settings = app.settings(|name| variable(spec, name).map(str::to_owned))?;
        let prepare = |(component, program): (&Component, Arc<Program>)| {
            if program.http.is_none() && app.has_route_to(&component.id) {
                return Err(SpinError::NoHandler(component.id.clone(), "a wasi:http handler"));
            }
            let settings =
                settings.remove(&component.id).ok_or_else(|| SpinError::Missing(component.id.clone()))?;
            SpinComponent::new(component, program, settings, files).map(Arc::new)
        };
        let components = app.components.iter().zip(programs).map(prepare).collect::<Result<Vec<_>, _>>()?;
        let mut triggers = Vec::new();
        for config in app.event_triggers(|name| variable(spec, name).map(str::to_owned))? {
            let found = app
                .components
                .iter()
                .zip(&components)
                .find(|(component, _)| component.id == config.component);
            let (_, component) = found.ok_or_else(|| SpinError::Missing(config.component.clone()))?;
            let (export, name) = match config.source {
                EventSource::Mqtt(_) => (&component.program.mqtt, MQTT_FUNCTION),
                EventSource::Cron(_) => (&component.program.cron, CRON_FUNCTION),
            };
            let export =
                export.clone().ok_or_else(|| SpinError::NoHandler(config.component.clone(), name))?;
            triggers.push(SpinTrigger {
                status: Arc::default(),
                config,
                component: Arc::clone(component),
                export,
            });
        }
        let has_port = !spec.ports.is_empty() || variable(spec, "SPIN_HTTP_LISTEN_ADDR").is_some();
        let listens = has_port || !app.router.routes().is_empty();
        Ok(Self { components, triggers, listens, info: app.info(&image.id.to_string()).into(), app })
    }
}

impl SpinComponent {
    fn new(
        component: &Component,
        program: Arc<Program>,
        settings: Settings,
        files: &ContainerFs,
    ) -> Result<Self, SpinError> {
        let files = (!component.files.is_empty()).then(|| files.read_only_subtree(&component.files_dir()));
        let grants = Grants {
            key_value_stores: Some(component.key_value_stores.clone()),
            databases: Some(component.databases.clone()),
            outbound_hosts: Some(settings.allowed_hosts),
            variables: Variables::Declared(settings.variables.into_iter().collect()),
        };
        Ok(Self {
            program,
            env: component.env.clone().into_iter().collect(),
            files: files
                .transpose()
                .map_err(|code| SpinError::Files(component.id.clone(), code.to_string()))?,
            grants: Arc::new(grants),
        })
    }
}

fn variable<'a>(spec: &'a GuestSpec, name: &str) -> Option<&'a str> {
    spec.env.iter().rfind(|(key, _)| key == name).map(|(_, value)| value.as_str())
}
