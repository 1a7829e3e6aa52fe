//! One pod's sandbox: its configuration and network attachment.

use std::fmt;
use std::sync::Arc;

use coracle_containers::backend::Pod;
use coracle_cri::runtime::v1 as cri;
use coracle_pod_network::PodNet;
use coracle_util::budget::Resource;
use coracle_wasi::account::PodAccount;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::task::JoinSet;

use super::{Container, NodeError};
use crate::record::SandboxRecord;

/// A sandbox. Its configuration never changes.
pub(crate) struct Sandbox {
    pub(crate) id: String,
    pub(crate) config: cri::PodSandboxConfig,
    pub(crate) runtime_handler: String,
    pub(crate) created_at: i64,
    /// The pod IP; kept after the pod is detached from the network.
    pub(crate) ip: String,
    /// Set while the sandbox is ready.
    ready: Mutex<Option<Ready>>,
    /// Pod-level limits and usage, shared by its containers.
    pub(crate) account: Arc<PodAccount>,
    /// Its containers, oldest first.
    pub(super) containers: Mutex<Vec<Arc<Container>>>,
}

/// What a sandbox releases when it stops.
struct Ready {
    net: PodNet,
    /// Created for the first guest.
    pod: Option<Arc<dyn Pod>>,
    /// The compilations of the images that were pulled for the sandbox.
    compilations: JoinSet<()>,
}

impl fmt::Debug for Sandbox {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sandbox").field("id", &self.id).field("config", &self.config).finish_non_exhaustive()
    }
}

impl Sandbox {
    pub(super) fn from_record(record: SandboxRecord, net: Option<PodNet>, account: PodAccount) -> Self {
        net.iter().for_each(|net| net.set_budget(account.budget().clone()));
        Self {
            id: record.id,
            config: record.config.unwrap_or_default(),
            runtime_handler: record.runtime_handler,
            created_at: record.created_at,
            ip: record.ip,
            ready: Mutex::new(net.map(|net| Ready { net, pod: None, compilations: JoinSet::new() })),
            account: Arc::new(account),
            containers: Mutex::default(),
        }
    }

    /// Keeps a compilation alive while the sandbox is ready.
    pub(crate) fn retain_compilation(&self, compilation: BoxFuture<'static, ()>) {
        if let Some(Ready { compilations, .. }) = &mut *self.ready.lock() {
            while compilations.try_join_next().is_some() {}
            compilations.spawn(compilation);
        }
    }

    /// Returns the backend's pod, from `create` at the first call. Fails unless the sandbox is ready.
    pub(super) fn pod(&self, create: impl FnOnce() -> Arc<dyn Pod>) -> Result<Arc<dyn Pod>, NodeError> {
        self.if_ready(|ready| Arc::clone(ready.pod.get_or_insert_with(create)))
    }

    fn if_ready<T>(&self, get: impl FnOnce(&mut Ready) -> T) -> Result<T, NodeError> {
        let not_ready = || NodeError::WrongState(format!("pod sandbox {} is not ready", self.id));
        self.ready.lock().as_mut().map(get).ok_or_else(not_ready)
    }

    /// See [`Pod::host_calls_ended`].
    pub(super) fn host_calls_ended(&self) -> Option<BoxFuture<'static, ()>> {
        self.ready.lock().as_ref()?.pod.as_ref()?.host_calls_ended()
    }

    /// Marks the sandbox not ready and returns its network to detach; `None` if already done.
    pub(super) fn mark_not_ready(&self) -> Option<PodNet> {
        let ready = self.ready.lock().take();
        self.containers().iter().for_each(|container| drop(container.prepared.lock().take()));
        ready.map(|ready| ready.net)
    }

    pub(super) fn to_record(&self) -> SandboxRecord {
        SandboxRecord {
            id: self.id.clone(),
            config: Some(self.config.clone()),
            runtime_handler: self.runtime_handler.clone(),
            created_at: self.created_at,
            ready: self.is_ready(),
            ip: self.ip.clone(),
        }
    }

    /// Adapts the pod's memory limit to that of its containers, which can be resized. Returns their sum.
    pub(super) fn update_memory_limit(&self) -> u64 {
        let containers = self.containers();
        let live = containers.iter().filter(|container| !container.has_ended());
        let limits = live.filter_map(|container| container.account.budget().limit(Resource::Memory));
        let sum = limits.fold(0, u64::saturating_add);
        self.account.update_sum(sum);
        sum
    }

    /// Its containers, oldest first.
    pub(crate) fn containers(&self) -> Vec<Arc<Container>> {
        self.containers.lock().clone()
    }

    /// Fails unless the sandbox is ready.
    pub(crate) fn net(&self) -> Result<PodNet, NodeError> {
        self.if_ready(|ready| ready.net.clone())
    }

    pub(crate) fn is_ready(&self) -> bool {
        self.ready.lock().is_some()
    }

    pub(crate) fn state(&self) -> cri::PodSandboxState {
        match self.is_ready() {
            true => cri::PodSandboxState::SandboxReady,
            false => cri::PodSandboxState::SandboxNotready,
        }
    }

    /// The sandbox as reported by ListPodSandbox.
    pub(crate) fn summary(&self) -> cri::PodSandbox {
        cri::PodSandbox {
            id: self.id.clone(),
            metadata: self.config.metadata.clone(),
            state: self.state().into(),
            created_at: self.created_at,
            labels: self.config.labels.clone(),
            annotations: self.config.annotations.clone(),
            runtime_handler: self.runtime_handler.clone(),
        }
    }

    pub(crate) fn status(&self) -> cri::PodSandboxStatus {
        let summary = self.summary();
        let ip = if self.is_ready() { self.ip.clone() } else { String::new() };
        let namespaces = self.config.linux.as_ref().and_then(|linux| {
            linux.security_context.as_ref().and_then(|security| security.namespace_options.clone())
        });
        cri::PodSandboxStatus {
            id: summary.id,
            metadata: summary.metadata,
            state: summary.state,
            created_at: summary.created_at,
            network: Some(cri::PodSandboxNetworkStatus { ip, additional_ips: Vec::new() }),
            linux: Some(cri::LinuxPodSandboxStatus {
                namespaces: Some(cri::Namespace { options: namespaces }),
            }),
            labels: summary.labels,
            annotations: summary.annotations,
            runtime_handler: summary.runtime_handler,
        }
    }
}
