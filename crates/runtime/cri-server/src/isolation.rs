//! Selects where a node runs its guests, and reports how well they are confined.

use std::path::PathBuf;
use std::sync::Arc;

use coracle_confinement::{Level, Support};
use coracle_containers::backend::Backend;
use coracle_containers::pod::InProcess;
use coracle_cri::runtime::v1::RuntimeCondition;
use coracle_engine::HostError;
use coracle_wasi::host::Host;
use coracle_worker::WorkerPool;

/// Where a node runs its guests.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Isolation {
    /// In the node's process.
    #[default]
    InProcess,
    /// In a confined child process for each namespace. Requires Linux.
    Workers(WorkerConfig),
}

/// How a node starts its workers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WorkerConfig {
    /// A binary of the same build that calls [`crate::run_if_child`]; `None` for this one.
    pub executable: Option<PathBuf>,
    /// Whether to fail unless the kernel has both seccomp and Landlock.
    pub require_full_confinement: bool,
}

/// Full confinement is required, and the kernel lacks a feature.
#[derive(Debug, thiserror::Error)]
#[error("full confinement of workloads is required but not available: {0}")]
pub struct ConfinementError(String);

impl Isolation {
    pub(crate) fn backend(self) -> Result<Arc<dyn Backend>, HostError> {
        if !cfg!(target_os = "linux") {
            tracing::warn!(
                "process confinement requires Linux, so pods, the compiler and image unpacking are not confined; \
                 run only images that you trust"
            );
        }
        Ok(match self {
            Self::InProcess => Arc::new(InProcess(Host::shared()?)),
            Self::Workers(config) => Arc::new(WorkerPool::new(config.executable)?),
        })
    }

    /// The condition in the runtime's status. Workers fail to start if they do not reach the level that it reports.
    pub(crate) fn condition(&self) -> Result<RuntimeCondition, ConfinementError> {
        let condition = |status, reason: &str, message| RuntimeCondition {
            r#type: "WorkloadsConfined".to_owned(),
            status,
            reason: reason.to_owned(),
            message,
        };
        let Self::Workers(config) = self else {
            return Ok(condition(false, "InProcess", "workloads run in the node's process".to_owned()));
        };
        let support = Support::detect();
        match support.level() {
            Level::Full => Ok(condition(true, "Full", support.to_string())),
            _ if config.require_full_confinement => Err(ConfinementError(support.to_string())),
            Level::Partial => Ok(condition(false, "Partial", support.to_string())),
            Level::Unconfined => Ok(condition(false, "Unconfined", support.to_string())),
        }
    }
}
