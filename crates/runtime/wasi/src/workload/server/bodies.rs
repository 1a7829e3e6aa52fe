//! Request and response bodies that notice when they are dropped early, and bodies that responses share.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use coracle_http_server::RequestBody;
use http::{Request, Response, StatusCode, Version, header};
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt as _;
use tokio::sync::watch;
use tokio::time::{Instant, Sleep, sleep_until, timeout};
use wasmtime_wasi_http::{Error, WasiBody};

/// How long the rest of an upload is discarded before the connection is closed.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(30);

/// The size of the pieces of a shared body. Only those that a connection has queued count against its client.
const SHARED_CHUNK_BYTES: usize = 32 << 10;

type Polled = Poll<Option<Result<Frame<Bytes>, Error>>>;

/// How much of a response has been sent. If the sender is dropped before it is complete, the client has disconnected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Progress {
    Waiting,
    Streaming,
    Complete,
}

/// Wraps a request's body. If the guest does not read all of it, the rest is discarded: closing the connection
/// instead would reset it before the client reads the response (RFC 9112, 9.6).
pub(super) fn discard_unread(request: Request<RequestBody>) -> Request<WasiBody> {
    let is_http1 = request.version() != Version::HTTP_2;
    let is_sending = !request.headers().contains_key(header::EXPECT);
    request.map(|body| Upload { body: Some(body), is_http1, is_sending }.boxed_unsync())
}

struct Upload {
    /// `None` once it has ended.
    body: Option<RequestBody>,
    is_http1: bool,
    /// False while the client waits for `100 Continue`.
    is_sending: bool,
}

impl Body for Upload {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Polled {
        self.is_sending = true;
        let Some(body) = &mut self.body else { return Poll::Ready(None) };
        let frame = ready!(Pin::new(body).poll_frame(cx));
        self.body.take_if(|_| frame.is_none());
        Poll::Ready(frame.map(|frame| frame.map_err(Error::Hyper)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map_or(SizeHint::with_exact(0), Body::size_hint)
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        if let Some(mut body) =
            self.body.take().filter(|body| self.is_http1 && self.is_sending && !body.is_end_stream())
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            runtime.spawn(async move {
                timeout(DISCARD_TIMEOUT, async { while let Some(Ok(_)) = body.frame().await {} }).await
            });
        }
    }
}

/// Wraps a response's body to report its progress, and to abort it at `deadline`.
pub(super) fn track(
    response: Response<WasiBody>,
    is_head: bool,
    progress: watch::Sender<Progress>,
    deadline: Option<Instant>,
) -> Response<WasiBody> {
    // For HEAD requests, hyper drops the body on HTTP/1 but not on HTTP/2.
    if is_head || matches!(response.status(), StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED) {
        progress.send_replace(Progress::Complete);
        return response.map(|_| http_body_util::StreamBody::new(futures::stream::empty()).boxed_unsync());
    }
    progress.send_replace(Progress::Streaming);
    let remaining =
        response.headers().get(header::CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse().ok());
    let deadline = deadline.map(|deadline| Box::pin(sleep_until(deadline)));
    response.map(|body| Download { body, remaining, progress, deadline }.boxed_unsync())
}

struct Download {
    body: WasiBody,
    /// The bytes that are still to be sent, if known. hyper drops the body once there are none.
    remaining: Option<u64>,
    progress: watch::Sender<Progress>,
    deadline: Option<Pin<Box<Sleep>>>,
}

impl Body for Download {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Polled {
        if self.deadline.as_mut().is_some_and(|deadline| deadline.as_mut().poll(cx).is_ready()) {
            return Poll::Ready(Some(Err(Error::HttpResponseTimeout)));
        }
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        self.remaining = match frame.as_ref().and_then(|frame| frame.as_ref().ok()?.data_ref()) {
            Some(data) => self.remaining.map(|bytes| bytes.saturating_sub(data.len() as u64)),
            // The guest has ended the body, in one way or another.
            None => Some(0),
        };
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for Download {
    fn drop(&mut self) {
        if self.remaining == Some(0) || self.body.is_end_stream() {
            self.progress.send_replace(Progress::Complete);
        }
    }
}

/// A response body with content that other responses use too, and so is not copied.
pub(super) fn shared(content: Bytes) -> WasiBody {
    Shared(content).boxed_unsync()
}

struct Shared(Bytes);

impl Body for Shared {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Polled {
        let length = self.0.len().min(SHARED_CHUNK_BYTES);
        Poll::Ready((length > 0).then(|| Ok(Frame::data(self.0.split_to(length)))))
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.0.len() as u64)
    }
}
