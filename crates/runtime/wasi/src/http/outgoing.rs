//! Outgoing `wasi:http` requests. The instances of a container share one connection pool.
//!
//! HTTPS negotiates HTTP/2. gRPC requests, identified by their content type, always use it.

use std::error::Error as _;
use std::io;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use coracle_dialer::http_client::Client;
use coracle_host_interfaces::HttpBody;
use coracle_pod_network::{PodNet, Stream};
use coracle_telemetry::InstanceTracer;
use coracle_util::budget::{Reservation, Resource};
use http::header::{CONTENT_TYPE, HOST};
use http::{HeaderMap, Request, Response};
use http_body_util::BodyExt;
use hyper_util::client::legacy;
use hyper_util::client::legacy::connect::{Connected, capture_connection};
use hyper_util::rt::TokioTimer;
use tokio::time::timeout;
use tokio_util::sync::{CancellationToken, DropGuard};
use wasmtime_wasi_http::{Error, RequestOptions, WasiBody, WasiHttpHooks};

use super::connector::{ConnectError, Connector, OpenedAt};
use super::spin::{Destination, LocalService, SpinEgress};
use super::{TrustStore, holding, traced};
use crate::account::Account;
use crate::footprint::BODY_CHUNK_BYTES;

type Driver = Box<dyn Future<Output = Result<(), Error>> + Send>;
type Exchange = Box<dyn Future<Output = Result<(Response<WasiBody>, Driver), Error>> + Send>;

/// Connect timeout if the guest sets none.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for the response headers if the guest sets none.
const FIRST_BYTE_TIMEOUT: Duration = Duration::from_secs(600);
/// How long an idle connection is retained. Many servers close theirs after five seconds, and a request that races
/// with that would fail.
const IDLE_TIMEOUT: Duration = Duration::from_secs(4);
/// Maximum idle connections per host; further ones are closed.
const IDLE_PER_HOST_MAX: usize = 32;
/// Older connections are not reused, so that new endpoints of a Service get traffic and new policies apply.
const CONNECTION_AGE_MAX: Duration = Duration::from_secs(10);
/// What a request is charged until its response is dropped, in bytes: its headers and the buffers of both bodies.
const EXCHANGE_BYTES: u64 = 4 * BODY_CHUNK_BYTES as u64;

/// A container's HTTP client. Dropping it closes its connections.
pub(crate) struct HttpClient {
    connector: Connector,
    account: Arc<Account>,
    /// The pools for ordinary requests and for gRPC, created on first use.
    pools: [OnceLock<Box<Pool>>; 2],
}

struct Pool {
    client: Client,
    _close: DropGuard,
}

/// Sends a guest's outgoing HTTP requests.
pub(crate) struct OutgoingHttp {
    pub(crate) client: Arc<HttpClient>,
    /// Set for the components of a Spin application.
    pub(crate) spin: Option<SpinEgress>,
    /// Set if the node exports traces.
    pub(crate) tracer: Option<InstanceTracer>,
}

impl WasiHttpHooks for OutgoingHttp {
    fn p2_outgoing_body_chunk_size(&mut self) -> usize {
        BODY_CHUNK_BYTES
    }

    fn p3_outgoing_body_chunk_size(&mut self) -> usize {
        BODY_CHUNK_BYTES
    }

    fn send_request(
        &mut self,
        mut request: Request<WasiBody>,
        options: Option<RequestOptions>,
        _: Driver,
    ) -> Exchange {
        let client = Arc::clone(&self.client);
        let destination =
            self.spin.as_ref().map_or(Ok(Destination::Network), |spin| spin.destination(request.uri()));
        let mut span = self.tracer.as_ref().and_then(|tracer| tracer.start_client(&mut request));
        let exchange = async move {
            let result = match destination {
                Ok(Destination::Network) => client.send(request, options).await,
                Ok(Destination::Local(service, component)) => {
                    client.send_locally(service, request, component).await
                }
                Err(error) => Err(error),
            };
            if let (Err(error), Some(span)) = (&result, &mut span) {
                span.set_error(&error_kind(error), "");
            }
            // The pool drives the connection.
            Ok::<_, Error>((traced(result?, span), Box::new(async { Ok(()) }) as Driver))
        };
        Box::new(Arc::clone(&self.client.account).run_task(Box::pin(exchange)))
    }
}

impl HttpClient {
    pub(crate) fn new(net: PodNet, trust: Arc<TrustStore>, account: Arc<Account>) -> Arc<Self> {
        let budget = account.budget().clone();
        Arc::new(Self { connector: Connector { net, trust, budget }, account, pools: Default::default() })
    }

    /// Returns the client for a process with these environment variables, which may select other CAs.
    pub(crate) fn for_env(self: &Arc<Self>, env: &[(String, String)]) -> Arc<Self> {
        let Connector { net, trust, .. } = &self.connector;
        match trust.for_env(env) {
            own if Arc::ptr_eq(&own, trust) => Arc::clone(self),
            own => Self::new(net.clone(), own, Arc::clone(&self.account)),
        }
    }

    /// Opens a TCP connection to a host name or an IP address.
    pub(crate) async fn connect(&self, host: &str, port: u16) -> Result<Stream, coracle_pod_network::Error> {
        self.connector.connect(host, port, false).await
    }

    /// The TLS configuration of HTTPS requests.
    pub(crate) async fn tls_config(&self) -> std::io::Result<Arc<rustls::ClientConfig>> {
        self.connector.trust.client_config().await
    }

    fn reserve_exchange(&self) -> Result<Reservation, Error> {
        self.connector
            .budget
            .reserve(Resource::Memory, EXCHANGE_BYTES)
            .map_err(|_| Error::ConnectionLimitReached)
    }

    /// Sends a request of a host capability.
    pub(crate) async fn send_for_capability(
        self: Arc<Self>,
        request: Request<HttpBody>,
    ) -> io::Result<Response<HttpBody>> {
        let internal = |error: io::Error| Error::InternalError(Some(error.to_string()));
        let request = request.map(|body| body.map_err(internal).boxed_unsync());
        let response = self.send(request, None).await.map_err(io::Error::other)?;
        Ok(response.map(|body| body.map_err(io::Error::other).boxed_unsync()))
    }

    /// Sends a request from a Spin component to its own application.
    async fn send_locally(
        &self,
        service: Arc<dyn LocalService>,
        request: Request<WasiBody>,
        component: Option<String>,
    ) -> Result<Response<WasiBody>, Error> {
        let memory = self.reserve_exchange()?;
        Ok(service.call(request, component).await.map(|body| holding(body, memory).boxed_unsync()))
    }

    async fn send(
        self: Arc<Self>,
        request: Request<WasiBody>,
        options: Option<RequestOptions>,
    ) -> Result<Response<WasiBody>, Error> {
        let memory = Arc::new(self.reserve_exchange()?);
        // An HTTP/2 connection can hold a request long after it was canceled or answered.
        let mut request =
            request.map(|body| holding(body, Arc::clone(&memory)).map_err(io::Error::other).boxed_unsync());
        // The client adds it for HTTP/1.1. With HTTP/2, some servers reject it.
        request.headers_mut().remove(HOST);
        let mut connection = capture_connection(&mut request);
        let mut pending = pin!(self.pool(is_grpc(request.headers())).send_unchanged(request));
        let connected = async {
            tokio::select! {
                biased;
                response = &mut pending => Some(response),
                _ = connection.wait_for_connection_metadata() => None,
            }
        };
        let connect_timeout = options.and_then(|options| options.connect_timeout).unwrap_or(CONNECT_TIMEOUT);
        let response = timeout(connect_timeout, connected).await.map_err(|_| Error::ConnectionTimeout)?;
        // This does not wait for the response, since the connection may be stuck or out of streams.
        connection.connection_metadata().iter().for_each(retire_if_old);
        let response = match response {
            Some(response) => response,
            None => {
                let time =
                    options.and_then(|options| options.first_byte_timeout).unwrap_or(FIRST_BYTE_TIMEOUT);
                timeout(time, pending).await.map_err(|_| Error::HttpResponseTimeout)?
            }
        };
        let response = response.map_err(|error| to_http_error(&error))?;
        connection.connection_metadata().iter().for_each(retire_if_old);
        // The body owns the reservation, and the pool with its connection.
        Ok(response.map(|body| holding(body.map_err(Error::Hyper), (memory, self)).boxed_unsync()))
    }

    fn pool(&self, is_grpc: bool) -> &Client {
        let create = || {
            let closed = CancellationToken::new();
            let executor = Executor { closed: closed.clone(), account: Arc::clone(&self.account) };
            let mut builder = legacy::Builder::new(executor);
            builder
                .timer(TokioTimer::new())
                .pool_timer(TokioTimer::new())
                .pool_idle_timeout(IDLE_TIMEOUT)
                .pool_max_idle_per_host(IDLE_PER_HOST_MAX)
                .http1_max_buf_size(2 * BODY_CHUNK_BYTES)
                .http2_only(is_grpc)
                .http2_initial_stream_window_size(2 * BODY_CHUNK_BYTES as u32)
                .http2_max_send_buf_size(BODY_CHUNK_BYTES);
            let client = Client::from_builder(&builder, self.connector.clone());
            Box::new(Pool { client, _close: closed.drop_guard() })
        };
        &self.pools[usize::from(is_grpc)].get_or_init(create).client
    }
}

/// Runs the tasks of a pool until it is dropped.
#[derive(Clone)]
struct Executor {
    closed: CancellationToken,
    account: Arc<Account>,
}

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for Executor {
    fn execute(&self, task: F) {
        let task = Arc::clone(&self.account).run_task(Box::pin(task));
        tokio::spawn(self.closed.clone().run_until_cancelled_owned(task));
    }
}

fn retire_if_old(connection: &Connected) {
    let mut extras = http::Extensions::new();
    connection.get_extras(&mut extras);
    if extras.get().is_some_and(|OpenedAt(at)| at.elapsed() > CONNECTION_AGE_MAX) {
        connection.poison();
    }
}

/// gRPC-Web, whose content types continue with a hyphen, works over any version of HTTP.
fn is_grpc(headers: &HeaderMap) -> bool {
    let subtype =
        headers.get(CONTENT_TYPE).and_then(|value| value.as_bytes().strip_prefix(b"application/grpc"));
    subtype.is_some_and(|rest| !rest.starts_with(b"-"))
}

/// The name of the error's variant, such as `ConnectionRefused`.
fn error_kind(error: &Error) -> String {
    format!("{error:?}").chars().take_while(char::is_ascii_alphanumeric).collect()
}

fn to_http_error(error: &legacy::Error) -> Error {
    let cause = error.source().and_then(|cause| cause.downcast_ref::<ConnectError>());
    cause.map_or(Error::HttpProtocolError, Error::from)
}
