//! The errors of CRI operations, and their status codes.

use std::sync::Arc;

use coracle_cri::COMPILING;
use coracle_host_interfaces::maintenance::MaintenanceError;
use tonic::{Code, Status};

use crate::exec::ExecError;
use crate::host_container::HostCommandError;
use crate::program::ProgramError;
use crate::record::StateError;
use crate::spec::SpecError;
use crate::streaming::StreamingError;

/// An operation was rejected or failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NodeError {
    #[error("{kind} {id:?} does not exist")]
    NotFound { kind: &'static str, id: String },
    #[error("ambiguous {kind} ID {id:?}: specify a longer prefix")]
    Ambiguous { kind: &'static str, id: String },
    #[error("{kind} {name:?} already exists with ID {id}")]
    Exists { kind: &'static str, name: String, id: String },
    #[error("{0}")]
    WrongState(String),
    #[error("image {0:?} is not on this node: load it with `coracle image load`")]
    NoImage(String),
    #[error("the node has reached the limit of {0} sandboxes or containers")]
    TooMany(usize),
    #[error(transparent)]
    Spec(#[from] SpecError),
    #[error("invalid Spin application: {0}")]
    Spin(#[from] crate::spin::SpinError),
    #[error("image {image:?}: {source}")]
    Program { image: String, source: Arc<ProgramError> },
    #[error("{COMPILING}{0}")]
    Compiling(String),
    #[error(transparent)]
    Network(#[from] coracle_pod_network::Error),
    #[error(transparent)]
    Exec(#[from] ExecError),
    #[error(transparent)]
    HostCommand(#[from] HostCommandError),
    #[error(transparent)]
    Streaming(#[from] StreamingError),
    #[error("failed to write container log: {0}")]
    Log(std::io::Error),
    #[error(transparent)]
    State(#[from] StateError),
    #[error(transparent)]
    Database(#[from] MaintenanceError),
    /// Reported by a worker, or a failure of the worker itself.
    #[error("{message}")]
    Worker { code: Code, message: String },
}

impl From<NodeError> for Status {
    fn from(error: NodeError) -> Self {
        let code = match &error {
            NodeError::Worker { code, .. } => *code,
            NodeError::NotFound { .. } | NodeError::NoImage(_) => Code::NotFound,
            NodeError::Exists { .. } => Code::AlreadyExists,
            NodeError::Database(MaintenanceError::Corrupt(_)) => Code::DataLoss,
            NodeError::WrongState(_) | NodeError::Database(_) => Code::FailedPrecondition,
            NodeError::Spec(_)
            | NodeError::Spin(_)
            | NodeError::Ambiguous { .. }
            | NodeError::Program { .. } => Code::InvalidArgument,
            NodeError::TooMany(_)
            | NodeError::Exec(ExecError::TooMany)
            | NodeError::Streaming(StreamingError::TooMany) => Code::ResourceExhausted,
            NodeError::Exec(
                ExecError::NoCommand
                | ExecError::Terminal
                | ExecError::NotFound(_)
                | ExecError::Unusable { .. },
            ) => Code::InvalidArgument,
            NodeError::Exec(
                ExecError::NoProgram(_) | ExecError::Masked(_) | ExecError::NotAllowed | ExecError::Exited,
            )
            | NodeError::HostCommand(_) => Code::FailedPrecondition,
            NodeError::Exec(ExecError::TimedOut(_)) => Code::DeadlineExceeded,
            NodeError::Network(coracle_pod_network::Error::NoPodCidr) | NodeError::Compiling(_) => {
                Code::Unavailable
            }
            NodeError::Network(_) | NodeError::Log(_) | NodeError::State(_) | NodeError::Streaming(_) => {
                Code::Internal
            }
        };
        Self::new(code, with_causes(&error))
    }
}

/// Formats an error and its sources on one line.
pub(crate) fn with_causes(error: &dyn std::error::Error) -> String {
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
