//! An HTTPS server on the loopback interface that responds to reviews as a case specifies.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, PoisonError};

use anyhow::{Context as _, Result};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use rcgen::KeyPair;
use rustls::ServerConfig;
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;

/// The value of an edit that removes a field.
const ABSENT: &str = "ABSENT";

pub type HttpResponse = http::Response<Full<Bytes>>;
/// Responds to a review, given the path and query of its URL.
pub type Handler = fn(&http::Uri, Value) -> Result<HttpResponse>;

/// A server that stops when it is dropped.
pub struct Server {
    pub port: u16,
    _task: JoinSet<()>,
}

/// How a response differs from a correct one.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Reply {
    /// The new value for each JSON pointer into the review.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    edits: BTreeMap<String, Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    code: Option<u16>,
    #[serde(skip_serializing_if = "Option::is_none")]
    content_type: Option<String>,
    /// A body in place of the review.
    #[serde(skip_serializing_if = "Option::is_none")]
    text: Option<String>,
}

/// The state that running cases share with a [`Handler`], by a name that is unique among both clusters.
pub struct Scripts<Script>(Mutex<(u32, HashMap<String, Script>)>);

/// Starts a server that runs until the process exits, and returns its `clientConfig`.
pub async fn start_trusted(handler: Handler) -> Result<Value> {
    let identity = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()])?;
    let server = Server::start(vec![identity.cert.der().clone()], &identity.signing_key, handler).await?;
    let url = format!("https://127.0.0.1:{}", server.port);
    std::mem::forget(server);
    Ok(json!({"url": url, "caBundle": STANDARD.encode(identity.cert.pem())}))
}

impl Server {
    /// Starts a server that presents `chain`, whether or not it is valid.
    pub async fn start(chain: Vec<CertificateDer<'static>>, key: &KeyPair, handler: Handler) -> Result<Self> {
        #[expect(deprecated, reason = "the post-quantum provider needs aws-lc; see deny.toml")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let key =
            provider.key_provider.load_private_key(PrivatePkcs8KeyDer::from(key.serialize_der()).into())?;
        let config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(CertifiedKey::new(chain, key))));
        let acceptor = TlsAcceptor::from(Arc::new(config));

        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let port = listener.local_addr()?.port();
        let mut task = JoinSet::new();
        task.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                let handshake = acceptor.accept(stream);
                // Clients reject certificates and close connections, so errors are expected.
                connections.spawn(async move {
                    let stream = handshake.await?;
                    stream.get_ref().0.set_nodelay(true)?;
                    let service = service_fn(|request| respond(request, handler));
                    hyper::server::conn::http1::Builder::new()
                        .serve_connection(TokioIo::new(stream), service)
                        .await?;
                    anyhow::Ok(())
                });
                while connections.try_join_next().is_some() {}
            }
        });
        Ok(Self { port, _task: task })
    }
}

async fn respond(request: http::Request<Incoming>, handler: Handler) -> Result<HttpResponse> {
    let (head, body) = request.into_parts();
    handler(&head.uri, serde_json::from_slice(&body.collect().await?.to_bytes())?)
}

impl Reply {
    /// Returns the HTTP response to `review`, given the `response` field without its `uid`.
    pub fn to(&self, review: &Value, mut response: Value) -> Result<HttpResponse> {
        response["uid"] = review["request"]["uid"].clone();
        let mut body =
            json!({"apiVersion": review["apiVersion"], "kind": review["kind"], "response": response});
        for (pointer, value) in &self.edits {
            let (parent, name) = pointer.rsplit_once('/').context("invalid JSON pointer")?;
            match body.pointer_mut(parent) {
                Some(Value::Object(fields)) if value == ABSENT => drop(fields.remove(name)),
                Some(Value::Object(fields)) => drop(fields.insert(name.to_owned(), value.clone())),
                Some(Value::Array(items)) => *items = vec![value.clone()],
                _ => {}
            }
        }

        let mut builder = http::Response::builder().status(self.code.unwrap_or(200));
        let content_type = self.content_type.as_deref().unwrap_or(crate::cluster::JSON);
        if !content_type.is_empty() {
            builder = builder.header(http::header::CONTENT_TYPE, content_type);
        }
        Ok(builder.body(self.text.clone().unwrap_or_else(|| body.to_string()).into())?)
    }
}

impl<Script> Scripts<Script> {
    pub fn new() -> Self {
        Self(Mutex::default())
    }

    /// Returns a new name, which is equal to all others after normalization.
    pub fn unique_name(&self) -> String {
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        state.0 += 1;
        format!("case{:07}", state.0)
    }

    /// Calls `access` with the scripts by name.
    pub fn with<T>(&self, access: impl FnOnce(&mut HashMap<String, Script>) -> T) -> T {
        access(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner).1)
    }
}
