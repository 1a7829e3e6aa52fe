//! Logs and watches over WebSocket, for browsers that cannot read a streaming response. A log is sent as
//! binary messages, or as base64 with [`BASE64`]; a watch as one text message per event.

use std::time::Duration;

use axum::body::Body;
use axum::extract::FromRequestParts as _;
use axum::extract::ws::{Message, Utf8Bytes, WebSocket, WebSocketUpgrade};
use axum::response::IntoResponse as _;
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use bytes::{Bytes, BytesMut};
use futures::{SinkExt as _, StreamExt as _};
use http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, HeaderValue, SEC_WEBSOCKET_PROTOCOL, UPGRADE};
use http::request::Parts;
use http::{Response, StatusCode};
use tokio::time::{Instant, timeout};

use crate::endpoints::virtual_resources::VirtualResource;
use crate::request::{RequestInfo, SEND_TIMEOUT, Verb};

const BINARY: &str = "binary.k8s.io";
const BASE64: &str = "base64.binary.k8s.io";
/// The prefix of the subprotocol that carries a bearer token, as in kube-apiserver.
const BEARER: &str = "base64url.bearer.authorization.k8s.io.";
/// Clients have nothing to send, and a longer message closes the connection. Kept small, since the read
/// buffer is cleared on every poll, which follows every event.
const MESSAGE_BYTES_MAX: usize = 4096;
/// The most log data in one message, in bytes. Some clients disconnect at 64 KiB, which base64 must fit in too.
const LOG_PAYLOAD_BYTES_MAX: usize = 32 << 10;
/// The delay between sends of a watch with the `as` parameter. Its events are rendered per client, which is
/// cheaper in batches, and a person needs no faster updates.
const BATCH_DELAY: Duration = Duration::from_millis(200);
/// No delay follows a chunk this large, since more is probably queued.
const BACKLOG_BYTES: usize = 60 * 1024;

/// Rebuilds the headers that a browser cannot set on a WebSocket: `Authorization` from a subprotocol, which
/// is removed so that no node or pod sees it, and a watch's `Accept` from the `as` parameter.
pub(super) fn restore_headers(parts: &mut Parts, info: &RequestInfo) {
    let offered =
        parts.headers.get_all(SEC_WEBSOCKET_PROTOCOL).iter().filter_map(|value| value.to_str().ok());
    let (tokens, others): (Vec<&str>, Vec<&str>) = offered
        .flat_map(|value| value.split(','))
        .map(str::trim)
        .partition(|protocol| protocol.starts_with(BEARER));
    if let Some(encoded) = tokens.first() {
        // An undecodable token must fail authentication, not count as anonymous.
        let token = URL_SAFE_NO_PAD.decode(&encoded[BEARER.len()..]).ok().filter(|token| !token.is_empty());
        let value = token.and_then(|token| HeaderValue::from_bytes(&[b"Bearer ", &token[..]].concat()).ok());
        let others = HeaderValue::try_from(others.join(", ")).ok().filter(|others| !others.is_empty());
        parts.headers.entry(AUTHORIZATION).or_insert(value.unwrap_or(HeaderValue::from_static("Bearer ?")));
        parts.headers.remove(SEC_WEBSOCKET_PROTOCOL);
        parts.headers.extend(others.map(|others| (SEC_WEBSOCKET_PROTOCOL, others)));
    }
    if let Some(kind) = info.query.non_empty("as").filter(|_| info.verb == Verb::Watch)
        && let Ok(value) = HeaderValue::try_from(format!("application/json;as={kind};g=meta.k8s.io;v=v1"))
    {
        parts.headers.insert(ACCEPT, value);
    }
}

/// Sends a streaming response over a WebSocket, if the client requested one.
pub(super) async fn upgrade_if_requested(
    parts: &Parts,
    info: &RequestInfo,
    response: Response<Body>,
) -> Response<Body> {
    let upgrade = parts.headers.get(UPGRADE);
    let is_requested = upgrade.is_some_and(|to| to.as_bytes().eq_ignore_ascii_case(b"websocket"));
    let content_type =
        response.headers().get(CONTENT_TYPE).map(|content_type| content_type.as_bytes()).unwrap_or_default();
    let is_watch = info.verb == Verb::Watch && content_type.starts_with(b"application/json");
    let is_byte_stream = || VirtualResource::find(info).is_some_and(VirtualResource::is_byte_stream);
    if !is_requested || response.status() != StatusCode::OK || !(is_watch || is_byte_stream()) {
        return response;
    }
    match WebSocketUpgrade::from_request_parts(&mut parts.clone(), &()).await {
        Ok(upgrade) => {
            let body = response.into_body();
            let delay = info.query.non_empty("as").filter(|_| is_watch).map(|_| BATCH_DELAY);
            let upgrade = upgrade.read_buffer_size(MESSAGE_BYTES_MAX).max_message_size(MESSAGE_BYTES_MAX);
            upgrade
                .max_frame_size(MESSAGE_BYTES_MAX)
                .protocols([BINARY, BASE64])
                .on_upgrade(move |socket| send(socket, body, is_watch, delay))
        }
        Err(rejection) => rejection.into_response(),
    }
}

/// Forwards the body until it ends or the client disconnects, waiting `delay` between batches.
async fn send(mut socket: WebSocket, body: Body, is_watch: bool, delay: Option<Duration>) {
    let in_base64 = socket.protocol().is_some_and(|chosen| chosen == BASE64);
    let mut body = body.into_data_stream();
    let mut buffer = BytesMut::new();
    // An empty first message signals that the log is open, even if it stays silent.
    let mut messages = if is_watch { Vec::new() } else { vec![log_message(Bytes::new(), in_base64)] };
    let mut resumes = Instant::now();
    loop {
        let sent = async {
            for message in messages.drain(..) {
                socket.feed(message).await?;
            }
            socket.flush().await
        };
        if !matches!(timeout(SEND_TIMEOUT, sent).await, Ok(Ok(()))) {
            return;
        }
        let next = tokio::select! {
            next = async { wait_until(resumes).await; body.next().await } => next,
            incoming = socket.recv() => match incoming {
                Some(Ok(Message::Close(_)) | Err(_)) | None => return,
                Some(Ok(_)) => continue,
            },
        };
        let Some(Ok(bytes)) = next else { break };
        if let Some(delay) = delay.filter(|_| bytes.len() < BACKLOG_BYTES) {
            resumes = Instant::now() + delay;
        }
        if is_watch {
            buffer.extend_from_slice(&bytes);
            messages.extend(take_events(&mut buffer));
        } else {
            messages.extend(log_messages(&bytes, in_base64));
        }
    }
    // The client may already have disconnected.
    let _ = timeout(SEND_TIMEOUT, socket.send(Message::Close(None))).await;
}

/// Skips the timer for a past deadline, which it would round up to its next tick.
async fn wait_until(time: Instant) {
    if time > Instant::now() {
        tokio::time::sleep_until(time).await;
    }
}

fn log_messages(bytes: &Bytes, in_base64: bool) -> impl Iterator<Item = Message> {
    bytes.chunks(LOG_PAYLOAD_BYTES_MAX).map(move |part| log_message(bytes.slice_ref(part), in_base64))
}

fn log_message(bytes: Bytes, in_base64: bool) -> Message {
    if in_base64 { Message::Text(STANDARD.encode(bytes).into()) } else { Message::Binary(bytes) }
}

/// Takes the complete events, one per line, from the buffer.
fn take_events(buffer: &mut BytesMut) -> Vec<Message> {
    let mut events = Vec::new();
    while let Some(end) = memchr::memchr(b'\n', buffer) {
        let line = buffer.split_to(end + 1).freeze();
        events.extend(Utf8Bytes::try_from(line).ok().map(Message::Text));
    }
    events
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sends_one_message_per_event_regardless_of_chunking() {
        let mut buffer = BytesMut::from("{\"a\":1}\n{\"b\"");
        assert_eq!(take_events(&mut buffer), [Message::Text("{\"a\":1}\n".into())]);
        buffer.extend_from_slice(b":2}\n");
        assert_eq!(take_events(&mut buffer), [Message::Text("{\"b\":2}\n".into())]);
        assert!(take_events(&mut buffer).is_empty());
    }

    #[test]
    fn extracts_and_strips_bearer_token_subprotocol() {
        let request = http::Request::get("/").header(SEC_WEBSOCKET_PROTOCOL, format!("a, {BEARER}YWJj,b"));
        let (mut parts, ()) = request.body(()).unwrap().into_parts();
        let info = RequestInfo::parse(&parts.method, "/api/v1/pods", Some("watch=true&as=Table"));
        restore_headers(&mut parts, &info);
        assert_eq!(parts.headers[AUTHORIZATION], "Bearer abc");
        assert_eq!(parts.headers[SEC_WEBSOCKET_PROTOCOL], "a, b");
        assert_eq!(parts.headers[ACCEPT], "application/json;as=Table;g=meta.k8s.io;v=v1");
    }

    #[test]
    fn logs_are_bytes_or_base64() {
        let bytes = Bytes::from_static(b"hi\n");
        assert_eq!(log_message(bytes.clone(), false), Message::Binary(bytes.clone()));
        assert_eq!(log_message(bytes, true), Message::Text("aGkK".into()));
    }

    #[test]
    fn large_log_chunks_are_split() {
        let bytes = Bytes::from(vec![b'x'; 200_000]);
        let sizes = |in_base64| log_messages(&bytes, in_base64).map(|message| message.into_data().len());
        assert_eq!(sizes(false).sum::<usize>(), bytes.len());
        assert!(sizes(false).chain(sizes(true)).all(|size| size <= 64 << 10));
    }
}
