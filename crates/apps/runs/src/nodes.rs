//! Calls the runners on nodes, over one HTTP/2 connection per node.

use std::collections::HashMap;
use std::error::Error;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use coracle_apps_types::RunAttempt;
use coracle_client::Informer;
use coracle_cri::runs::v1::runs_client::RunsClient;
use coracle_cri::runs::v1::start_request::Part;
use coracle_cri::runs::v1::{Attempt, CancelRequest, Event, Header, StartRequest};
use coracle_util::grpc::{self, Dialer};
use coracle_util::io::BoxIo;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{StreamExt as _, stream};
use k8s_openapi::api::core::v1::Node;
use parking_lot::Mutex;
use tokio::time::Instant;
use tonic::transport::{Channel, Endpoint};
use tonic::{ConnectError, Response, Status, Streaming};

use crate::data::ByteStream;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a call may take until its response begins.
const CALL_TIMEOUT: Duration = Duration::from_secs(20);
/// A connection whose ping gets no response in time is closed, which ends its streams.
const PING_PERIOD: Duration = Duration::from_secs(2);
const PING_TIMEOUT: Duration = Duration::from_secs(10);
/// A connection without new calls for this long is closed once its streams have ended.
const IDLE_TIME: Duration = Duration::from_secs(120);
/// The bytes that a stream can receive ahead of its reader. The connection's window is far larger, so that stalled
/// readers do not block the others.
const STREAM_WINDOW_BYTES: u32 = 512 << 10;
const CONNECTION_WINDOW_BYTES: u32 = i32::MAX as u32;

/// How a server reaches its nodes.
pub trait Nodes: Send + Sync {
    /// Opens a TLS connection to the node's kubelet, whose certificate has been verified.
    fn connect<'a>(&'a self, node: &'a Node) -> BoxFuture<'a, io::Result<BoxIo>>;
}

/// The events of an attempt.
pub(crate) type Events = Streaming<Event>;

/// A client for the runners of all nodes. A call that fails has an unknown outcome, unless [`was_never_sent`].
pub(crate) struct Runners {
    transport: Arc<dyn Nodes>,
    nodes: Informer<Node>,
    connections: Arc<Mutex<HashMap<String, Connection>>>,
}

struct Connection {
    channel: Channel,
    used_at: Instant,
}

/// A named type, because the compiler cannot prove that tonic's future is `Send` for a boxed stream.
struct Requests(BoxStream<'static, StartRequest>);

impl Runners {
    pub(crate) fn new(transport: Arc<dyn Nodes>, nodes: Informer<Node>) -> Self {
        Self { transport, nodes, connections: Arc::default() }
    }

    /// Sends an attempt. If `files` fails, the runner refuses it.
    pub(crate) async fn start(
        &self,
        attempt: &RunAttempt,
        header: Header,
        files: ByteStream,
    ) -> Result<Events, Status> {
        let header = Header { attempt: Some(identify(attempt)), ..header };
        let data = files.scan((), |(), chunk| std::future::ready(chunk.ok().map(Part::Data)));
        let parts = stream::iter([Part::Header(header)]).chain(data);
        let requests = Requests(parts.map(|part| StartRequest { part: Some(part) }).boxed());
        within_timeout(self.client(attempt).start(requests)).await
    }

    pub(crate) async fn follow(&self, attempt: &RunAttempt) -> Result<Events, Status> {
        within_timeout(self.client(attempt).follow(identify(attempt))).await
    }

    /// The events so far.
    pub(crate) async fn read(&self, attempt: &RunAttempt) -> Result<Events, Status> {
        within_timeout(self.client(attempt).read(identify(attempt))).await
    }

    pub(crate) async fn cancel(&self, attempt: &RunAttempt, grace_seconds: u32) -> Result<(), Status> {
        let request = CancelRequest { attempt: Some(identify(attempt)), grace_seconds };
        within_timeout(self.client(attempt).cancel(request)).await.map(drop)
    }

    /// Lets the node free the disk space of an attempt's output now, rather than later.
    pub(crate) fn release(&self, attempt: &RunAttempt) {
        let mut client = self.client(attempt);
        let attempt = identify(attempt);
        tokio::spawn(async move { within_timeout(client.release(attempt)).await });
    }

    fn client(&self, attempt: &RunAttempt) -> RunsClient<Channel> {
        let mut connections = self.connections.lock();
        if let Some(connection) = connections.get_mut(&attempt.node) {
            connection.used_at = Instant::now();
            return RunsClient::new(connection.channel.clone());
        }

        let channel = self.connect(attempt.node.clone());
        connections
            .insert(attempt.node.clone(), Connection { channel: channel.clone(), used_at: Instant::now() });
        tokio::spawn(close_when_idle(Arc::clone(&self.connections), attempt.node.clone()));
        RunsClient::new(channel)
    }

    fn connect(&self, name: String) -> Channel {
        let transport = Arc::clone(&self.transport);
        let nodes = self.nodes.clone();
        let dialer = Dialer::new(move || {
            let node = nodes.get(None, &name);
            let transport = Arc::clone(&transport);
            async move {
                let node = node.ok_or_else(|| io::Error::other("the node has been deleted"))?;
                transport.connect(&node).await
            }
        });
        let endpoint = Endpoint::from_static("http://kubelet")
            .connect_timeout(CONNECT_TIMEOUT)
            .http2_keep_alive_interval(PING_PERIOD)
            .keep_alive_timeout(PING_TIMEOUT)
            .keep_alive_while_idle(true)
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES);
        grpc::connect_lazy(endpoint, dialer)
    }
}

impl futures::Stream for Requests {
    type Item = StartRequest;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<StartRequest>> {
        self.0.poll_next_unpin(context)
    }
}

/// Whether a call has failed because there was no connection.
pub(crate) fn was_never_sent(status: &Status) -> bool {
    std::iter::successors(status.source(), |cause| (*cause).source()).any(|cause| cause.is::<ConnectError>())
}

fn identify(attempt: &RunAttempt) -> Attempt {
    Attempt { container_id: attempt.container_id.clone(), sequence: attempt.sequence }
}

async fn within_timeout<T>(call: impl Future<Output = Result<Response<T>, Status>>) -> Result<T, Status> {
    let response = tokio::time::timeout(CALL_TIMEOUT, call).await;
    Ok(response.map_err(|_| Status::deadline_exceeded("timed out waiting for the node"))??.into_inner())
}

async fn close_when_idle(connections: Arc<Mutex<HashMap<String, Connection>>>, node: String) {
    loop {
        tokio::time::sleep(IDLE_TIME).await;
        let mut connections = connections.lock();
        if connections.get(&node).is_none_or(|connection| connection.used_at.elapsed() >= IDLE_TIME) {
            connections.remove(&node);
            return;
        }
    }
}
