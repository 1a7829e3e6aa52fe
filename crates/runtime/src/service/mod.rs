//! The CRI v1 gRPC layer of a node: filters, status codes and message conversion. The operations themselves
//! are in `node`.

mod filter;
mod images;
mod module;
mod runtime;
mod stats;
mod streams;

use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;

use futures::Stream;
use futures::stream;
use tokio_util::sync::CancellationToken;
use tonic::{Code, Status};

use crate::exec::ExecError;
use crate::node::{NodeError, NodeRuntime};
use crate::streaming::{StreamingError, StreamingServer};

/// Items in one message of a streamed list.
const ITEMS_PER_MESSAGE: usize = 200;

/// The services of one node.
pub(crate) struct Cri {
    pub(crate) node: Arc<NodeRuntime>,
    /// Where the runtime keeps its state, for statistics of the file system.
    pub(crate) state_dir: PathBuf,
    pub(crate) streaming: StreamingServer,
    /// Ends long-lived streams at shutdown.
    pub(crate) shutdown: CancellationToken,
}

// Signatures name this rather than `Self::…Stream`, each use of which takes the compiler a second.
type ResponseStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// Streams a list in chunks that stay below gRPC's message size limit.
fn stream_chunks<I: Send + 'static, T: Send + 'static>(
    items: Vec<I>,
    message: fn(Vec<I>) -> T,
) -> ResponseStream<T> {
    let mut items = items.into_iter();
    let chunks = std::iter::from_fn(move || {
        let chunk: Vec<I> = items.by_ref().take(ITEMS_PER_MESSAGE).collect();
        (!chunk.is_empty()).then(|| Ok(message(chunk)))
    });
    Box::pin(stream::iter(chunks))
}

impl From<NodeError> for Status {
    fn from(error: NodeError) -> Self {
        let code = match &error {
            NodeError::NotFound { .. } | NodeError::NoImage(_) => Code::NotFound,
            NodeError::Exists { .. } => Code::AlreadyExists,
            NodeError::WrongState(_) => Code::FailedPrecondition,
            NodeError::Spec(_)
            | NodeError::Spin(_)
            | NodeError::Ambiguous { .. }
            | NodeError::Program { .. } => Code::InvalidArgument,
            NodeError::TooMany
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
            NodeError::Network(coracle_network::Error::NoPodCidr) | NodeError::Compiling(_) => {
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
fn with_causes(error: &dyn std::error::Error) -> String {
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
