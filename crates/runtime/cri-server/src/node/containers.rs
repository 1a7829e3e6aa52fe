//! The CRI operations on containers.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use coracle_containers::backend::{ContainerLimits, KILL_TIMEOUT, StartOptions, Started};
use coracle_containers::error::ContainerError;
use coracle_cri::runtime::v1::{
    ContainerConfig, ContainerEventType, LinuxContainerResources, PodSandboxConfig,
};
use coracle_wasi::exit::Exit;
use coracle_wasi::spec::{SpecError, refuse_host_access};
use coracle_wasi::usage::Usage;

use super::container::index_reference;
use super::launch::{HostPaths, PreparedContainer, is_runner};
use super::{Container, NodeError, NodeRuntime, OBJECTS_MAX, Phase, Sandbox, new_id, now_ns};
use crate::record::ContainerRecord;

/// How long to wait for a killed container. It leaves time to kill a worker that has failed to stop it.
const EXIT_TIMEOUT: Duration = KILL_TIMEOUT.saturating_add(Duration::from_secs(5));

impl NodeRuntime {
    /// Creates a container. Problems with its image or configuration are reported now, not at start.
    pub(crate) async fn create_container(
        self: &Arc<Self>,
        sandbox_id: &str,
        config: ContainerConfig,
    ) -> Result<Arc<Container>, NodeError> {
        let sandbox = self.sandbox(sandbox_id)?;
        if !sandbox.is_ready() {
            return Err(NodeError::WrongState(format!("pod sandbox {} is not ready", sandbox.id)));
        }
        self.check_name(&sandbox, &config)?;

        let image_name = config.image.clone().unwrap_or_default().image;
        let id = new_id();
        let mut record = ContainerRecord {
            id: id.clone(),
            sandbox_id: sandbox.id.clone(),
            image_ref: image_name.clone(),
            ..Default::default()
        };
        let (prepared, config) = if self.host_command_for(&config, &sandbox.config)?.is_some() {
            if is_runner(&config) {
                return Err(ContainerError::Runner("a host command cannot host runs").into());
            }
            refuse_host_access(&config, self.allows_privileged)?;
            (None, config)
        } else {
            let image = self
                .images
                .resolve_for(&image_name, &sandbox.account.namespace)
                .ok_or_else(|| NodeError::NoImage(image_name.clone()))?;
            if !image.has_manifest
                && !image.builtin
                && let Some(spec) = &config.image
                && let Err(error) = self.retain_image(&spec.user_specified_image).await
            {
                tracing::warn!(image = spec.user_specified_image, %error, "failed to retain a loaded image");
            }

            let (prepared, config) = if is_runner(&config) {
                // Each run gets the defaults of its own image.
                refuse_host_access(&config, self.allows_privileged)?;
                (None, config)
            } else {
                // A failed preparation may already have created hard links to mounted files.
                let mounts = config.mounts.len();
                let prepared = self.prepare_container(&id, &image, &image_name, config, &sandbox).await;
                let (prepared, config) =
                    prepared.inspect_err(|_| self.records.remove_container(&id, mounts))?;
                (Some(prepared), config)
            };

            record.image_id = image.id.to_string();
            let index =
                config.image.as_ref().and_then(|spec| index_reference(&image, &spec.user_specified_image));
            record.image_ref = index.or_else(|| image.repo_tags.first().cloned()).unwrap_or(image_name);
            (prepared, config)
        };

        // Persisted before it is listed, so that a kubelet never sees a container that a restart would forget.
        record.created_at = now_ns();
        record.config = Some(config);
        self.records.put_container(&record)?;

        let log_path = log_path(&sandbox.config, record.config.as_ref());
        let container = Arc::new(Container::from_record(record, log_path, Arc::clone(&sandbox.account)));
        *container.prepared.lock() = prepared;
        self.containers.write().insert(id, Arc::clone(&container));
        sandbox.containers.lock().push(Arc::clone(&container));
        self.emit_container_event(&container, ContainerEventType::ContainerCreatedEvent);
        Ok(container)
    }

    async fn retain_image(&self, name: &str) -> std::io::Result<()> {
        let images = self.images.clone();
        let name = name.to_owned();
        tokio::task::spawn_blocking(move || images.retain_by_digest(&name))
            .await?
            .map_err(std::io::Error::other)
    }

    fn check_name(&self, sandbox: &Sandbox, config: &ContainerConfig) -> Result<(), NodeError> {
        let metadata = config.metadata.as_ref().ok_or(SpecError::Missing("container metadata"))?;
        if self.containers.read().len() >= OBJECTS_MAX {
            return Err(NodeError::TooMany(OBJECTS_MAX));
        }
        let mut siblings = sandbox.containers().into_iter();
        match siblings.find(|sibling| sibling.config.metadata.as_ref() == Some(metadata)) {
            Some(existing) => Err(NodeError::Exists {
                kind: "container",
                name: format!("{} (attempt {})", metadata.name, metadata.attempt),
                id: existing.id.clone(),
            }),
            None => Ok(()),
        }
    }

    /// Starts a created container. When it returns, the guest is scheduled, and an HTTP
    /// component accepts connections.
    pub(crate) async fn start_container(self: &Arc<Self>, id: &str) -> Result<(), NodeError> {
        let container = self.container(id)?;
        if !container.try_mark_starting() {
            let state = container.state().as_str_name();
            return Err(NodeError::WrongState(format!("container {} is {state}", container.id)));
        }
        let _guard = StartGuard(self, &container);

        // Recorded first, so that a container never runs twice.
        let started_at = now_ns();
        self.records.patch_container(&ContainerRecord {
            id: container.id.clone(),
            started_at,
            ..Default::default()
        })?;

        // A stop request cancels the start, which may be waiting for the compiler or for a worker.
        let launch = container.signals.kill.run_until_cancelled(self.launch(&container));
        let Some(started) = launch.await else {
            return Err(NodeError::WrongState(format!("container {} is being stopped", container.id)));
        };
        let started = started?;

        // Nothing below awaits, so a canceled request cannot leave a running container unwatched.
        *container.running.lock() = Some(started.container);
        container.phase.send_replace(Phase::Running { started_at });
        self.emit_container_event(&container, ContainerEventType::ContainerStartedEvent);

        // The exit is awaited only now, so that it cannot be reported before the start.
        let guard =
            ExitGuard { node: Arc::clone(self), container: Arc::clone(&container), started_at, exit: None };
        tokio::spawn(async move { guard.finish(started.exit.await) });
        Ok(())
    }

    async fn launch(self: &Arc<Self>, container: &Container) -> Result<Started, NodeError> {
        let sandbox = &*self.sandbox(&container.sandbox_id)?;
        if let Some(selected) = self.host_command_for(&container.config, &sandbox.config)? {
            return Ok(self.prepare_host_command(&selected, container, sandbox)?.start());
        }
        if is_runner(&container.config) {
            return self.start_runner(&container.id);
        }

        let prepared = container.prepared.lock().take();
        let PreparedContainer { created, paths } = match prepared {
            Some(prepared) => prepared,
            // Created before a runtime restart, or an earlier start failed.
            None => {
                let image = self.image_of(container)?;
                let Container { id, image_ref, config, .. } = container;
                self.prepare_container(id, &image, image_ref, config.clone(), sandbox).await?.0
            }
        };

        let telemetry = crate::telemetry::start(
            &self.telemetry,
            &container.config,
            &sandbox.config,
            container.log_path.as_deref(),
        );
        let options = StartOptions {
            limits: update_limits(container, sandbox),
            signals: container.signals.clone(),
            telemetry,
            run: None,
        };
        *container.paths.lock() = paths;
        Ok(created.start(options).await?)
    }

    /// Asks a container to terminate, and kills it after `grace`. Succeeds if it has already exited or does
    /// not exist.
    pub(crate) async fn stop_container(&self, id: &str, grace: Duration) -> Result<(), NodeError> {
        match self.container(id) {
            Ok(container) => self.stop(&container, grace).await,
            Err(NodeError::NotFound { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    pub(super) async fn stop(&self, container: &Container, grace: Duration) -> Result<(), NodeError> {
        let mut phase = container.phase.subscribe();
        if *phase.borrow_and_update() == Phase::Starting {
            container.signals.kill.cancel();
            let settled = phase.wait_for(|phase| *phase != Phase::Starting);
            // A start that outlasts the timeout is handled below, or by the next call.
            let _ = tokio::time::timeout(EXIT_TIMEOUT, settled).await;
        }
        if !container.is_running() {
            return Ok(());
        }

        let mut exits_within = async |timeout| {
            let exited = phase.wait_for(|phase| matches!(phase, Phase::Exited { .. }));
            tokio::time::timeout(timeout, exited).await.is_ok()
        };
        if !grace.is_zero() {
            container.signals.terminate.cancel();
            if exits_within(grace).await {
                return Ok(());
            }
        }
        container.signals.kill.cancel();
        if exits_within(EXIT_TIMEOUT).await {
            return Ok(());
        }
        Err(NodeError::WrongState(format!("timed out waiting for container {} to exit", container.id)))
    }

    /// Kills and removes a container.
    pub(crate) async fn remove_container(self: &Arc<Self>, id: &str) -> Result<(), NodeError> {
        let container = match self.container(id) {
            Ok(container) => container,
            Err(NodeError::NotFound { .. }) => return Ok(()),
            Err(error) => return Err(error),
        };
        while !container.mark_removing() {
            self.stop(&container, Duration::ZERO).await?;
        }
        // Revokes a worker's access to the writable layer, which can be slow to delete.
        container.prepared.lock().take();
        let node = Arc::clone(self);
        let id = container.id.clone();
        let mounts = container.config.mounts.len();
        // Fails only on a panic or at shutdown.
        let _ = tokio::task::spawn_blocking(move || node.records.remove_container(&id, mounts)).await;
        let removed = self.containers.write().remove(&container.id);
        if let Ok(sandbox) = self.sandbox(&container.sandbox_id) {
            sandbox.containers.lock().retain(|member| member.id != container.id);
        }
        if removed.is_some() {
            self.emit_container_event(&container, ContainerEventType::ContainerDeletedEvent);
        }
        Ok(())
    }

    /// Updates the resource limits of a container that has not exited.
    pub(crate) async fn update_resources(
        &self,
        id: &str,
        update: &LinuxContainerResources,
    ) -> Result<(), NodeError> {
        let container = self.container(id)?;
        // A start in progress has already read the limits.
        let _ = container.phase.subscribe().wait_for(|phase| *phase != Phase::Starting).await;
        if matches!(container.phase(), Phase::Exited { .. }) {
            return Err(NodeError::WrongState(format!("container {} has exited", container.id)));
        }
        {
            let mut resources = container.resources.lock();
            merge_resources(&mut resources, update);
            container.account.set_limits(&resources);
        }
        let limits = update_limits(&container, &*self.sandbox(&container.sandbox_id)?);
        if let Some(running) = container.running() {
            running.set_limits(limits).await?;
        }
        Ok(self.records.put_container(&container.to_record())?)
    }

    /// Reopens a container's log file after rotation.
    pub(crate) async fn reopen_log(&self, id: &str) -> Result<(), NodeError> {
        let container = self.container(id)?;
        let Some(running) = container.running() else {
            return Err(NodeError::WrongState(format!("container {} is not running", container.id)));
        };
        Ok(running.reopen_log().await?)
    }

    /// Kills all guests and waits for them, without recording their exits. After a restart they are reported
    /// as lost, and the kubelet applies their restart policy.
    pub(crate) async fn shut_down(&self, timeout: Duration) {
        let running: Vec<_> =
            self.containers().into_iter().filter(|container| container.is_running()).collect();
        self.containers.write().clear();
        for container in &running {
            container.signals.kill.cancel();
        }
        let all = async {
            for container in &running {
                let mut phase = container.phase.subscribe();
                let _ = phase.wait_for(|phase| matches!(phase, Phase::Exited { .. })).await;
            }
        };
        if tokio::time::timeout(timeout, all).await.is_err() {
            tracing::warn!(
                "timed out waiting for containers to stop; they will be terminated when the process exits"
            );
        }
        self.records.release();
        self.sandboxes.write().clear();
        let _ = tokio::time::timeout(timeout, self.backend.shut_down()).await;
    }
}

/// Guard for a start in progress. Reverts the container to `Created` if the start fails or is canceled.
struct StartGuard<'a>(&'a NodeRuntime, &'a Container);

impl Drop for StartGuard<'_> {
    fn drop(&mut self) {
        let Self(node, container) = self;
        if container.phase() != Phase::Starting {
            return;
        }
        *container.paths.lock() = HostPaths::default();
        if let Err(error) = node.records.put_container(&container.to_record()) {
            tracing::warn!(container = %container.id, %error, "failed to record that a container has not started");
        }
        container.phase.send_replace(Phase::Created);
    }
}

/// Marks a running container as exited when dropped.
struct ExitGuard {
    node: Arc<NodeRuntime>,
    container: Arc<Container>,
    started_at: i64,
    exit: Option<(Exit, Option<Usage>)>,
}

impl ExitGuard {
    fn finish(mut self, exit: (Exit, Option<Usage>)) {
        self.exit = Some(exit);
    }
}

impl Drop for ExitGuard {
    fn drop(&mut self) {
        let (exit, usage) = self.exit.take().unwrap_or_else(|| (Exit::lost(), None));
        tracing::debug!(container = %self.container.id, code = exit.code, reason = %exit.reason, "exited");
        self.container.running.lock().take();
        *self.container.paths.lock() = HostPaths::default();
        let usage = usage.unwrap_or_else(|| self.container.usage());
        *self.container.usage.lock() = usage.after_exit();
        let exited = Phase::Exited { started_at: self.started_at, finished_at: now_ns(), exit };
        // Persist before notifying anyone, unless the node no longer tracks the container.
        let is_tracked = self.node.containers.read().contains_key(&self.container.id);
        if is_tracked {
            let mut record = self.container.to_record();
            if let Phase::Exited { finished_at, exit, .. } = &exited {
                record.finished_at = *finished_at;
                record.exit_code = exit.code;
                record.reason.clone_from(&exit.reason);
                record.message.clone_from(&exit.message);
            }
            if let Err(error) = self.node.records.put_container(&record) {
                tracing::error!(container = %self.container.id, %error, "failed to record container exit");
            }
        }
        self.container.phase.send_replace(exited);
        if is_tracked {
            self.node.emit_container_event(&self.container, ContainerEventType::ContainerStoppedEvent);
        }
    }
}

/// Applies a container's limits to its pod, and returns both for the backend.
pub(super) fn update_limits(container: &Container, sandbox: &Sandbox) -> ContainerLimits {
    ContainerLimits {
        pod_memory_sum: sandbox.update_memory_limit(),
        resources: container.resources.lock().clone(),
    }
}

/// Merges `update` into `current`; zero or empty fields leave a value unchanged.
fn merge_resources(current: &mut LinuxContainerResources, update: &LinuxContainerResources) {
    let set = |current: &mut i64, update: i64| {
        if update != 0 {
            *current = update;
        }
    };
    set(&mut current.cpu_period, update.cpu_period);
    set(&mut current.cpu_quota, update.cpu_quota);
    set(&mut current.cpu_shares, update.cpu_shares);
    set(&mut current.memory_limit_in_bytes, update.memory_limit_in_bytes);
    set(&mut current.memory_swap_limit_in_bytes, update.memory_swap_limit_in_bytes);
    set(&mut current.oom_score_adj, update.oom_score_adj);
    let unified = update.unified.iter().map(|(key, value)| (key.clone(), value.clone()));
    current.unified.extend(unified);
}

pub(crate) fn log_path(sandbox: &PodSandboxConfig, config: Option<&ContainerConfig>) -> Option<PathBuf> {
    let log_path = &config?.log_path;
    if sandbox.log_directory.is_empty() || log_path.is_empty() {
        return None;
    }
    Some(Path::new(&sandbox.log_directory).join(log_path))
}
