//! The errors of operations on pods and containers, and their CRI status codes.

use std::sync::Arc;

use coracle_cri::COMPILING;
use coracle_engine::ProgramError;
use coracle_host_interfaces::maintenance::MaintenanceError;
use coracle_wasi::exec::ExecError;
use coracle_wasi::spec::SpecError;
use coracle_wasi::spin::SpinError;
use tonic::{Code, Status};

use crate::host_container::HostCommandError;

/// An operation was rejected or failed.
#[derive(Debug, thiserror::Error)]
pub enum ContainerError {
    /// The worker that held the pod's memory-backed volumes has exited.
    #[error("the pod has lost its memory-backed volumes")]
    VolumesLost,
    /// The container's configuration is invalid or unsupported.
    #[error(transparent)]
    Spec(#[from] SpecError),
    /// The image's Spin application cannot run.
    #[error("invalid Spin application: {0}")]
    Spin(#[from] SpinError),
    /// A module cannot be loaded.
    #[error("image {image:?}: {source}")]
    Program {
        /// The image's name.
        image: String,
        /// The cause, which all containers that waited for the module share.
        source: Arc<ProgramError>,
    },
    /// The named image is still compiling, and the caller should retry.
    #[error("compiling {0}")]
    Compiling(String),
    /// The pod network rejected an operation, such as listening on a port.
    #[error(transparent)]
    Network(#[from] coracle_pod_network::Error),
    /// An additional process cannot run.
    #[error(transparent)]
    Exec(#[from] ExecError),
    /// The container cannot run as a host command.
    #[error(transparent)]
    HostCommand(#[from] HostCommandError),
    /// The operation does not apply to the container of a runner pod.
    #[error("{0}")]
    Runner(&'static str),
    /// The log file cannot be opened.
    #[error("failed to write container log: {0}")]
    Log(std::io::Error),
    /// A database job failed.
    #[error(transparent)]
    Database(#[from] MaintenanceError),
    /// Reported by a worker, or a failure of the worker itself.
    #[error("{message}")]
    Worker {
        /// The status code for the CRI client.
        code: Code,
        /// The message, including its causes.
        message: String,
    },
}

impl ContainerError {
    /// Whether the caller should retry, because a program is compiling here or for a worker.
    pub fn is_compiling(&self) -> bool {
        matches!(self, Self::Compiling(_) | Self::Worker { code: COMPILING, .. })
    }
}

impl From<ContainerError> for Status {
    fn from(error: ContainerError) -> Self {
        let code = match &error {
            ContainerError::Worker { code, .. } => *code,
            ContainerError::Database(MaintenanceError::Corrupt(_)) => Code::DataLoss,
            ContainerError::VolumesLost | ContainerError::Database(_) | ContainerError::Runner(_) => {
                Code::FailedPrecondition
            }
            ContainerError::Spec(_) | ContainerError::Spin(_) | ContainerError::Program { .. } => {
                Code::InvalidArgument
            }
            ContainerError::Exec(ExecError::TooMany) => Code::ResourceExhausted,
            ContainerError::Exec(
                ExecError::NoCommand
                | ExecError::Terminal
                | ExecError::NotFound(_)
                | ExecError::Unusable { .. },
            ) => Code::InvalidArgument,
            ContainerError::Exec(
                ExecError::NoProgram(_) | ExecError::Masked(_) | ExecError::NotAllowed | ExecError::Exited,
            )
            | ContainerError::HostCommand(_) => Code::FailedPrecondition,
            ContainerError::Exec(ExecError::TimedOut(_)) => Code::DeadlineExceeded,
            ContainerError::Network(coracle_pod_network::Error::NoPodCidr) => Code::Unavailable,
            ContainerError::Compiling(_) => COMPILING,
            ContainerError::Network(_) | ContainerError::Log(_) => Code::Internal,
        };
        Self::new(code, with_causes(&error))
    }
}

/// Formats an error and its sources on one line.
pub fn with_causes(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        let more = error.to_string();
        // Some errors repeat their source in their own text.
        if !text.contains(&more) {
            text.push_str(": ");
            text.push_str(&more);
        }
        cause = error.source();
    }
    text
}
