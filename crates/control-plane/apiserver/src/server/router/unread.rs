//! Reads the rest of a rejected upload before the response is sent.
//!
//! A server may reset an HTTP/2 stream after its response (RFC 9113, section 8.1), but curl before 8.0 then reports a
//! stream error instead of the response. An HTTP/1.1 client that is still sending can miss the response, too.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use http::header::EXPECT;
use http::request::Parts;
use http_body::{Body as _, Frame, SizeHint};
use http_body_util::{BodyExt as _, Limited};
use tokio::sync::oneshot;

use crate::request::Peer;

/// How much of a body is discarded. The response is sent after that in any case.
const DISCARDED_BYTES_MAX: usize = 1 << 30;
/// How long an upload to a mount, such as a module or an image layer, is discarded.
pub(super) const UPLOAD_TIMEOUT: Duration = Duration::from_secs(30);
/// The same for other requests. Their bodies are small, and their errors include timeouts.
pub(super) const OBJECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Receives a request body if its handler drops it early.
pub(super) struct Unread(oneshot::Receiver<Body>);

struct TrackedBody {
    body: Body,
    /// Whether the client sends nothing until the body is first read.
    awaits_continue: bool,
    /// `None` once the body has ended.
    unread: Option<oneshot::Sender<Body>>,
}

impl Unread {
    /// Returns the body to pass to the handler. There is nothing to track if it is empty or from this process.
    pub(super) fn track(parts: &Parts, body: Body) -> (Body, Option<Self>) {
        if body.is_end_stream() || parts.extensions.get::<Peer>().is_none() {
            return (body, None);
        }
        let (sender, receiver) = oneshot::channel();
        let awaits_continue = parts.headers.contains_key(EXPECT);
        (Body::new(TrackedBody { body, awaits_continue, unread: Some(sender) }), Some(Self(receiver)))
    }

    /// Discards what the handler has not read.
    pub(super) async fn discard(mut self, timeout: Duration) {
        let Ok(body) = self.0.try_recv() else { return };
        let mut body = Limited::new(body, DISCARDED_BYTES_MAX);
        let read_all = async { while let Some(Ok(_)) = body.frame().await {} };
        let _ = tokio::time::timeout(timeout, read_all).await;
    }
}

impl http_body::Body for TrackedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        self.awaits_continue = false;
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        if !matches!(frame, Some(Ok(_))) {
            self.unread = None;
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for TrackedBody {
    fn drop(&mut self) {
        if let Some(unread) = self.unread.take()
            && !self.awaits_continue
        {
            // This fails if the request has succeeded.
            let _ = unread.send(std::mem::take(&mut self.body));
        }
    }
}
