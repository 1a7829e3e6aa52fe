//! The CRI streaming server: `Exec`, `Attach` and `PortForward` return a URL on it, to which the kubelet
//! proxies its client.
//!
//! It listens on loopback only, starting with the first such call. Each URL contains a short-lived,
//! single-use token, so that other users of the machine cannot hijack a session.

mod handshake;
mod port_forward;
mod remote_command;
mod terminal;

use std::collections::HashMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use coracle_http_server::{Body, Limits as HttpLimits, RequestBody};
use coracle_pod_network::{BoxIo, PodNet};
use coracle_util::fair::{Gate, Limits, Quota, Share, Socket};
use futures::future::BoxFuture;
use http::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::sync::OnceCell;
use tokio_util::sync::CancellationToken;

pub use handshake::Framing;
use handshake::{NegotiatedProtocol, Purpose, negotiate};
pub use remote_command::RequestedStreams;
pub(crate) use remote_command::{SessionTarget, serve as serve_command};

/// How long a streaming URL is valid.
const TICKET_TTL: Duration = Duration::from_secs(60);
/// Maximum sessions, including those whose URL has not been used yet. A namespace gets a share of them.
const SESSIONS_MAX: usize = 1000;
/// Maximum concurrent connections. Beyond it, those that have not presented a token are closed first.
const CONNECTIONS_MAX: usize = 1024;

/// Serves an exec or attach client, given its upgraded connection and the version of the remote command protocol.
pub type CommandSession = Box<dyn FnOnce(BoxIo, Framing, u8) -> BoxFuture<'static, ()> + Send>;

/// What a streaming URL connects to. Does not keep an exited container alive.
pub enum Session {
    /// A new process in the container.
    Exec(CommandSession),
    /// The container's main process.
    Attach(CommandSession),
    /// Port forwarding. `ports` applies only to plain WebSockets; SPDY clients name a port per stream.
    PortForward {
        /// The network of the pod to connect to.
        net: PodNet,
        /// The ports in the CRI request.
        ports: Vec<u16>,
    },
}

/// A streaming URL could not be issued.
#[derive(Debug, thiserror::Error)]
pub enum StreamingError {
    /// The server's port cannot be opened.
    #[error("streaming server failed to listen on loopback")]
    Listen(#[from] io::Error),
    /// The namespace has used up its share of the sessions.
    #[error("the namespace has too many exec, attach, and port forwarding sessions on this node")]
    TooMany,
}

/// A shared handle to the streaming server.
#[derive(Clone)]
pub struct StreamingServer {
    inner: Arc<Inner>,
}

struct Inner {
    address: OnceCell<SocketAddr>,
    tickets: Mutex<HashMap<String, Ticket>>,
    sessions: Quota,
    shutdown: CancellationToken,
}

/// A session whose URL has been issued.
struct Ticket {
    issued_at: Instant,
    session: Session,
    share: Share,
}

impl StreamingServer {
    /// Creates a server that starts listening on first use and runs until `shutdown`.
    pub fn new(shutdown: CancellationToken) -> Self {
        let sessions = Quota::new(SESSIONS_MAX);
        Self {
            inner: Arc::new(Inner {
                address: OnceCell::new(),
                tickets: Mutex::default(),
                sessions,
                shutdown,
            }),
        }
    }

    /// Registers a session with a pod of `namespace`, and returns its single-use URL.
    ///
    /// # Errors
    /// [`StreamingError`].
    pub fn issue_url<'a>(
        &'a self,
        namespace: &'a str,
        session: Session,
    ) -> BoxFuture<'a, Result<String, StreamingError>> {
        Box::pin(self.issue_url_inner(namespace, session))
    }

    async fn issue_url_inner(&self, namespace: &str, session: Session) -> Result<String, StreamingError> {
        let address = self.inner.address.get_or_try_init(|| self.listen()).await?;
        let secret = hex::encode(rand::random::<[u8; 32]>());
        let mut tickets = self.inner.tickets.lock();
        tickets.retain(|_, ticket| ticket.issued_at.elapsed() < TICKET_TTL);
        let share = self.inner.sessions.try_take(namespace, 1).ok_or(StreamingError::TooMany)?;
        let kind = match session {
            Session::Exec(_) => "exec",
            Session::Attach(_) => "attach",
            Session::PortForward { .. } => "portforward",
        };
        let path = format!("/{kind}/{secret}");
        tickets.insert(path.clone(), Ticket { issued_at: Instant::now(), session, share });
        Ok(format!("http://{address}{path}"))
    }

    async fn listen(&self) -> io::Result<SocketAddr> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let address = listener.local_addr()?;
        let server = self.clone();
        tokio::spawn(async move {
            let shutdown = server.inner.shutdown.clone();
            shutdown.run_until_cancelled(server.accept(listener)).await;
            // Pending sessions refer to containers that are shutting down.
            server.inner.tickets.lock().clear();
        });
        Ok(address)
    }

    async fn accept(&self, listener: TcpListener) {
        let gate = Gate::new(Limits::connections(CONNECTIONS_MAX));
        loop {
            let (stream, _) = gate.accept(&listener).await;
            let server = self.clone();
            tokio::spawn(async move {
                let shutdown = server.inner.shutdown.clone();
                shutdown.run_until_cancelled(server.serve_connection(stream)).await;
            });
        }
    }

    /// Serves one upgrade request and the session that follows.
    async fn serve_connection(&self, stream: Socket) {
        // Interactive traffic is small and latency-sensitive.
        let _ = stream.with_stream(|stream| stream.set_nodelay(true));
        let ticket = stream.ticket().clone();
        let upgraded = Arc::new(Mutex::new(None));
        let server = self.clone();
        let pending = Arc::clone(&upgraded);
        let handler = coracle_http_server::handler(move |mut request: Request<RequestBody>| {
            let (response, session) = server.handle_upgrade(&request);
            if let Some(session) = session {
                ticket.reserve_or_assign("kubelet", Ipv4Addr::LOCALHOST.into());
                *pending.lock() = Some((hyper::upgrade::on(&mut request), session));
            }
            std::future::ready(response.map(Body::from))
        });
        coracle_http_server::serve(
            Box::new(stream),
            handler,
            HttpLimits::STREAMING,
            None,
            &self.inner.shutdown,
        )
        .await;
        let Some((upgrade, (ticket, protocol))) = upgraded.lock().take() else { return };
        let Ticket { session, share: _share, .. } = ticket;
        match upgrade.await {
            Ok(stream) => serve(Box::new(TokioIo::new(stream)), session, &protocol).await,
            Err(error) => tracing::debug!(%error, "failed to upgrade streaming connection"),
        }
    }

    fn handle_upgrade(
        &self,
        request: &Request<RequestBody>,
    ) -> (Response<String>, Option<(Ticket, NegotiatedProtocol)>) {
        let refuse = |code, reason: String| {
            let mut response = Response::new(reason);
            *response.status_mut() = code;
            (response, None)
        };
        let ticket = self.inner.tickets.lock().remove(request.uri().path());
        let Some(ticket) = ticket.filter(|ticket| ticket.issued_at.elapsed() < TICKET_TTL) else {
            return refuse(
                StatusCode::NOT_FOUND,
                "the streaming URL is unknown, expired or already used\n".into(),
            );
        };
        let purpose = match ticket.session {
            Session::PortForward { .. } => Purpose::PortForward,
            _ => Purpose::Command,
        };
        match negotiate(purpose, request.headers()) {
            Ok(protocol) => {
                let mut response = Response::new(String::new());
                *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
                *response.headers_mut() = protocol.headers.clone();
                (response, Some((ticket, protocol)))
            }
            Err(reason) => refuse(StatusCode::BAD_REQUEST, format!("{reason}\n")),
        }
    }
}

async fn serve(io: BoxIo, session: Session, protocol: &NegotiatedProtocol) {
    match session {
        Session::Exec(serve) | Session::Attach(serve) => serve(io, protocol.framing, protocol.version).await,
        Session::PortForward { net, ports } => port_forward::serve(io, protocol.framing, net, &ports).await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // Threat model: Streaming sessions
    #[tokio::test]
    async fn one_namespace_cannot_use_all_sessions() {
        let server = StreamingServer::new(CancellationToken::new());
        let issue =
            |namespace| server.issue_url(namespace, Session::Exec(Box::new(|_, _, _| Box::pin(async {}))));
        for _ in 0..SESSIONS_MAX / 2 {
            issue("busy").await.unwrap();
        }
        assert!(matches!(issue("busy").await, Err(StreamingError::TooMany)));
        issue("other").await.unwrap();
    }
}
