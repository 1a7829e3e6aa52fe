//! The CRI operations on pod sandboxes.

use std::collections::hash_map::Entry;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use coracle_containers::dns;
use coracle_cri::runtime::v1::{
    ContainerEventType, NamespaceMode, NamespaceOption, PodSandboxConfig, Protocol,
};
use coracle_cri::{HOST_ALIASES, HOSTNAMES, NAMESERVERS, PREVIOUS_ADDRESS};
use coracle_pod_network::{AttachSpec, HostPort, PodNet};
use coracle_wasi::account::PodAccount;
use coracle_wasi::files::SYSCTLS;
use coracle_wasi::spec::SpecError;

use super::{NodeError, NodeRuntime, OBJECTS_MAX, Sandbox, new_id, now_ns, sandbox_name};
use crate::record::SandboxRecord;

/// How long a namespace without pods retains its unfinished downloads, so that a replacement pod can resume them.
const DOWNLOAD_RETENTION: Duration = Duration::from_secs(15);

impl NodeRuntime {
    /// Creates a sandbox and attaches it to the network (CRI `RunPodSandbox`).
    pub(crate) fn run_sandbox(
        &self,
        config: PodSandboxConfig,
        handler: String,
    ) -> Result<Arc<Sandbox>, NodeError> {
        let metadata = config.metadata.as_ref().ok_or(SpecError::Missing("sandbox metadata"))?;
        refuse_host_access(&config)?;
        if self.sandboxes.read().len() >= OBJECTS_MAX {
            return Err(NodeError::TooMany(OBJECTS_MAX));
        }
        let id = new_id();
        let name = sandbox_name(metadata);
        self.reserve_name(&name, &id)?;
        self.create_sandbox(id, config, handler).inspect_err(|_| {
            self.names.lock().remove(&name);
        })
    }

    fn reserve_name(&self, name: &str, id: &str) -> Result<(), NodeError> {
        match self.names.lock().entry(name.to_owned()) {
            Entry::Vacant(free) => {
                free.insert(id.to_owned());
                Ok(())
            }
            Entry::Occupied(taken) => {
                Err(NodeError::Exists { kind: "pod sandbox", name: name.to_owned(), id: taken.get().clone() })
            }
        }
    }

    fn create_sandbox(
        &self,
        id: String,
        config: PodSandboxConfig,
        handler: String,
    ) -> Result<Arc<Sandbox>, NodeError> {
        let account = PodAccount::new(&config, self.backend.account())?;
        let previous = annotation(&config, PREVIOUS_ADDRESS).parse().ok();
        let reattached = previous.and_then(|address| self.attach_network(&id, &config, Some(address)).ok());
        let net = reattached.map_or_else(|| self.attach_network(&id, &config, None), Ok)?;
        let record = SandboxRecord {
            id: id.clone(),
            config: Some(config),
            runtime_handler: handler,
            created_at: now_ns(),
            ready: true,
            ip: net.ip().to_string(),
        };
        if let Err(error) = self.records.put_sandbox(&record) {
            net.detach();
            return Err(error.into());
        }
        let sandbox = Arc::new(Sandbox::from_record(record, Some(net), account));
        self.sandboxes.write().insert(id, Arc::clone(&sandbox));
        self.emit_event(&sandbox.id, ContainerEventType::ContainerCreatedEvent, Some(&sandbox));
        self.emit_event(&sandbox.id, ContainerEventType::ContainerStartedEvent, Some(&sandbox));
        Ok(sandbox)
    }

    pub(super) fn attach_network(
        &self,
        id: &str,
        config: &PodSandboxConfig,
        address: Option<IpAddr>,
    ) -> Result<PodNet, coracle_pod_network::Error> {
        let metadata = config.metadata.clone().unwrap_or_default();
        self.fabric.attach(AttachSpec {
            sandbox_id: id.to_owned(),
            namespace: metadata.namespace,
            pod_name: metadata.name,
            pod_uid: metadata.uid,
            hostname: config.hostname.clone(),
            resolver: config
                .dns_config
                .as_ref()
                .map(|dns| dns::resolver(dns, annotation(config, NAMESERVERS))),
            other_hostnames: annotation(config, HOSTNAMES).split_whitespace().map(str::to_owned).collect(),
            aliases: aliases(config),
            address,
            host_ports: host_ports(config),
            host_network: namespaces(config).is_some_and(|options| is_host(options.network)),
        })
    }

    /// Finds the sandbox with this configuration's metadata.
    pub(crate) fn sandbox_of(&self, config: &PodSandboxConfig) -> Option<Arc<Sandbox>> {
        let id = self.names.lock().get(&sandbox_name(config.metadata.as_ref()?)).cloned()?;
        self.sandboxes.read().get(&id).cloned()
    }

    /// Kills a sandbox's containers and detaches it from the network. Succeeds if it is already stopped or
    /// does not exist.
    pub(crate) async fn stop_sandbox(&self, id: &str) -> Result<(), NodeError> {
        let sandbox = match self.sandbox(id) {
            Ok(sandbox) => sandbox,
            Err(NodeError::NotFound { .. }) => return Ok(()),
            Err(error) => return Err(error),
        };
        for container in sandbox.containers() {
            self.stop(&container, Duration::ZERO).await?;
        }
        let host_calls_ended = sandbox.host_calls_ended();
        let Some(net) = sandbox.mark_not_ready() else { return Ok(()) };
        net.detach();
        self.records.put_sandbox(&sandbox.to_record())?;
        self.emit_event(&sandbox.id, ContainerEventType::ContainerStoppedEvent, Some(&sandbox));

        // A pod that is still using CPU time must continue to count against its node and its quota.
        if let Some(ended) = host_calls_ended {
            ended.await;
        }
        Ok(())
    }

    /// Stops and removes a sandbox and its containers.
    pub(crate) async fn remove_sandbox(self: &Arc<Self>, id: &str) -> Result<(), NodeError> {
        self.stop_sandbox(id).await?;
        let sandbox = match self.sandbox(id) {
            Ok(sandbox) => sandbox,
            Err(NodeError::NotFound { .. }) => return Ok(()),
            Err(error) => return Err(error),
        };
        for container in sandbox.containers() {
            self.remove_container(&container.id).await?;
        }
        self.records.remove_sandbox(&sandbox.id);
        self.sandboxes.write().remove(&sandbox.id);
        let metadata = sandbox.config.metadata.clone().unwrap_or_default();
        self.names.lock().remove(&sandbox_name(&metadata));
        self.emit_event(&sandbox.id, ContainerEventType::ContainerDeletedEvent, Some(&sandbox));
        self.collect_downloads(metadata.namespace);
        Ok(())
    }

    /// Deletes a namespace's unfinished downloads later, unless it has a pod then.
    fn collect_downloads(self: &Arc<Self>, namespace: String) {
        if !self.images.has_downloads(&namespace) {
            return;
        }
        let node = Arc::downgrade(self);
        tokio::spawn(async move {
            tokio::time::sleep(DOWNLOAD_RETENTION).await;
            let Some(node) = node.upgrade() else { return };
            if node.sandboxes.read().values().any(|sandbox| sandbox.account.namespace == namespace) {
                return;
            }
            let images = node.images.clone();
            tokio::task::spawn_blocking(move || {
                if let Err(error) = images.remove_downloads(&namespace) {
                    tracing::warn!(%namespace, %error, "failed to remove unfinished downloads");
                }
            });
        });
    }
}

/// Returns an annotation's value, or the empty string.
fn annotation<'a>(config: &'a PodSandboxConfig, name: &str) -> &'a str {
    config.annotations.get(name).map_or("", String::as_str)
}

/// Parses the host aliases annotation, which is in hosts file format: an address, then names.
fn aliases(config: &PodSandboxConfig) -> Vec<(String, IpAddr)> {
    let lines = annotation(config, HOST_ALIASES).lines();
    let mut aliases = Vec::new();
    for line in lines {
        let mut words = line.split_whitespace();
        let Some(address) = words.next().and_then(|word| word.parse::<IpAddr>().ok()) else { continue };
        aliases.extend(words.map(|name| (name.to_owned(), address)));
    }
    aliases
}

/// The pod's host port mappings. SCTP is not supported.
fn host_ports(config: &PodSandboxConfig) -> Vec<HostPort> {
    let supported = config.port_mappings.iter().filter(|mapping| mapping.protocol() != Protocol::Sctp);
    let port = |number: i32| u16::try_from(number).ok().filter(|port| *port != 0);
    supported
        .filter_map(|mapping| {
            Some(HostPort {
                address: mapping.host_ip.parse().ok(),
                port: port(mapping.host_port)?,
                pod_port: port(mapping.container_port)?,
                is_udp: mapping.protocol() == Protocol::Udp,
            })
        })
        .collect()
}

/// Rejects host PID, host IPC and unknown sysctls: a guest shares no kernel with the host. Host networking is
/// allowed if the node permits it.
fn refuse_host_access(config: &PodSandboxConfig) -> Result<(), SpecError> {
    let mut sysctls = config.linux.iter().flat_map(|linux| linux.sysctls.keys());
    if sysctls.any(|name| SYSCTLS.iter().all(|(known, _)| known != name)) {
        return Err(SpecError::Unsupported("a kernel parameter (sysctl)"));
    }
    match namespaces(config) {
        Some(options) if is_host(options.pid) => Err(SpecError::Unsupported("the host PID namespace")),
        Some(options) if is_host(options.ipc) => Err(SpecError::Unsupported("the host IPC namespace")),
        _ => Ok(()),
    }
}

fn namespaces(config: &PodSandboxConfig) -> Option<&NamespaceOption> {
    config.linux.as_ref()?.security_context.as_ref()?.namespace_options.as_ref()
}

fn is_host(mode: i32) -> bool {
    mode == i32::from(NamespaceMode::Node)
}
