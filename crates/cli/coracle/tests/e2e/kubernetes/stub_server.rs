//! A stub extension server or webhook that runs outside the cluster.

use std::net::Ipv4Addr;
use std::sync::Arc;

use anyhow::Result;
use http::request::Parts;
use http::{Request, Response};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

/// Serves JSON until the test ends and returns the port. `response` gets the request head and JSON body; other
/// bodies are passed as strings.
pub async fn serve(tls: rustls::ServerConfig, response: fn(&Parts, &Value) -> Value) -> Result<u16> {
    let acceptor = TlsAcceptor::from(Arc::new(tls));
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let port = listener.local_addr()?.port();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let acceptor = acceptor.clone();
            tokio::spawn(async move {
                let service = service_fn(async |request: Request<Incoming>| {
                    let (parts, body) = request.into_parts();
                    let body = body.collect().await?.to_bytes();
                    let text = |_| Value::from(String::from_utf8_lossy(&body));
                    let response = response(&parts, &serde_json::from_slice(&body).unwrap_or_else(text));
                    Ok::<_, hyper::Error>(Response::new(response.to_string()))
                });
                // Ignore failed handshakes and dropped connections.
                if let Ok(stream) = acceptor.accept(stream).await {
                    let _ = hyper::server::conn::http1::Builder::new()
                        .serve_connection(TokioIo::new(stream), service)
                        .await;
                }
            });
        }
    });
    Ok(port)
}
