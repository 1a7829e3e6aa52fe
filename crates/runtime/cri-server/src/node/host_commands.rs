//! Starts the containers that an image rule runs as host commands.

use std::sync::Arc;

use coracle_containers::error::ContainerError;
use coracle_containers::host_container::{
    HostCommandError, HostCommandRequest, HostCommandRunner, HostContainer, HostMount,
};
use coracle_containers::mounts::{ResolvedMount, ResolvedSource};
use coracle_cri::runtime::v1::{ContainerConfig, PodSandboxConfig};
use coracle_cri::{HOST_COMMAND_RULE, MEMORY_VOLUMES};
use coracle_wasi::log::ContainerLog;
use coracle_wasi::stdio::Console;

use super::{Container, NodeError, NodeRuntime, Sandbox};

/// Characters of the container's ID in the name of its directory. The path is kept short, since that of a Unix
/// socket below it is limited to 107 bytes.
const DIRECTORY_ID_CHARS: usize = 10;

/// A rule that the node's runner allows for a container.
pub(super) struct SelectedRule<'a> {
    runner: &'a dyn HostCommandRunner,
    rule: &'a str,
    namespace: &'a str,
}

impl NodeRuntime {
    /// Returns the rule that the kubelet has selected for a container; `None` for an ordinary container.
    ///
    /// # Errors
    /// If the node has no runner, or the runner does not allow the rule in the pod's namespace.
    pub(super) fn host_command_for<'a>(
        &'a self,
        config: &'a ContainerConfig,
        sandbox: &'a PodSandboxConfig,
    ) -> Result<Option<SelectedRule<'a>>, HostCommandError> {
        let Some(rule) = config.annotations.get(HOST_COMMAND_RULE) else { return Ok(None) };
        let namespace = sandbox.metadata.as_ref().map_or("", |metadata| metadata.namespace.as_str());
        match self.host_commands.as_deref() {
            Some(runner) if runner.allows(rule, namespace) => {
                Ok(Some(SelectedRule { runner, rule, namespace }))
            }
            _ => Err(HostCommandError::NotAllowed(namespace.to_owned())),
        }
    }

    pub(super) fn prepare_host_command(
        &self,
        selected: &SelectedRule<'_>,
        container: &Container,
        sandbox: &Sandbox,
    ) -> Result<Arc<HostContainer>, NodeError> {
        let net = sandbox.net()?;
        let mut config = container.config.clone();
        // A host process cannot reach the runtime's memory, so it gets the kubelet's directory of such a volume.
        config.annotations.remove(MEMORY_VOLUMES);
        crate::telemetry::start(
            &self.telemetry,
            &container.config,
            &sandbox.config,
            container.log_path.as_deref(),
        );
        let log = ContainerLog::open(container.log_path.as_deref()).map_err(ContainerError::Log)?;
        let mounts = self.resolve_mounts(&container.id, &config, sandbox)?.into_iter().map(host_mount);
        let command = selected.runner.prepare(HostCommandRequest {
            rule: selected.rule,
            namespace: selected.namespace,
            config: &config,
            sandbox: &sandbox.config,
            root: self.records.files_dir(container.id.get(..DIRECTORY_ID_CHARS).unwrap_or(&container.id)),
            mounts: mounts.collect::<Result<Vec<_>, _>>()?,
            net,
        })?;
        // Input to a shell is as good as exec.
        let console = Console::new(log, config.stdin && command.allows_exec(), config.tty);
        Ok(Arc::new(HostContainer::new(command, container.signals.clone(), console)))
    }
}

fn host_mount(mount: ResolvedMount) -> Result<HostMount, HostCommandError> {
    let ResolvedMount { target, source, .. } = mount;
    match source {
        ResolvedSource::Directory(source) | ResolvedSource::File(source) => Ok(HostMount { target, source }),
        ResolvedSource::HostDevice(device) => Ok(HostMount { target, source: device.path }),
        _ => Err(HostCommandError::UnsupportedMount(target)),
    }
}
