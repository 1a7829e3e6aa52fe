//! The CRI v1 gRPC layer of a node: filters, status codes and message conversion. The operations themselves
//! are in `node`.

mod databases;
mod filter;
mod images;
mod module;
mod runs;
mod runtime;
mod stats;
mod streams;

use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;

use coracle_containers::error::with_causes;
use coracle_containers::streaming::StreamingServer;
use futures::Stream;
use futures::stream;
use tokio_util::sync::CancellationToken;
use tonic::Status;

pub(crate) use self::databases::DatabaseService;
pub(crate) use self::runs::RunService;
use crate::node::NodeRuntime;

/// Items in one message of a streamed list.
const ITEMS_PER_MESSAGE: usize = 200;

/// The services of one node.
pub(crate) struct Cri {
    pub(crate) node: Arc<NodeRuntime>,
    /// Where the runtime keeps its state, for statistics of the file system.
    pub(crate) state_dir: PathBuf,
    /// Reports how guests are isolated from the node.
    pub(crate) confinement: coracle_cri::runtime::v1::RuntimeCondition,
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
