//! Serves a `wasi:http` component on the pod's network, with HTTP/1.1 and HTTP/2 with prior knowledge. A container
//! without traffic has no instances, unless its component has an initializer.
//!
//! This module handles connections. [`dispatch`] admits, supervises and cancels requests. WASI 0.2 runs each in an
//! [`exclusive`] instance, and WASI 0.3 in a [`shared`] one. [`spin`] routes the requests of a Spin
//! application, and [`triggers`] runs its MQTT and cron triggers. Decision 30 describes the design.

mod bodies;
mod dispatch;
mod exclusive;
mod failure;
mod instance;
mod memory_gate;
mod shared;
mod spin;
mod triggers;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use coracle_http_server::{Body, Limits, RequestBody};
use coracle_pod_network::{Listener, Stream};
use coracle_util::fair::Client;
use http::{HeaderValue, Request, Version, header};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, watch};
use tokio_util::sync::CancellationToken;

use self::dispatch::{Dispatcher, Source};
use self::instance::Factory;
use super::Workload;
use crate::http::{LocalService, holding};

/// The least number of connections that a container accepts. It accepts one for each request that it can admit,
/// and [`SPARE_CONNECTIONS`] more. Later ones wait in the listener's queue.
const CONNECTIONS_MIN: u32 = 1024;
/// Connections for probes, and for requests that are rejected.
const SPARE_CONNECTIONS: u32 = 64;
/// At that limit, a connection that has not started a request for this long is closed once it has none in flight.
const CROWDED_IDLE_TIMEOUT: Duration = Duration::from_secs(2);
/// An idle HTTP/1 connection stays open this long after a stop request, since closing first could lose a request in
/// transit. Gateways and other pods close theirs sooner.
const DRAIN_IDLE_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a server ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ServerExit {
    /// A stop was requested, and all in-flight requests completed.
    Drained,
    /// The memory limit is below one instance's initial size, so no request can be served.
    OutOfMemory,
    /// The pod left the network.
    Detached,
    /// A trigger could not start, for this reason.
    InvalidTrigger(String),
}

/// A component behind a listener.
pub(super) struct Server {
    factory: Arc<Factory>,
    dispatcher: Arc<Dispatcher>,
    connections: Arc<Semaphore>,
    /// Notified periodically while `connections` has no permits.
    crowded: Notify,
}

impl Server {
    pub(super) fn new(workload: Arc<Workload>) -> Arc<Self> {
        let settings = workload.spec().http;
        let connections = CONNECTIONS_MIN.max(settings.concurrency + settings.backlog + SPARE_CONNECTIONS);
        let factory = Arc::new(Factory::new(workload));
        Arc::new(Self {
            dispatcher: Dispatcher::new(Arc::clone(&factory)),
            factory,
            connections: Arc::new(Semaphore::new(connections as usize)),
            crowded: Notify::new(),
        })
    }

    /// Serves until the container is asked to stop, and then drains. Dropping the future aborts all requests.
    pub(super) async fn run(self: Arc<Self>, mut listener: Option<Listener>) -> ServerExit {
        let Factory { workload, tasks, background, kill, out_of_memory, .. } = &*self.factory;
        let _kill = kill.clone().drop_guard();
        let service = Arc::clone(&self.dispatcher) as Arc<dyn LocalService>;
        if let Err(error) = triggers::start(&self.factory, &service) {
            let message = format!("failed to start the MQTT trigger: {error}");
            workload.log_error(&message);
            return ServerExit::InvalidTrigger(message);
        }
        let drained = async {
            workload.signals().terminate.cancelled().await;
            workload.net.drain().await;
        };
        let outcome = tokio::select! {
            biased;
            () = out_of_memory.cancelled() => ServerExit::OutOfMemory,
            () = self.accept_all(listener.as_mut()) => ServerExit::Detached,
            () = drained => ServerExit::Drained,
        };
        drop(listener);
        if outcome != ServerExit::Drained {
            kill.cancel();
        }
        tasks.close();
        let outcome = tokio::select! {
            () = tasks.wait() => outcome,
            () = out_of_memory.cancelled() => ServerExit::OutOfMemory,
        };
        kill.cancel();
        background.close();
        background.wait().await;
        outcome
    }

    /// Returns if the pod leaves the network.
    async fn accept_all(self: &Arc<Self>, listener: Option<&mut Listener>) {
        let Some(listener) = listener else { return std::future::pending().await };
        let mut last_crowded = Instant::now();
        while let Some((stream, permit)) = self.accept(listener, &mut last_crowded).await {
            let server = Arc::clone(self);
            let account = Arc::clone(&self.factory.workload.process().account);
            self.factory.spawn(account.run_task(Box::pin(async move {
                server.serve_connection(stream).await;
                drop(permit);
            })));
        }
    }

    /// Waits for a connection. At the limit, it has idle connections closed to make room.
    async fn accept(
        &self,
        listener: &mut Listener,
        last_crowded: &mut Instant,
    ) -> Option<(Stream, OwnedSemaphorePermit)> {
        while self.connections.available_permits() == 0 {
            if last_crowded.elapsed() >= CROWDED_IDLE_TIMEOUT {
                self.crowded.notify_waiters();
                *last_crowded = Instant::now();
            }
            drop(tokio::time::timeout(CROWDED_IDLE_TIMEOUT, self.connections.acquire()).await);
        }
        let permit = Arc::clone(&self.connections).acquire_owned().await.ok()?;
        Some((listener.accept().await.ok()?, permit))
    }

    async fn serve_connection(&self, stream: Stream) {
        let workload = &self.factory.workload;
        let peer = self.factory.workload.net.peer(&stream);
        let address = stream.peer_addr();
        let has_request = Arc::new(AtomicBool::new(true));
        let is_http2 = Arc::new(AtomicBool::new(false));
        // Each request holds a receiver until its response has ended.
        let in_flight = watch::Sender::new(());
        let got_request = Arc::clone(&has_request);
        let got_http2 = Arc::clone(&is_http2);
        let requests = in_flight.clone();
        let dispatcher = Arc::clone(&self.dispatcher);
        let connections = Arc::clone(&self.connections);
        let handler = coracle_http_server::handler(move |request: Request<RequestBody>| {
            let is_http1 = request.version() != Version::HTTP_2;
            got_request.store(true, Ordering::Relaxed);
            got_http2.store(!is_http1, Ordering::Relaxed);
            let dispatcher = Arc::clone(&dispatcher);
            let connections = Arc::clone(&connections);
            let request_guard = requests.subscribe();
            async move {
                let mut response =
                    dispatcher.respond(bodies::discard_unread(request), Source::Network(peer, address)).await;
                // At the limit, connections take turns, so that a probe's is accepted too.
                if is_http1 && (dispatcher.is_stopping() || connections.available_permits() == 0) {
                    response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
                }
                response.map(|body| Body::new(holding(body, request_guard)))
            }
        });
        // A gateway is a client of many pods, so it has a separate share for each.
        let client = Client::new(stream.local_addr().ip().to_string(), address.ip());
        let account = workload.host.client_memory.account(client);
        let stop = CancellationToken::new();
        let mut connection =
            coracle_http_server::serve(Box::new(stream), handler, Limits::COMPONENT, Some(account), &stop);
        let should_close = async {
            let is_in_the_way = async {
                while has_request.swap(false, Ordering::Relaxed) {
                    self.crowded.notified().await;
                }
            };
            let is_stopping = workload.signals().terminate.run_until_cancelled(is_in_the_way).await.is_none();
            // HTTP/2 tells the client which requests were not processed.
            if is_stopping && !is_http2.load(Ordering::Relaxed) {
                in_flight.closed().await;
                tokio::time::sleep(DRAIN_IDLE_TIMEOUT).await;
            }
        };
        tokio::select! {
            biased;
            () = &mut connection => return,
            () = should_close => stop.cancel(),
        }
        connection.await;
    }
}
