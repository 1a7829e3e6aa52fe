//! Connections to a collector, which is on the host's network or behind a Service of the cluster.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use coracle_util::grpc;
use coracle_util::io::BoxIo;
use futures::future::BoxFuture;
use http::{Request, Response, Uri};
use hyper_rustls::HttpsConnector;
use hyper_util::client::legacy::connect::{Connected, Connection};
use hyper_util::rt::TokioIo;
use opentelemetry_http::{HttpClient, HttpError};
use rustls::ClientConfig;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tonic::transport::{Channel, Endpoint};
use tower::ServiceExt as _;

use crate::config::ExportConfig;

/// Maximum size of a collector's response, in bytes. A larger one fails the export.
const RESPONSE_BYTES_MAX: usize = 64 << 10;
/// How often a gRPC connection with pending requests is checked, so that a dead one is replaced.
const PING_INTERVAL: Duration = Duration::from_secs(30);

/// Opens a connection to a host name and port in the cluster network.
pub type Dialer = Arc<dyn Fn(String, u16) -> BoxFuture<'static, io::Result<BoxIo>> + Send + Sync>;

/// A client for one of OTLP's protocols. It connects on first use.
pub(crate) enum Transport {
    Http(Arc<dyn HttpClient>),
    Grpc(Channel),
}

impl Transport {
    pub(crate) fn new(config: &ExportConfig, dialer: Dialer) -> Self {
        let connector = Connector(dialer);
        let mut tls = ClientConfig::clone(&config.tls);
        if !config.is_grpc {
            let client = coracle_dialer::http_client::Client::new(connector, tls);
            return Self::Http(Arc::new(Http { client, is_failing: AtomicBool::new(false) }));
        }
        tls.alpn_protocols = vec![b"h2".to_vec()];
        let https = HttpsConnector::from((connector, tls));
        let url = config.url.clone();
        // tonic rejects an `https` endpoint unless it implements TLS itself, so it gets a placeholder.
        let endpoint = Endpoint::from_static("http://collector")
            .origin(url.clone())
            .connect_timeout(config.timeout)
            .http2_keep_alive_interval(PING_INTERVAL);
        let dialer = grpc::Dialer::new(move || dial_grpc(https.clone(), url.clone()));
        Self::Grpc(grpc::connect_lazy(endpoint, dialer))
    }
}

async fn dial_grpc(https: HttpsConnector<Connector>, url: Uri) -> io::Result<BoxIo> {
    let stream = https.oneshot(url).await.map_err(io::Error::other)?;
    Ok(Box::new(TokioIo::new(stream)))
}

struct Http {
    client: coracle_dialer::http_client::Client,
    is_failing: AtomicBool,
}

impl std::fmt::Debug for Http {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Http").finish_non_exhaustive()
    }
}

#[async_trait]
impl HttpClient for Http {
    async fn send_bytes(&self, request: Request<Bytes>) -> Result<Response<Bytes>, HttpError> {
        let result =
            self.client.fetch(request.map(coracle_dialer::http_client::full), RESPONSE_BYTES_MAX).await;
        // The exporter's own error omits the cause.
        if let (Err(error), false) = (&result, self.is_failing.swap(result.is_err(), Ordering::Relaxed)) {
            tracing::warn!(%error, "failed to reach OTLP collector");
        }
        Ok(result?)
    }
}

/// Dials `NAME.NAMESPACE.svc` through the cluster network, and all other hosts through the host's.
#[derive(Clone)]
struct Connector(Dialer);

impl tower::Service<Uri> for Connector {
    type Response = TokioIo<Stream>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, url: Uri) -> Self::Future {
        let dialer = Arc::clone(&self.0);
        let host = url.host().unwrap_or_default().trim_matches(['[', ']']).to_owned();
        let port = url.port_u16().unwrap_or(if url.scheme_str() == Some("https") { 443 } else { 80 });
        let is_service = host.split('.').nth(2) == Some("svc");
        Box::pin(async move {
            let io: BoxIo = if is_service {
                dialer(host, port).await?
            } else {
                let stream = TcpStream::connect((host, port)).await?;
                stream.set_nodelay(true)?;
                Box::new(stream)
            };
            Ok(TokioIo::new(Stream(io)))
        })
    }
}

/// Implements the trait that hyper's pool requires.
struct Stream(BoxIo);

impl Connection for Stream {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Stream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}
