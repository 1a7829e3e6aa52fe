//! The streaming server of CRI: `Exec`, `Attach` and `PortForward` answer with an address here, to
//! which the kubelet leads its client.
//!
//! It listens on loopback only, from the first such call on. An address holds a secret that is
//! good for one connection, soon after it was given out, so that no other user of the machine can
//! take it up.

mod channel;
mod handshake;
mod port_forward;
mod remote_command;
mod spdy;
mod websocket;

use std::collections::HashMap;
use std::convert::Infallible;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use coracle_network::PodNet;
use http::{Request, Response, StatusCode};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OnceCell, Semaphore};
use tokio_util::sync::CancellationToken;

use crate::exec::Command;
use crate::workload::Workload;
use handshake::{NegotiatedProtocol, Purpose, negotiate};
pub(crate) use remote_command::RequestedStreams;
use remote_command::Target;

/// How long an address is good for.
const TICKET_TTL: Duration = Duration::from_secs(60);
/// Addresses that were given out and not used; the next is refused.
const TICKETS_MAX: usize = 1000;
/// Connections at a time; more wait to be accepted.
const CONNECTIONS_MAX: usize = 1024;
/// How long a client may take for the head of its request.
const HEAD_TIMEOUT: Duration = Duration::from_secs(10);

/// What a client is to be joined to. Containers that end in the meantime are not held back.
pub(crate) enum Session {
    /// A command beside the container's program.
    Exec { workload: Weak<Workload>, command: Command, wanted: RequestedStreams },
    /// The container's program.
    Attach { workload: Weak<Workload>, stdin_once: bool, wanted: RequestedStreams },
    /// Ports of a pod; a client may name others, unless it cannot.
    PortForward { net: PodNet, ports: Vec<u16> },
}

/// No address can be given out.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StreamingError {
    #[error("cannot listen on loopback")]
    Listen(#[from] io::Error),
    #[error("{TICKETS_MAX} clients have not taken up their streams yet")]
    TooMany,
}

/// The server. Clones are the same one.
#[derive(Clone)]
pub(crate) struct Streaming {
    inner: Arc<Inner>,
}

struct Inner {
    address: OnceCell<SocketAddr>,
    tickets: Mutex<HashMap<String, (Instant, Session)>>,
    shutdown: CancellationToken,
}

impl Streaming {
    /// Serves until shutdown, once there is something to serve.
    pub(crate) fn new(shutdown: CancellationToken) -> Self {
        Self { inner: Arc::new(Inner { address: OnceCell::new(), tickets: Mutex::default(), shutdown }) }
    }

    /// The address at which a client gets its session.
    ///
    /// # Errors
    /// [`StreamingError`].
    pub(crate) async fn url(&self, session: Session) -> Result<String, StreamingError> {
        let address = self.inner.address.get_or_try_init(|| self.listen()).await?;
        let secret = hex::encode(rand::random::<[u8; 32]>());
        let mut tickets = self.inner.tickets.lock();
        tickets.retain(|_, (since, _)| since.elapsed() < TICKET_TTL);
        if tickets.len() >= TICKETS_MAX {
            return Err(StreamingError::TooMany);
        }
        let kind = match session {
            Session::Exec { .. } => "exec",
            Session::Attach { .. } => "attach",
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
            // What was promised refers to containers, which are to go.
            server.inner.tickets.lock().clear();
        });
        Ok(address)
    }

    async fn accept(&self, listener: TcpListener) {
        let turns = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        loop {
            let Ok(turn) = Arc::clone(&turns).acquire_owned().await else { return };
            let stream = match listener.accept().await {
                Ok((stream, _)) => stream,
                Err(error) => {
                    tracing::warn!(%error, "the streaming server cannot accept a connection");
                    tokio::time::sleep(Duration::from_millis(50)).await;
                    continue;
                }
            };
            let server = self.clone();
            tokio::spawn(async move {
                let shutdown = server.inner.shutdown.clone();
                shutdown.run_until_cancelled(server.connection(stream)).await;
                drop(turn);
            });
        }
    }

    /// One request, and the streams that it turns into.
    async fn connection(&self, stream: TcpStream) {
        // Keys and prompts are small and urgent.
        let _ = stream.set_nodelay(true);
        let upgraded = Mutex::new(None);
        let answer = service_fn(|mut request: Request<Incoming>| {
            let (response, session) = self.answer(&request);
            if let Some(session) = session {
                *upgraded.lock() = Some((hyper::upgrade::on(&mut request), session));
            }
            std::future::ready(Ok::<_, Infallible>(response))
        });
        let mut server = http1::Builder::new();
        server.timer(TokioTimer::new()).header_read_timeout(HEAD_TIMEOUT);
        let served = server.serve_connection(TokioIo::new(stream), answer).with_upgrades().await;
        if let Err(error) = served {
            return tracing::debug!(%error, "a request for streams broke off");
        }
        let Some((upgrade, (session, agreed))) = upgraded.into_inner() else { return };
        match upgrade.await {
            Ok(stream) => serve(TokioIo::new(stream), session, &agreed).await,
            Err(error) => tracing::debug!(%error, "streams were not taken up"),
        }
    }

    fn answer(
        &self,
        request: &Request<Incoming>,
    ) -> (Response<String>, Option<(Session, NegotiatedProtocol)>) {
        let refuse = |code, why: String| {
            let mut response = Response::new(why);
            *response.status_mut() = code;
            (response, None)
        };
        let ticket = self.inner.tickets.lock().remove(request.uri().path());
        let Some((_, session)) = ticket.filter(|(since, _)| since.elapsed() < TICKET_TTL) else {
            return refuse(
                StatusCode::NOT_FOUND,
                "there is no such stream, or it was taken up already\n".into(),
            );
        };
        let purpose = match session {
            Session::PortForward { .. } => Purpose::PortForward,
            _ => Purpose::Command,
        };
        match negotiate(purpose, request.headers()) {
            Ok(agreed) => {
                let mut response = Response::new(String::new());
                *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
                *response.headers_mut() = agreed.headers.clone();
                (response, Some((session, agreed)))
            }
            Err(why) => refuse(StatusCode::BAD_REQUEST, format!("{why}\n")),
        }
    }
}

async fn serve<T>(io: T, session: Session, agreed: &NegotiatedProtocol)
where
    T: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let (target, wanted) = match session {
        Session::Exec { workload, command, wanted } => {
            (workload.upgrade().map(|workload| Target::Exec { workload, command }), wanted)
        }
        Session::Attach { workload, stdin_once, wanted } => {
            let target = |workload: Arc<Workload>| {
                let seen = workload.console().attach();
                Target::Attach { workload, stdin_once, seen }
            };
            (workload.upgrade().map(target), wanted)
        }
        Session::PortForward { net, ports } => {
            return port_forward::serve(io, agreed.framing, net, &ports).await;
        }
    };
    remote_command::serve(io, agreed, wanted, target.unwrap_or(Target::Gone)).await;
}
