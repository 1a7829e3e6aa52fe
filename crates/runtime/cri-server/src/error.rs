//! The errors of CRI operations, and their status codes.

use coracle_containers::error::{ContainerError, with_causes};
use coracle_containers::host_container::HostCommandError;
use coracle_containers::streaming::StreamingError;
use coracle_wasi::spec::SpecError;

use tonic::{Code, Status};

use crate::record::StateError;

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
    Container(#[from] ContainerError),
    #[error(transparent)]
    Streaming(#[from] StreamingError),
    #[error(transparent)]
    State(#[from] StateError),
}

impl From<NodeError> for Status {
    fn from(error: NodeError) -> Self {
        let code = match error {
            NodeError::Container(error) => return error.into(),
            NodeError::NotFound { .. } | NodeError::NoImage(_) => Code::NotFound,
            NodeError::Exists { .. } => Code::AlreadyExists,
            NodeError::WrongState(_) => Code::FailedPrecondition,
            NodeError::Ambiguous { .. } => Code::InvalidArgument,
            NodeError::TooMany(_) | NodeError::Streaming(StreamingError::TooMany) => Code::ResourceExhausted,
            NodeError::State(_) | NodeError::Streaming(_) => Code::Internal,
        };
        Self::new(code, with_causes(&error))
    }
}

impl From<SpecError> for NodeError {
    fn from(error: SpecError) -> Self {
        Self::Container(error.into())
    }
}

impl From<HostCommandError> for NodeError {
    fn from(error: HostCommandError) -> Self {
        Self::Container(error.into())
    }
}

impl From<coracle_pod_network::Error> for NodeError {
    fn from(error: coracle_pod_network::Error) -> Self {
        Self::Container(error.into())
    }
}
