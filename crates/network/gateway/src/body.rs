//! Request bodies as forwarded to an endpoint: streamed, size-limited, and copied to mirrors.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt as _;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::time::timeout;

/// Frames buffered per mirror. A mirror that lags further is aborted, so it never slows the original.
const MIRROR_FRAMES_MAX: usize = 16;
/// How long the rest of an upload is discarded in total, and without progress. These are nginx's defaults.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(30);
const DISCARD_IDLE_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a body was aborted.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BodyError {
    #[error("body too large")]
    TooLarge,
    #[error("body transfer timed out")]
    TimedOut,
    #[error("the original request was aborted or its mirror fell behind")]
    MirrorLost,
    #[error("stream reset before the end of the body")]
    Reset,
    #[error(transparent)]
    Peer(#[from] hyper::Error),
}

/// A received body. hyper treats an HTTP/2 reset with NO_ERROR as the end of the body; this turns it into an
/// error, so that a truncated body is not forwarded as complete.
#[derive(Debug)]
pub(crate) struct IncomingBody {
    pub(crate) incoming: coracle_http_server::RequestBody,
    is_http2: bool,
}

impl IncomingBody {
    pub(crate) fn new(incoming: coracle_http_server::RequestBody, version: http::Version) -> Self {
        Self { incoming, is_http2: version == http::Version::HTTP_2 }
    }

    pub(crate) fn poll_frame(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        Poll::Ready(match ready!(Pin::new(&mut self.incoming).poll_frame(cx)) {
            None if self.is_http2 && !self.incoming.is_end_stream() => Some(Err(BodyError::Reset)),
            frame => frame.map(|frame| frame.map_err(BodyError::Peer)),
        })
    }
}

/// The state of a request body's upload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum UploadState {
    /// Complete, or waiting for the endpoint.
    Sent,
    AwaitingClient,
    TooLarge,
    /// The client disconnected or sent invalid framing.
    Broken,
}

/// Upload progress, shared between the body and the request's task.
#[derive(Debug, Default)]
pub(crate) struct Upload {
    bytes: AtomicU64,
    state: AtomicU8,
}

impl Upload {
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn state(&self) -> UploadState {
        let known = [UploadState::AwaitingClient, UploadState::TooLarge, UploadState::Broken];
        let state = self.state.load(Ordering::Relaxed);
        known.into_iter().find(|candidate| *candidate as u8 == state).unwrap_or(UploadState::Sent)
    }

    fn set(&self, state: UploadState) {
        self.state.store(state as u8, Ordering::Relaxed);
    }
}

/// The body of a request to an endpoint.
#[derive(Default)]
pub(crate) enum RequestBody {
    #[default]
    Empty,
    Client(Box<ClientBody>),
    /// `None` is the end; a channel that closes without it has lost frames.
    Mirror(mpsc::Receiver<Option<Bytes>>),
}

/// A body that a client sends.
pub(crate) struct ClientBody {
    /// `None` only during drop.
    received: Option<IncomingBody>,
    bytes_max: u64,
    upload: Arc<Upload>,
    mirrors: Vec<mpsc::Sender<Option<Bytes>>>,
    /// Called for each frame, and dropped when the upload ends, which may be after the response does.
    on_frame: Box<dyn Fn() + Send + Sync>,
}

impl RequestBody {
    pub(crate) fn from_client(
        received: IncomingBody,
        bytes_max: u64,
        upload: Arc<Upload>,
        on_frame: Box<dyn Fn() + Send + Sync>,
    ) -> Self {
        Self::Client(Box::new(ClientBody {
            received: Some(received),
            bytes_max,
            upload,
            mirrors: Vec::new(),
            on_frame,
        }))
    }

    /// Returns a body that receives a copy of the data as this one is read.
    pub(crate) fn mirror(&mut self) -> Self {
        let Self::Client(body) = self else { return Self::Empty };
        let (sender, receiver) = mpsc::channel(MIRROR_FRAMES_MAX);
        body.mirrors.push(sender);
        Self::Mirror(receiver)
    }
}

impl ClientBody {
    fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let Some(received) = &mut self.received else { return Poll::Ready(None) };
        self.upload.set(UploadState::AwaitingClient);
        let frame = ready!(received.poll_frame(cx)).transpose();
        let frame = frame.inspect_err(|_| self.upload.set(UploadState::Broken))?;
        self.upload.set(UploadState::Sent);
        (self.on_frame)();
        // Trailers end the body and are dropped, as in nginx. Some backends merge them into the headers, which would
        // let a client forge its identity.
        let frame = frame.filter(Frame::is_data);
        let data = frame.as_ref().and_then(Frame::data_ref);
        if let Some(data) = data {
            let length = data.len() as u64;
            if self.upload.bytes.fetch_add(length, Ordering::Relaxed) + length > self.bytes_max {
                self.upload.set(UploadState::TooLarge);
                return Poll::Ready(Some(Err(BodyError::TooLarge)));
            }
            self.mirrors.retain(|mirror| mirror.try_send(Some(data.clone())).is_ok());
        }
        if data.is_none() || received.incoming.is_end_stream() {
            // If its channel is too full for the end marker, the mirror fails, as intended.
            self.mirrors.drain(..).for_each(|mirror| drop(mirror.try_send(None)));
        }
        Poll::Ready(frame.map(Ok))
    }
}

/// Discards the rest of an HTTP/1 upload. Closing the connection instead would reset it before the client reads an early
/// response (RFC 9112, 9.6).
impl Drop for ClientBody {
    fn drop(&mut self) {
        let is_unread = |body: &IncomingBody| !body.is_http2 && !body.incoming.is_end_stream();
        let (Some(mut body), Ok(runtime)) = (self.received.take().filter(is_unread), Handle::try_current())
        else {
            return;
        };
        let on_frame = std::mem::replace(&mut self.on_frame, Box::new(|| ()));
        runtime.spawn(timeout(DISCARD_TIMEOUT, async move {
            while let Ok(Some(Ok(_))) = timeout(DISCARD_IDLE_TIMEOUT, body.incoming.frame()).await {
                on_frame();
            }
        }));
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        match self.get_mut() {
            Self::Empty => Poll::Ready(None),
            Self::Client(body) => body.poll_frame(cx),
            Self::Mirror(frames) => Poll::Ready(match ready!(frames.poll_recv(cx)) {
                Some(data) => data.map(|data| Ok(Frame::data(data))),
                None => Some(Err(BodyError::MirrorLost)),
            }),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Empty => true,
            Self::Client(body) => {
                body.received.as_ref().is_none_or(|received| received.incoming.is_end_stream())
            }
            Self::Mirror(_) => false,
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Empty => SizeHint::with_exact(0),
            Self::Client(body) => {
                body.received.as_ref().map(|received| received.incoming.size_hint()).unwrap_or_default()
            }
            Self::Mirror(_) => SizeHint::new(),
        }
    }
}
