//! Accepts connections and runs their handshakes: the PROXY protocol, TLS, and then HTTP or a raw stream.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use coracle_http_server::MemoryPool;
use coracle_util::fair::{self, Client, Gate, Share, Socket};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;
use tokio_util::task::task_tracker::{TaskTracker, TaskTrackerToken};
use tracing::{debug, warn};

use super::http;
use super::tls::{Handshake, Terminator};
use super::workers::Worker;
use crate::api_host::LocalApiServer;
use crate::io::{BoxIo, rewind, splice};
use crate::proxy::{Connection, GatewayState, Port, TUNNEL_IDLE_TIMEOUT, connect_stream};
use crate::routing::Rule;
use crate::upstream::Pool;

/// How long the PROXY protocol and TLS may take together.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// Serves one port.
pub(super) struct Acceptor {
    pub(super) gateway: Arc<GatewayState>,
    pub(super) port: Arc<Port>,
    pub(super) tls: Arc<Terminator>,
    pub(super) gate: Gate,
    pub(super) client_memory: MemoryPool,
    pub(super) proxy_memory: MemoryPool,
    pub(super) connections: TaskTracker,
    pub(super) workers: Vec<Worker>,
    pub(super) stop: CancellationToken,
    /// Counts the listening socket.
    pub(super) _share: Option<Share>,
}

impl Acceptor {
    /// Distributes connections round-robin to the workers until the port is closed.
    pub(super) async fn run(self: Arc<Self>, listener: TcpListener) {
        for worker in self.workers.iter().cycle() {
            let Some((stream, peer)) = self.stop.run_until_cancelled(fair::accept(&listener)).await else {
                return;
            };
            let peer = peer.ip().to_canonical();
            let moved = stream.into_std().and_then(|stream| {
                let _runtime = worker.runtime.enter();
                TcpStream::from_std(stream)
            });
            match moved.map(|stream| self.gate.admit(stream, self.client(peer))) {
                Ok(Some(socket)) => {
                    let pool = Arc::clone(&worker.pool);
                    let open = self.connections.token();
                    worker.runtime.spawn(Arc::clone(&self).serve(socket, peer, pool, open));
                }
                Ok(None) => {}
                Err(error) => {
                    warn!(port = self.port.bound_port, %error, "failed to accept gateway connection")
                }
            }
        }
    }

    /// Load balancers carry many clients, so together they get as large a share as all direct clients.
    fn client(&self, address: IpAddr) -> Client {
        Client::new(if self.gateway.settings.trusts(address) { "proxies" } else { "clients" }, address)
    }

    /// Large futures are boxed to keep an idle connection's task small.
    async fn serve(self: Arc<Self>, socket: Socket, peer: IpAddr, pool: Arc<Pool>, open: TaskTrackerToken) {
        let handshake =
            Box::pin(tokio::time::timeout(HANDSHAKE_TIMEOUT, self.handshake(socket, peer, pool, open)));
        match handshake.await.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            Ok((connection, Handshake::Http(io))) => {
                let is_proxy = self.gateway.settings.trusts(connection.client);
                let memory = if is_proxy { &self.proxy_memory } else { &self.client_memory };
                http::serve(io, connection, memory, self.stop.child_token()).await
            }
            Ok((connection, Handshake::Stream(io, rule))) => Box::pin(relay(io, &connection, &rule)).await,
            Ok((connection, Handshake::Api(io, server))) => {
                // Watches never finish, and would use up the time that the server has to stop.
                Box::pin(self.stop.run_until_cancelled(relay_to_api(io, connection.client, &server))).await;
            }
            Ok((_, Handshake::Challenge)) => {}
            Err(error) => debug!(%peer, %error, "gateway handshake failed"),
        }
    }

    async fn handshake(
        &self,
        socket: Socket,
        mut client: IpAddr,
        pool: Arc<Pool>,
        open: TaskTrackerToken,
    ) -> io::Result<(Arc<Connection>, Handshake)> {
        let ticket = socket.ticket().clone();
        let mut io: BoxIo = Box::new(socket);
        if self.gateway.settings.expects_proxy_protocol && self.gateway.settings.trusts(client) {
            let (source, unread) = coracle_http_server::proxy_protocol::read(&mut io).await?;
            client = source.unwrap_or(client);
            io = rewind(io, unread);
            ticket.assign(self.client(client));
        }
        let mut connection =
            Connection::new(Arc::clone(&self.gateway), Arc::clone(&self.port), pool, client, open);
        let has_tls = self.port.router.load().has_tls;
        let handshake =
            if has_tls { self.tls.accept(io, &mut connection).await? } else { Handshake::Http(io) };
        Ok((Arc::new(connection), handshake))
    }
}

/// Proxies a stream to one of the rule's backends, or closes it if none is available.
async fn relay(client: BoxIo, connection: &Connection, rule: &Rule) {
    let connect = async { connect_stream(connection, rule.backends[rule.pick_backend()?].upstream()?).await };
    match connect.await {
        Ok((mut endpoint, _load)) => splice(client, &mut *endpoint, TUNNEL_IDLE_TIMEOUT).await,
        Err(refusal) => debug!(route = rule.source.name, why = %refusal.message, "failed to forward stream"),
    }
}

/// Passes a TLS connection to the API server in this process.
async fn relay_to_api(client: BoxIo, address: IpAddr, server: &LocalApiServer) {
    match server.connect(address).await {
        Ok((mut stream, origin)) => {
            splice(client, &mut stream, TUNNEL_IDLE_TIMEOUT).await;
            drop(origin);
        }
        Err(error) => debug!(%error, "failed to forward connection to the API server"),
    }
}
