//! Serves one connection. Nothing here is generic, and the future is boxed, so callers do not compile it again.

use std::io;
use std::pin::pin;

use bytes::Bytes;
use coracle_util::io::BoxIo;
use futures::future::BoxFuture;
use hyper::server::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use tokio::io::AsyncReadExt as _;
use tokio_util::sync::CancellationToken;

use crate::limits::{Limits, Protocol};
use crate::memory::Account;
use crate::meter::Meter;
use crate::service::{Handler, Service};
use crate::transport::Transport;

/// The start of the HTTP/2 connection preface. HTTP/1 has no such method.
const PREFACE: &[u8] = b"PRI ";
/// The size of the read that detects the protocol.
const FIRST_READ_BYTES: usize = 1024;

/// Serves a connection until it is closed or upgraded. After `stop`, it finishes the requests in flight and accepts
/// no others. Dropping the future closes the connection. Errors are logged at the debug level.
///
/// The connection counts against `account`, and is closed if its pool evicts it. Pass `None` only if the client is
/// trusted, or if `limits` keep its connection small.
pub fn serve(
    io: BoxIo,
    handler: Handler,
    limits: Limits,
    account: Option<Account>,
    stop: &CancellationToken,
) -> BoxFuture<'static, ()> {
    // Polling a token takes its lock, which connections should not share.
    let stop = stop.child_token();
    Box::pin(async move {
        let mut transport = Transport { io, unread: Bytes::new(), meter: None, http1_account: None };
        let is_http2 = match limits.protocol {
            Protocol::Http1 => false,
            Protocol::Http2 => true,
            Protocol::Detect => {
                let first = tokio::time::timeout(limits.head_timeout, first_bytes(&mut transport.io));
                let first = tokio::select! {
                    biased;
                    first = first => first,
                    () = stop.cancelled() => return,
                };
                let Ok(Ok(first)) = first else { return };
                transport.unread = first;
                transport.unread.starts_with(PREFACE)
            }
        };
        let account = account.filter(|account| is_http2 || account.limits().counts_http1);
        let service = Service { handler, account: account.clone() };
        // Boxed, so that a connection holds only the state of its own protocol.
        let serving: BoxFuture<'_, _> = if is_http2 {
            transport.meter = account.clone().map(|account| Meter::new(account, &limits));
            Box::pin(serve_http2(transport, service, &limits, &stop))
        } else {
            transport.http1_account.clone_from(&account);
            Box::pin(serve_http1(transport, service, &limits, &stop))
        };
        let served = tokio::select! {
            biased;
            () = evicted(account) => return,
            served = serving => served,
        };
        if let Err(error) = served {
            tracing::debug!(%error, "HTTP connection failed");
        }
    })
}

async fn evicted(account: Option<Account>) {
    match account {
        Some(account) => account.evicted().await,
        None => std::future::pending().await,
    }
}

/// Reads until the protocol is known.
async fn first_bytes(io: &mut BoxIo) -> io::Result<Bytes> {
    let mut first: Vec<u8> = Vec::with_capacity(FIRST_READ_BYTES);
    while first.len() < PREFACE.len() && PREFACE.starts_with(&first) {
        if io.read_buf(&mut first).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(first.into())
}

async fn serve_http1(
    transport: Transport,
    service: Service,
    limits: &Limits,
    stop: &CancellationToken,
) -> hyper::Result<()> {
    let mut builder = http1::Builder::new();
    builder
        .timer(TokioTimer::new())
        .auto_date_header(limits.sends_date)
        .keep_alive(limits.keep_alive)
        .header_read_timeout(limits.head_timeout)
        .max_buf_size(limits.buffer_bytes);
    let mut connection = pin!(builder.serve_connection(TokioIo::new(transport), service).with_upgrades());
    tokio::select! {
        biased;
        served = connection.as_mut() => return served,
        () = stop.cancelled() => {}
    }
    connection.as_mut().graceful_shutdown();
    connection.await
}

async fn serve_http2(
    transport: Transport,
    service: Service,
    limits: &Limits,
    stop: &CancellationToken,
) -> hyper::Result<()> {
    let mut builder = http2::Builder::new(TokioExecutor::new());
    builder
        .timer(TokioTimer::new())
        .auto_date_header(limits.sends_date)
        .max_header_list_size(limits.header_list_bytes)
        .max_concurrent_streams(limits.streams)
        .max_pending_accept_reset_streams(limits.early_resets)
        .initial_stream_window_size(limits.stream_window_bytes)
        .initial_connection_window_size(limits.connection_window_bytes)
        .max_send_buf_size(limits.send_buffer_bytes)
        .keep_alive_interval(limits.ping_interval)
        .keep_alive_timeout(limits.ping_timeout);
    let mut connection = pin!(builder.serve_connection(TokioIo::new(transport), service));
    tokio::select! {
        biased;
        served = connection.as_mut() => return served,
        () = stop.cancelled() => {}
    }
    connection.as_mut().graceful_shutdown();
    connection.await
}
