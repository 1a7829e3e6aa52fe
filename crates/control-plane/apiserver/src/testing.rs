//! Test fixtures: a mock server and a client for outbound calls, and a store with faults.

mod shared_store;

use std::convert::Infallible;
use std::net::Ipv4Addr;
use std::sync::Arc;

use bytes::Bytes;
use coracle_pki::{CertRequest, Pki, Usage};
use coracle_store::{Embedded, EmbeddedConfig};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use crate::outbound::Outbound;
use crate::registry::{self, Registry};

pub(crate) use shared_store::SharedStore;

/// The outbound client of an API server with an empty store.
pub(crate) async fn outbound() -> Outbound {
    let store = Embedded::open(EmbeddedConfig::default()).await.unwrap();
    Registry::new(store, registry::Config::default()).outbound().clone()
}

/// Serves JSON over TLS until the test ends. `handler` receives the server's URL, the path and the body.
/// Returns the URL and the CA certificate as PEM.
pub(crate) async fn serve(handler: fn(&str, &str, &Value) -> Value) -> (String, String) {
    let pki = Pki::load_or_create(None).unwrap();
    let request = CertRequest {
        usage: Usage::Server,
        sans: vec!["127.0.0.1".to_owned()],
        ..CertRequest::client("webhook", None)
    };
    let tls = coracle_pki::tls::server(&pki.issue(&request).unwrap(), None).unwrap();
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let url = format!("https://127.0.0.1:{}", listener.local_addr().unwrap().port());
    let own = url.clone();
    tokio::spawn(async move {
        let acceptor = TlsAcceptor::from(Arc::new(tls));
        loop {
            let stream = acceptor.accept(listener.accept().await.unwrap().0).await;
            let Ok(stream) = stream else { continue };
            let url = own.clone();
            let service = service_fn(move |request: Request<Incoming>| {
                let url = url.clone();
                async move {
                    let path = request.uri().path().to_owned();
                    let body = request.into_body().collect().await.unwrap().to_bytes();
                    let response = handler(&url, &path, &serde_json::from_slice(&body).unwrap_or_default());
                    Ok::<_, Infallible>(Response::new(Full::new(Bytes::from(response.to_string()))))
                }
            });
            let connection =
                hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), service);
            tokio::spawn(connection);
        }
    });
    (url, pki.ca_pem().to_owned())
}
