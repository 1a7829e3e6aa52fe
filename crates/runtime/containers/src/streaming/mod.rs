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
use coracle_util::fair::{Gate, Limits, Socket};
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
/// Maximum URLs issued and not yet used.
const TICKETS_MAX: usize = 1000;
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
    /// Too many URLs were issued and not yet used.
    #[error("too many pending streaming requests: the limit is {TICKETS_MAX}")]
    TooMany,
}

/// A shared handle to the streaming server.
#[derive(Clone)]
pub struct StreamingServer {
    inner: Arc<Inner>,
}

struct Inner {
    address: OnceCell<SocketAddr>,
    tickets: Mutex<HashMap<String, (Instant, Session)>>,
    shutdown: CancellationToken,
}

impl StreamingServer {
    /// Creates a server that starts listening on first use and runs until `shutdown`.
    pub fn new(shutdown: CancellationToken) -> Self {
        Self { inner: Arc::new(Inner { address: OnceCell::new(), tickets: Mutex::default(), shutdown }) }
    }

    /// Registers a session and returns its single-use URL.
    ///
    /// # Errors
    /// [`StreamingError`].
    pub fn issue_url(&self, session: Session) -> BoxFuture<'_, Result<String, StreamingError>> {
        Box::pin(self.issue_url_inner(session))
    }

    async fn issue_url_inner(&self, session: Session) -> Result<String, StreamingError> {
        let address = self.inner.address.get_or_try_init(|| self.listen()).await?;
        let secret = hex::encode(rand::random::<[u8; 32]>());
        let mut tickets = self.inner.tickets.lock();
        tickets.retain(|_, (issued_at, _)| issued_at.elapsed() < TICKET_TTL);
        if tickets.len() >= TICKETS_MAX {
            return Err(StreamingError::TooMany);
        }
        let kind = match session {
            Session::Exec(_) => "exec",
            Session::Attach(_) => "attach",
            Session::PortForward { .. } => "portforward",
        };
        let path = format!("/{kind}/{secret}");
        tickets.insert(path.clone(), (Instant::now(), session));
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
        let Some((upgrade, (session, protocol))) = upgraded.lock().take() else { return };
        match upgrade.await {
            Ok(stream) => serve(Box::new(TokioIo::new(stream)), session, &protocol).await,
            Err(error) => tracing::debug!(%error, "failed to upgrade streaming connection"),
        }
    }

    fn handle_upgrade(
        &self,
        request: &Request<RequestBody>,
    ) -> (Response<String>, Option<(Session, NegotiatedProtocol)>) {
        let refuse = |code, reason: String| {
            let mut response = Response::new(reason);
            *response.status_mut() = code;
            (response, None)
        };
        let ticket = self.inner.tickets.lock().remove(request.uri().path());
        let Some((_, session)) = ticket.filter(|(issued_at, _)| issued_at.elapsed() < TICKET_TTL) else {
            return refuse(
                StatusCode::NOT_FOUND,
                "the streaming URL is unknown, expired or already used\n".into(),
            );
        };
        let purpose = match session {
            Session::PortForward { .. } => Purpose::PortForward,
            _ => Purpose::Command,
        };
        match negotiate(purpose, request.headers()) {
            Ok(protocol) => {
                let mut response = Response::new(String::new());
                *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
                *response.headers_mut() = protocol.headers.clone();
                (response, Some((session, protocol)))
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
