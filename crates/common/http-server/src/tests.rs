//! Tests that serve connections over in-memory streams.

use std::time::Duration;

use bytes::Bytes;
use coracle_util::fair::Client;
use futures::future::join_all;
use h2::client::SendRequest;
use http::{HeaderMap, HeaderValue, Request, Response};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};
use tokio_util::sync::CancellationToken;

use super::*;

const TIMEOUT: Duration = Duration::from_secs(60);
const CLIENT_BYTES: usize = 4 << 20;
const LARGE_BYTES: usize = 1 << 20;

async fn respond(request: Request<RequestBody>) -> Response<Body> {
    let (head, body) = request.into_parts();
    Response::new(match head.uri.path() {
        "/never" => std::future::pending().await,
        "/large" => Body::from(vec![0_u8; LARGE_BYTES]),
        "/echo" => Body::new(body),
        _ => Body::from(format!("{:?}", head.version)),
    })
}

fn pool() -> MemoryPool {
    MemoryPool::new(MemoryLimits { client_bytes: CLIENT_BYTES, ..MemoryLimits::GATEWAY })
}

/// Opens an HTTP/2 connection that counts against the address 10.0.0.`host`.
async fn counted(pool: &MemoryPool, host: u8, window: u32) -> SendRequest<Bytes> {
    let (near, far) = tokio::io::duplex(1 << 20);
    let account = pool.account(Client::unidentified([10, 0, 0, host].into()));
    tokio::spawn(serve(
        Box::new(far),
        handler(respond),
        Limits::GATEWAY,
        Some(account),
        &CancellationToken::new(),
    ));
    http2(near, window).await
}

fn connect(limits: Limits, stop: &CancellationToken) -> DuplexStream {
    let (near, far) = tokio::io::duplex(1 << 20);
    tokio::spawn(serve(Box::new(far), handler(respond), limits, None, stop));
    near
}

/// Starts an HTTP/2 client that accepts `window` bytes of each response before it reads any.
async fn http2(stream: DuplexStream, window: u32) -> SendRequest<Bytes> {
    let mut builder = h2::client::Builder::new();
    let (sender, connection) = builder.initial_window_size(window).handshake(stream).await.unwrap();
    tokio::spawn(connection);
    sender
}

async fn get(sender: &SendRequest<Bytes>, path: &str) -> Result<Response<h2::RecvStream>, h2::Error> {
    let request = Request::get(format!("http://a{path}")).body(()).unwrap();
    let (response, _) = sender.clone().ready().await?.send_request(request, true)?;
    response.await
}

#[tokio::test]
async fn serves_only_the_configured_protocols() {
    let stop = CancellationToken::new();
    for (protocol, expected) in
        [(Protocol::Detect, (true, true)), (Protocol::Http1, (true, false)), (Protocol::Http2, (false, true))]
    {
        let limits = Limits { protocol, ..Limits::COMPONENT };
        let mut stream = connect(limits, &stop);
        let mut response = Vec::new();
        stream.write_all(b"PUT / HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n").await.unwrap();
        stream.read_to_end(&mut response).await.unwrap();
        let sender = http2(connect(limits, &stop), 1024).await;
        let served = (response.ends_with(b"\r\n\r\nHTTP/1.1"), get(&sender, "/").await.is_ok());
        assert_eq!(served, expected, "{protocol:?}");
    }
}

#[tokio::test]
async fn stopping_closes_unused_connections() {
    let stop = CancellationToken::new();
    let mut stream = connect(Limits::COMPONENT, &stop);
    stop.cancel();
    assert_eq!(stream.read(&mut [0]).await.unwrap(), 0);
}

#[tokio::test]
async fn grpc_calls_end_at_their_deadline() {
    let (near, far) = tokio::io::duplex(1 << 16);
    let stop = CancellationToken::new();
    tokio::spawn(serve(Box::new(far), with_grpc_timeout(handler(respond)), Limits::CRI, None, &stop));
    let mut sender = http2(near, 1024).await.ready().await.unwrap();
    let request = Request::post("http://a/never").header("grpc-timeout", "1m").body(()).unwrap();
    let (response, _) = sender.send_request(request, true).unwrap();
    let response = tokio::time::timeout(TIMEOUT, response).await.unwrap().unwrap();
    assert_eq!(response.headers()["grpc-status"], "4");
    assert!(get(&sender, "/").await.unwrap().headers().get("grpc-status").is_none());
}

// Threat model: HTTP/2 floods
#[tokio::test]
async fn refuses_streams_of_a_client_with_large_pending_requests() {
    let pool = pool();
    let sender = counted(&pool, 1, 1024).await;
    let mut pending = Vec::new();
    // HPACK can encode each repeated field in one byte. Decoded, the requests exceed the client's limit.
    let mut request = Request::get("http://a/never").body(()).unwrap();
    for _ in 0..1700 {
        request.headers_mut().append("a", HeaderValue::from_static(""));
    }
    for _ in 0..30 {
        let mut ready = sender.clone().ready().await.unwrap();
        pending.push(ready.send_request(request.clone(), true).unwrap());
    }
    assert_eq!(get(&sender, "/").await.unwrap_err().reason(), Some(h2::Reason::REFUSED_STREAM));
    assert!(pool.used() < CLIENT_BYTES * 3 / 4);
    // A new connection at the same address can still send small requests.
    assert!(get(&counted(&pool, 1, 1024).await, "/").await.is_ok());
}

// Threat model: Component buffers
#[tokio::test]
async fn closes_the_http1_connections_that_hold_the_most() {
    let limits = MemoryLimits { client_bytes: CLIENT_BYTES, ..MemoryLimits::COMPONENTS };
    let unfinished = format!("GET / HTTP/1.1\r\nx: {}", "x".repeat(120_000));
    for request in [unfinished.as_str(), "GET /large HTTP/1.1\r\n\r\n"] {
        let pool = MemoryPool::new(limits);
        let open = |connections: &mut tokio::task::JoinSet<()>| {
            let (near, far) = tokio::io::duplex(1 << 10);
            let account = pool.account(Client::unidentified([10, 0, 0, 1].into()));
            let stop = CancellationToken::new();
            connections.spawn(serve(
                Box::new(far),
                handler(respond),
                Limits::COMPONENT,
                Some(account),
                &stop,
            ));
            near
        };
        let mut connections = tokio::task::JoinSet::new();
        let mut held = Vec::new();
        for _ in 0..40 {
            let mut stream = open(&mut connections);
            // This fails if the connection is the one that is closed.
            let _ = stream.write_all(request.as_bytes()).await;
            held.push(stream);
        }
        for _ in 0..20 {
            tokio::time::timeout(TIMEOUT, connections.join_next()).await.unwrap();
        }
        assert!(pool.used() <= CLIENT_BYTES);

        let mut stream = open(&mut connections);
        let mut response = Vec::new();
        stream.write_all(b"GET / HTTP/1.1\r\nconnection: close\r\n\r\n").await.unwrap();
        stream.read_to_end(&mut response).await.unwrap();
        assert!(response.ends_with(b"HTTP/1.1"), "a small request at the same address is served");
    }
}

// Threat model: HTTP/2 floods
#[tokio::test]
async fn closes_a_connection_with_too_much_unread_response_data() {
    let pool = pool();
    let deaf = counted(&pool, 1, 0).await;
    let other = counted(&pool, 2, 1 << 16).await;
    // All requests are admitted before the first response has any data.
    let responses = join_all((0..10).map(|_| get(&deaf, "/large"))).await;
    for response in responses.into_iter().flatten() {
        let mut body = response.into_body();
        assert!(tokio::time::timeout(TIMEOUT, body.data()).await.unwrap().unwrap().is_err());
    }
    // A client that reads can download more than its limit.
    for _ in 0..5 {
        let mut body = get(&other, "/large").await.unwrap().into_body();
        let mut bytes = 0;
        while let Some(chunk) = body.data().await {
            let length = chunk.unwrap().len();
            body.flow_control().release_capacity(length).unwrap();
            bytes += length;
        }
        assert_eq!(bytes, LARGE_BYTES);
    }
    assert_eq!(pool.used(), 0);
}

// Threat model: HTTP/2 floods
#[tokio::test]
async fn counts_unread_request_data() {
    let pool = pool();
    let mut sender = counted(&pool, 1, 1024).await.ready().await.unwrap();
    let request = Request::post("http://a/never").body(()).unwrap();
    let (_response, mut upload) = sender.send_request(request, false).unwrap();
    upload.send_data(vec![0; 400 << 10].into(), false).unwrap();
    let noticed = async {
        while pool.used() < 300 << 10 {
            get(&sender, "/").await.unwrap();
        }
    };
    tokio::time::timeout(TIMEOUT, noticed).await.unwrap();
}

// Threat model: HTTP/2 floods
#[tokio::test]
async fn closes_a_connection_with_too_many_unread_trailers() {
    let pool = pool();
    let sender = counted(&pool, 1, 0).await;
    let mut open = Vec::new();
    // The handler drops each request body, and the closed window keeps the stream open.
    for _ in 0..30 {
        let request = Request::post("http://a/").body(()).unwrap();
        let (response, upload) = sender.clone().ready().await.unwrap().send_request(request, false).unwrap();
        open.push((upload, response.await.unwrap().into_body()));
    }
    let mut trailers = HeaderMap::new();
    for _ in 0..1700 {
        trailers.append("a", HeaderValue::from_static(""));
    }
    for (upload, _) in &mut open {
        upload.send_trailers(trailers.clone()).unwrap();
    }
    assert!(tokio::time::timeout(TIMEOUT, open[0].1.data()).await.unwrap().unwrap().is_err());
}

#[tokio::test]
async fn streams_that_wait_for_data_are_not_counted() {
    let pool = pool();
    let sender = counted(&pool, 1, 1024).await;
    let mut open = Vec::new();
    for _ in 0..100 {
        let request = Request::post("http://a/echo").body(()).unwrap();
        let (response, mut upload) =
            sender.clone().ready().await.unwrap().send_request(request, false).unwrap();
        upload.send_data(vec![0; 1000].into(), false).unwrap();
        let mut download = response.await.unwrap().into_body();
        let echoed = download.data().await.unwrap().unwrap().len();
        download.flow_control().release_capacity(echoed).unwrap();
        open.push((upload, download));
    }
    assert_eq!(pool.used(), 0);
}
