//! Targets for what a listener reads from anonymous clients and from devices.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use coracle_http_server::{Body, Limits, MemoryLimits, MemoryPool, RequestBody, handler, serve};
use coracle_uplink::{Caller, Error, Hub, Port};
use coracle_util::fair::Client;
use coracle_util::io::BoxIo;
use http::{Request, Response};
use tokio::io::{AsyncReadExt as _, copy, split};
use tokio_util::sync::CancellationToken;

use crate::connection::{accept, simulate};

/// So small that an input can reach it.
const CLIENT_BYTES: usize = 1 << 20;

/// Reads a PROXY protocol header. What follows it must be passed on unchanged.
pub fn proxy_protocol(data: &[u8]) -> bool {
    simulate(async {
        let mut io = accept(data);
        let Ok((_, unread)) = coracle_http_server::proxy_protocol::read(&mut io).await else { return false };

        let mut rest = unread.to_vec();
        io.read_to_end(&mut rest).await.unwrap();
        let header = data.strip_suffix(&rest[..]).expect("the bytes after the header should be unchanged");
        assert!(!header[1..].starts_with(b"PROXY") || header.ends_with(b"\r\n"), "the header is not a line");
        true
    })
}

/// Serves a metered HTTP/2 or HTTP/1 connection. All of its charges must be released when it closes.
pub fn http2(data: &[u8]) -> bool {
    let pool = MemoryPool::new(MemoryLimits { client_bytes: CLIENT_BYTES, ..MemoryLimits::COMPONENTS });
    let is_served = Arc::new(AtomicBool::new(false));
    let served = Arc::clone(&is_served);
    let respond = handler(move |request: Request<RequestBody>| {
        served.fetch_or(request.version() == http::Version::HTTP_2, Ordering::Relaxed);
        respond(request)
    });

    simulate(async {
        let account = pool.account(Client::unidentified([192, 0, 2, 1].into()));
        serve(accept(data), respond, Limits::COMPONENT, Some(account), &CancellationToken::new()).await;
    });
    assert_eq!(pool.used(), 0, "a closed connection is still charged");
    is_served.load(Ordering::Relaxed)
}

async fn respond(request: Request<RequestBody>) -> Response<Body> {
    let (head, body) = request.into_parts();
    Response::new(match head.uri.path() {
        "/slow" => {
            tokio::time::sleep(std::time::Duration::from_secs(1)).await;
            Body::empty()
        }
        "/large" => Body::from(&[0_u8; 100_000][..]),
        _ => Body::new(body),
    })
}

/// Serves the uplink of the node `device`, which can reach the node `peer`. It must be unregistered when it closes.
pub fn uplink(data: &[u8]) -> bool {
    let is_served = Arc::new(AtomicBool::new(false));
    let served = Arc::clone(&is_served);
    let api = move |stream: BoxIo| {
        served.store(true, Ordering::Relaxed);
        tokio::spawn(async move {
            let (mut from, mut to) = split(stream);
            copy(&mut from, &mut to).await
        });
    };

    simulate(async {
        let hub = Hub::new(coracle_pki::tls::insecure_client(None).unwrap());
        let _peer = hub.attach_local_node("peer");
        hub.publish_node_entry("peer", Some("peer 10.128.0.0/18".to_owned()), None);
        hub.mark_directory_loaded();
        hub.serve(accept(data), Caller::Node("device".to_owned()), Box::new(api)).await;

        crate::connection::settle().await;
        for port in [Port::Kubelet, Port::Network] {
            assert!(matches!(hub.open("device", port).await, Err(Error::NotConnected { .. })));
        }
    });
    is_served.load(Ordering::Relaxed)
}
