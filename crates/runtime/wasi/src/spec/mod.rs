//! Derives a guest's arguments, environment and ports from a CRI container configuration. Nothing is
//! inherited from the host.

mod command;
mod http;
mod network;
mod triggers;

use coracle_cri::runtime::v1::{ContainerConfig, PodSandboxConfig};
use serde::Deserialize;
use std::collections::HashMap;

pub(crate) use command::{CommandSettings, Input};
pub(crate) use http::HttpSettings;
pub use network::{NetworkAccess, network_access};
use triggers::TriggerSettings;

/// Annotation in which kubelets pass a container's ports.
const PORTS_ANNOTATION: &str = "io.kubernetes.container.ports";
/// The capabilities that a container may add. None grants anything: every guest may listen on any port of its pod,
/// and the others are added by the profiles of `kubectl debug`, including its default one.
const ACCEPTED_CAPABILITIES: [&str; 4] = ["NET_BIND_SERVICE", "NET_ADMIN", "NET_RAW", "SYS_PTRACE"];
/// Pod annotation that selects the entry point of a component that has both: `command` or `http`.
const ENTRY_ANNOTATION: &str = "runtime.coracle.dev/entry";
/// Pod annotations: the directory of the SQL migrations, and the name of their database.
const MIGRATIONS_ANNOTATION: &str = "sqlite.coracle.dev/migrations";
const DATABASE_ANNOTATION: &str = "sqlite.coracle.dev/database";
/// The port of an HTTP component whose container declares none.
const PORT_DEFAULT: u16 = 8080;
/// `argv[0]` of a module that has no path in its image, unless the container names a command.
pub const UNNAMED_MODULE: &str = "module.wasm";
/// Arguments and environment together may have this many bytes, as with `execve`.
pub(crate) const ARGUMENT_BYTES_MAX: usize = 2 << 20;

/// A configuration that cannot be satisfied; reported as INVALID_ARGUMENT.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum SpecError {
    /// The named field is required.
    #[error("{0} is missing from the request")]
    Missing(&'static str),
    /// The arguments and the environment are too large together.
    #[error("arguments and environment exceed {ARGUMENT_BYTES_MAX} bytes")]
    TooLarge,
    /// The annotation with the container's ports is malformed.
    #[error("annotation {PORTS_ANNOTATION} is not a list of ports: {0}")]
    Ports(String),
    /// The named feature needs a Linux container.
    #[error("{0} is not available to WebAssembly containers")]
    Unsupported(&'static str),
    /// The container is privileged, and the node does not accept that.
    #[error(
        "privileged mode is not available to WebAssembly containers; nodes started with \
         --allow-host-path accept the setting and allow access to host directories"
    )]
    Privileged,
    /// The container adds the named Linux capability.
    #[error("Linux capability {0} is not available to WebAssembly containers")]
    Capability(String),
    /// CRI allows a group only together with a user.
    #[error("run_as_group requires run_as_user or run_as_username")]
    GroupWithoutUser,
    /// Nothing can be mounted at this path in the container.
    #[error("invalid mount path {0:?}: expected an absolute path other than '/' without '..'")]
    MountPath(String),
    /// A mount's source is unavailable, or its target cannot be created.
    #[error("failed to mount {what}: {problem}")]
    Mount {
        /// The path or image.
        what: String,
        /// The cause.
        problem: String,
    },
    /// An annotation has an invalid value.
    #[error("annotation {name}: {problem}")]
    Annotation {
        /// The annotation's key.
        name: &'static str,
        /// What is wrong with the value.
        problem: String,
    },
    /// A limit of the pod cannot be parsed.
    #[error("invalid pod limit {name}: {text:?}")]
    Limit {
        /// The limit's name.
        name: &'static str,
        /// Its value.
        text: String,
    },
    /// The start command of the selected process type cannot be used.
    #[error("invalid start command of the {name} process: {problem}")]
    StartCommand {
        /// The process type.
        name: String,
        /// The cause.
        problem: String,
    },
    /// The command names no module of the image.
    #[error(transparent)]
    Program(coracle_images::NoProgram),
}

/// What a guest is started with.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GuestSpec {
    pub(crate) args: Vec<String>,
    pub(crate) env: Vec<(String, String)>,
    pub(crate) working_dir: Option<String>,
    /// The programs that run first, in order.
    pub(crate) preludes: Vec<Prelude>,
    /// The port that an HTTP component is served on.
    pub(crate) port: u16,
    /// The TCP ports that the container declares.
    pub(crate) ports: Vec<u16>,
    /// The requested entry point, for a component that has both.
    pub(crate) entry: Option<EntryPoint>,
    pub(crate) command: CommandSettings,
    pub(crate) http: HttpSettings,
    pub(crate) triggers: TriggerSettings,
    pub(crate) migrations: Option<Box<Migrations>>,
    /// Where the image has the project's files.
    pub(crate) project_dir: &'static str,
}

/// The SQL migrations to apply before a guest runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Migrations {
    /// Absolute, or relative to the project's directory.
    pub(crate) directory: String,
    pub(crate) database: String,
}

/// A program's entry point.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum EntryPoint {
    /// Once, from `wasi:cli/run`.
    Command,
    /// For each request, at `wasi:http/incoming-handler`.
    Http,
}

/// What a start command runs before its last program.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Prelude {
    pub(crate) args: Vec<String>,
    pub(crate) env: Vec<(String, String)>,
    pub(crate) working_dir: Option<String>,
    /// Whether the next program is skipped if this one has failed or was skipped.
    pub(crate) is_required: bool,
}

impl GuestSpec {
    /// Reads a configuration.
    ///
    /// # Errors
    /// See [`SpecError`].
    pub fn new(config: &ContainerConfig, sandbox: &PodSandboxConfig) -> Result<Self, SpecError> {
        let ports = tcp_ports(config)?;
        let args = arguments(config);
        // For example, a Job that runs `python manage.py migrate` in the image of a web application.
        let implied_entry = (args.len() > 1 && ports.is_empty()).then_some(EntryPoint::Command);
        let spec = Self {
            args,
            env: environment(config, &sandbox.hostname),
            working_dir: Some(config.working_dir.clone()).filter(|dir| !dir.is_empty()),
            preludes: Vec::new(),
            port: ports.first().copied().unwrap_or(PORT_DEFAULT),
            ports,
            entry: entry(sandbox)?.or(implied_entry),
            command: CommandSettings::new(sandbox)?,
            http: HttpSettings::new(&sandbox.annotations)?,
            triggers: TriggerSettings::new(config, sandbox)?,
            migrations: migrations(sandbox),
            project_dir: "/",
        };
        let args = spec.args.iter().map(String::len);
        let env = spec.env.iter().map(|(name, value)| name.len() + value.len());
        if args.chain(env).sum::<usize>() > ARGUMENT_BYTES_MAX {
            return Err(SpecError::TooLarge);
        }
        Ok(spec)
    }

    /// Whether the command's streams belong to one attached client, and not to the log.
    #[must_use]
    pub fn is_session(&self) -> bool {
        self.command.input == Input::Session
    }
}

/// Rejects features that need a kernel, rather than pretending to support them. Privileged mode grants
/// nothing beyond the container's host mounts, and is accepted only if `allows_privileged`.
pub fn refuse_host_access(config: &ContainerConfig, allows_privileged: bool) -> Result<(), SpecError> {
    let security = config.linux.as_ref().and_then(|linux| linux.security_context.as_ref());
    if !allows_privileged && security.is_some_and(|security| security.privileged) {
        return Err(SpecError::Privileged);
    }
    let capabilities = security.and_then(|security| security.capabilities.as_ref());
    let added = capabilities.into_iter().flat_map(|capabilities| &capabilities.add_capabilities);
    if let Some(name) =
        added.into_iter().find(|name| !ACCEPTED_CAPABILITIES.contains(&name.trim_start_matches("CAP_")))
    {
        return Err(SpecError::Capability(name.clone()));
    }
    if !config.cdi_devices.is_empty() {
        return Err(SpecError::Unsupported("a CDI device"));
    }
    Ok(())
}

/// Builds `argv` from the command and arguments. Only a Spin application has no command at this point.
fn arguments(config: &ContainerConfig) -> Vec<String> {
    let mut args = config.command.clone();
    if args.is_empty() {
        args.push(UNNAMED_MODULE.to_owned());
    }
    args.extend_from_slice(&config.args);
    args
}

/// Builds the environment, with defaults for `HOSTNAME` and `PWD`. The last value of a name wins.
fn environment(config: &ContainerConfig, hostname: &str) -> Vec<(String, String)> {
    let defaults = [("HOSTNAME", hostname), ("PWD", &config.working_dir)];
    let defaults = defaults.into_iter().filter(|(_, value)| !value.is_empty());
    // Indexed by name, since there are seven variables per Service in the namespace.
    let mut env = Vec::<(String, String)>::new();
    let mut indexes = HashMap::new();
    for (name, value) in defaults.chain(config.envs.iter().map(|given| (&*given.key, &*given.value))) {
        let index = *indexes.entry(name).or_insert(env.len());
        match env.get_mut(index) {
            Some((_, earlier)) => value.clone_into(earlier),
            None => env.push((name.to_owned(), value.to_owned())),
        }
    }
    env
}

fn migrations(sandbox: &PodSandboxConfig) -> Option<Box<Migrations>> {
    let directory = sandbox.annotations.get(MIGRATIONS_ANNOTATION)?.clone();
    let database = sandbox.annotations.get(DATABASE_ANNOTATION).map_or("default", String::as_str).to_owned();
    Some(Box::new(Migrations { directory, database }))
}

fn entry(sandbox: &PodSandboxConfig) -> Result<Option<EntryPoint>, SpecError> {
    match sandbox.annotations.get(ENTRY_ANNOTATION).map(String::as_str) {
        // Runs are always commands, and the other containers of a runner pod are ordinary.
        None | Some("runs") => Ok(None),
        Some("command") => Ok(Some(EntryPoint::Command)),
        Some("http") => Ok(Some(EntryPoint::Http)),
        Some(other) => {
            let problem = format!("invalid value {other:?}: expected \"command\" or \"http\"");
            Err(SpecError::Annotation { name: ENTRY_ANNOTATION, problem })
        }
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ContainerPort {
    container_port: u16,
    #[serde(default)]
    protocol: String,
}

fn tcp_ports(config: &ContainerConfig) -> Result<Vec<u16>, SpecError> {
    let Some(text) = config.annotations.get(PORTS_ANNOTATION).filter(|text| !text.is_empty()) else {
        return Ok(Vec::new());
    };
    let ports: Vec<ContainerPort> =
        serde_json::from_str(text).map_err(|error| SpecError::Ports(error.to_string()))?;
    let tcp = ports.iter().filter(|port| matches!(port.protocol.as_str(), "" | "TCP"));
    Ok(tcp.map(|port| port.container_port).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use coracle_cri::runtime::v1::{
        Capability, ContainerMetadata, KeyValue, LinuxContainerConfig, LinuxContainerSecurityContext,
    };

    fn spec(config: &ContainerConfig) -> Result<GuestSpec, SpecError> {
        let sandbox = PodSandboxConfig { hostname: "pod-1".to_owned(), ..Default::default() };
        GuestSpec::new(config, &sandbox)
    }

    fn named(name: &str) -> ContainerConfig {
        ContainerConfig {
            metadata: Some(ContainerMetadata { name: name.to_owned(), attempt: 0 }),
            ..Default::default()
        }
    }

    #[test]
    fn rejects_capabilities_that_guests_cannot_have() {
        let with = |name: &str| {
            let capabilities = Capability { add_capabilities: vec![name.to_owned()], ..Default::default() };
            let security =
                LinuxContainerSecurityContext { capabilities: Some(capabilities), ..Default::default() };
            let linux = LinuxContainerConfig { security_context: Some(security), ..Default::default() };
            refuse_host_access(&ContainerConfig { linux: Some(linux), ..Default::default() }, true)
        };
        assert_eq!(with("NET_BIND_SERVICE"), Ok(()));
        assert_eq!(with("CAP_NET_BIND_SERVICE"), Ok(()));
        assert_eq!(with("SYS_ADMIN"), Err(SpecError::Capability("SYS_ADMIN".into())));
    }

    #[test]
    fn arguments_and_environment() {
        let mut config = named("app");
        config.args = vec!["-v".to_owned()];
        let pair = |key: &str, value: &str| KeyValue { key: key.to_owned(), value: value.to_owned() };
        config.envs = vec![pair("A", "1"), pair("HOSTNAME", "mine"), pair("A", "2")];
        let given = spec(&config).unwrap();
        assert_eq!(given.args, [UNNAMED_MODULE, "-v"]);
        let env: Vec<_> = given.env.iter().map(|(n, v)| (n.as_str(), v.as_str())).collect();
        assert_eq!(env, [("HOSTNAME", "mine"), ("A", "2")]);
        config.command = vec!["/bin/tool".to_owned()];
        assert_eq!(spec(&config).unwrap().args, ["/bin/tool", "-v"]);
        config.args = vec!["x".repeat(ARGUMENT_BYTES_MAX)];
        assert_eq!(spec(&config), Err(SpecError::TooLarge));
    }

    #[test]
    fn the_first_tcp_port_is_served() {
        for (ports, expected) in [
            ("", Some(8080)),
            ("[]", Some(8080)),
            (r#"[{"containerPort":80,"protocol":"TCP"}]"#, Some(80)),
            (r#"[{"name":"d","containerPort":53,"protocol":"UDP"},{"containerPort":81}]"#, Some(81)),
            (r#"[{"containerPort":70000}]"#, None),
            ("8080", None),
        ] {
            let mut config = named("app");
            config.annotations.insert(PORTS_ANNOTATION.to_owned(), ports.to_owned());
            assert_eq!(spec(&config).ok().map(|spec| spec.port), expected, "{ports}");
        }
    }

    #[test]
    fn rejects_host_access() {
        let mut config = named("app");
        config.cdi_devices.push(Default::default());
        assert_eq!(refuse_host_access(&config, true), Err(SpecError::Unsupported("a CDI device")));
    }

    #[test]
    fn accepts_privileged_mode_if_the_node_allows_it() {
        let security = LinuxContainerSecurityContext { privileged: true, ..Default::default() };
        let linux = LinuxContainerConfig { security_context: Some(security), ..Default::default() };
        let config = ContainerConfig { linux: Some(linux), ..Default::default() };
        assert_eq!(refuse_host_access(&config, false), Err(SpecError::Privileged));
        assert_eq!(refuse_host_access(&config, true), Ok(()));
    }
}
