//! Runs an executable of this machine as a container, for the `hostCommand` action of an image rule. The command
//! is not sandboxed.
//!
//! [`HostCommands`] plugs into the runtime as its [`HostCommandRunner`].
//!
//! - `invocation` computes its arguments and environment, and `root` creates the directory with its mounts.
//! - `copy` adapts the command that `kubectl cp` runs.
//! - `process` starts it below a `supervisor`, which terminates all of its descendants.
//! - `relay` connects it to the pod network; `procfs` finds the ports that it listens on.
//! - `service_account` makes the ServiceAccount's files readable at their usual path.
//!
//! # Invariants
//!
//! - The executable comes from the node's own rules. A CRI request can only select one of them by index.
//! - The command inherits nothing from this process's environment.
//! - The pod network reaches only sockets that the command or its descendants hold.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod copy;
mod invocation;
mod process;
mod procfs;
mod relay;
mod root;
#[cfg(all(target_os = "linux", any(target_arch = "x86_64", target_arch = "aarch64")))]
mod service_account;
#[cfg(target_os = "linux")]
mod supervisor;

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use async_trait::async_trait;
use coracle_containers::host_container::{
    HostCommandError, HostCommandRequest, HostCommandRunner, PreparedCommand, ProcessIo,
};
use coracle_image_rules::{Action, HostCommand, ImageRules};
use coracle_pod_network::PodNet;
use coracle_wasi::exit::Exit;

use copy::Layout;
use invocation::{Invocation, Placement};
use process::{Launch, Process};
use relay::ApiRelay;
use root::Root;

/// The host commands that a runtime may run.
#[derive(Debug)]
pub struct HostCommands {
    /// The rules that the node's kubelet applies.
    pub rules: ImageRules,
    /// Default environment variables of every command, such as those of the cluster's proxy.
    pub env: Vec<(String, String)>,
}

/// Call this first in a program that runs host commands. In a supervisor child it runs the command and returns the
/// code that the program must exit with. In programs that never call it, host commands fail to start.
#[must_use]
pub fn supervise_if_child() -> Option<ExitCode> {
    #[cfg(target_os = "linux")]
    {
        if std::env::args_os().next().is_some_and(|name| name == process::SUPERVISOR_ARG0) {
            return Some(supervisor::run());
        }
        process::HAS_SUPERVISOR.store(true, std::sync::atomic::Ordering::Relaxed);
    }
    None
}

impl HostCommands {
    /// Returns the action of the rule at `index`, if it is a host command that `namespace` may use.
    fn action_for(&self, index: &str, namespace: &str) -> Option<&HostCommand> {
        let rule = index.parse().ok().and_then(|index| self.rules.get(index));
        match rule.filter(|rule| rule.allows_namespace(namespace)).map(|rule| &rule.action) {
            Some(Action::HostCommand(action)) => Some(action),
            _ => None,
        }
    }
}

impl HostCommandRunner for HostCommands {
    fn allows(&self, rule: &str, namespace: &str) -> bool {
        self.action_for(rule, namespace).is_some()
    }

    fn prepare(&self, request: HostCommandRequest<'_>) -> Result<Box<dyn PreparedCommand>, HostCommandError> {
        let action = self.action_for(request.rule, request.namespace);
        let action = action.ok_or_else(|| HostCommandError::NotAllowed(request.namespace.to_owned()))?;
        Ok(Box::new(Container::new(action, &self.env, request)?))
    }
}

/// A container whose main process is a host command.
struct Container {
    invocation: Invocation,
    root: Root,
    layout: Layout,
    working_dir: PathBuf,
    allows_exec: bool,
    has_in_cluster_config: bool,
    net: PodNet,
    /// The relay that the container's kubeconfig points to.
    api: ApiRelay,
}

impl Container {
    /// Creates the container's directory and its kubeconfig.
    fn new(
        action: &HostCommand,
        default_env: &[(String, String)],
        request: HostCommandRequest<'_>,
    ) -> Result<Self, HostCommandError> {
        let HostCommandRequest { namespace, config, sandbox, root, mounts, net, .. } = request;
        let api = ApiRelay::bind(config).map_err(HostCommandError::Api)?;
        let root = Root::create(&root, &mounts)?;
        for path in action.paths.iter().map(String::as_str).chain(["/tmp"]) {
            root.create_dir(path)?;
        }
        let mut layout =
            Layout { root: text(root.path()), directories: action.paths.clone(), files: Vec::new() };
        for mount in &mounts {
            let paths = if mount.source.is_dir() { &mut layout.directories } else { &mut layout.files };
            paths.push(mount.target.clone());
        }
        let temp_dir = config.envs.iter().rfind(|variable| variable.key == "TMPDIR");
        let placement = Placement {
            root: text(root.path()),
            mounts: mounts.into_iter().map(|mount| mount.target).collect(),
            temp_dir: text(&root.create_dir(temp_dir.map_or("/tmp", |variable| &*variable.value))?),
            kubeconfig: text(&root.write_kubeconfig(api.address(), namespace)?),
            api: api.address(),
            bind_address: random_loopback_address(),
            namespace: namespace.to_owned(),
            hostname: sandbox.hostname.clone(),
        };
        Ok(Self {
            invocation: Invocation::new(action, default_env, config, placement),
            working_dir: root.create_dir(&config.working_dir)?,
            root,
            layout,
            allows_exec: action.allow_exec,
            has_in_cluster_config: action.in_cluster_config,
            net,
            api,
        })
    }

    /// Starts a process, or writes the reason for failing to its standard error.
    async fn start(&self, argv: Vec<String>, io: &ProcessIo) -> Result<Process, Exit> {
        let launch = Launch {
            argv,
            env: self.invocation.env().clone(),
            working_dir: self.working_dir.clone(),
            has_stdin: io.has_stdin(),
            service_account_root: self.has_in_cluster_config.then(|| self.root.path().to_owned()),
        };
        Process::start(&launch).await.map_err(|error| {
            let executable = launch.argv.first().map_or("", String::as_str);
            let message = format!("failed to start host command {executable}: {error}");
            io.log_error(&message);
            Exit::not_started(message)
        })
    }
}

#[async_trait]
impl PreparedCommand for Container {
    fn allows_exec(&self) -> bool {
        self.allows_exec
    }

    async fn run(&self, io: &ProcessIo) -> Exit {
        match self.start(self.invocation.main_argv(), io).await {
            Ok(process) => {
                let supervisor = process.supervisor();
                tokio::select! {
                    exit = process.run(io) => exit,
                    never = relay::forward_ports(supervisor, &self.net, io) => match never {},
                    never = self.api.run(&self.net) => match never {},
                }
            }
            Err(exit) => exit,
        }
    }

    async fn exec(&self, args: &[String], io: &ProcessIo) -> Exit {
        let argv = self.layout.archive_argv(args).unwrap_or_else(|| self.invocation.exec_argv(args));
        match self.start(argv, io).await {
            Ok(process) => process.run(io).await,
            Err(exit) => exit,
        }
    }
}

/// Picks one of eight million loopback addresses. Nodes take theirs from the lower half of a /24.
fn random_loopback_address() -> Ipv4Addr {
    Ipv4Addr::new(127, rand::random_range(1..255), rand::random(), rand::random_range(128..255))
}

fn text(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    // Threat model: Host command rules
    #[test]
    fn requests_can_select_only_host_command_rules_of_their_namespace() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("rules.yaml");
        let rules = "rules:
          - {images: [a], namespaces: [ci], hostCommand: {command: [/bin/true]}}
          - {images: [b], simulate: {}}";
        std::fs::write(&file, rules).unwrap();
        let commands = HostCommands { rules: ImageRules::load(&file).unwrap(), env: Vec::new() };
        assert!(commands.allows("0", "ci"));
        for (index, namespace) in [("0", "default"), ("1", "ci"), ("2", "ci"), ("/bin/sh", "ci")] {
            assert!(!commands.allows(index, namespace), "{index} {namespace}");
        }
    }
}
