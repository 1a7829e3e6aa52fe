//! Request and response bodies that count their buffered data against an [`Account`].

use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};

use axum::body::Body;
use bytes::Bytes;
use coracle_util::io::guarded;
use hyper::body::{Body as HttpBody, Frame, Incoming, SizeHint};

use crate::memory::{Account, Hold, UnreadBody};

/// The heap overhead of a queued chunk, in bytes. It keeps tiny chunks from being free.
const CHUNK_OVERHEAD_BYTES: usize = 256;

/// The body of a request.
///
/// h2 does not expose how much of a body it has buffered. It has buffered nothing while the reader waits for data,
/// so the connection's input is counted at all other times.
#[derive(Debug)]
pub struct RequestBody {
    incoming: Incoming,
    account: Option<Account>,
    unread: Option<UnreadBody>,
}

impl RequestBody {
    pub(crate) fn new(incoming: Incoming, account: Option<&Account>) -> Self {
        let account = account.filter(|_| !incoming.is_end_stream()).cloned();
        Self { incoming, unread: account.as_ref().map(Account::unread_body), account }
    }
}

/// Wraps a body without counting it.
impl From<Incoming> for RequestBody {
    fn from(incoming: Incoming) -> Self {
        Self::new(incoming, None)
    }
}

impl HttpBody for RequestBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        let this = self.get_mut();
        let polled = Pin::new(&mut this.incoming).poll_frame(cx);
        if let (Poll::Ready(_), Some(account)) = (&polled, &this.account) {
            account.mark_parsed();
        }
        if !matches!(polled, Poll::Ready(Some(Ok(_)))) || this.incoming.is_end_stream() {
            this.unread = None;
        } else if this.unread.is_none() {
            this.unread = this.account.as_ref().map(Account::unread_body);
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.incoming.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.incoming.size_hint()
    }
}

/// The body of a response. hyper drops each chunk once it is written, so a chunk is counted until it is dropped.
/// This covers both a full socket and a closed HTTP/2 window.
pub(crate) struct ResponseBody {
    body: Body,
    /// What remains counted of the request. `None` if the response is not counted.
    request: Option<Hold>,
    /// The cost of a stream with unsent data. Its unsent chunks own it.
    backlog: Weak<Hold>,
}

impl ResponseBody {
    pub(crate) fn new(body: Body, request: Option<Hold>) -> Self {
        Self { body, request, backlog: Weak::new() }
    }

    fn count(&mut self, chunk: Bytes) -> Bytes {
        let Some(account) = self.request.as_ref().map(Hold::account) else { return chunk };
        let limits = account.limits();
        let backlog = self.backlog.upgrade().unwrap_or_else(|| Arc::new(account.hold(limits.backlog_bytes)));
        self.backlog = Arc::downgrade(&backlog);
        let data = limits.counts_response_data.then(|| account.hold(chunk.len() + CHUNK_OVERHEAD_BYTES));
        guarded(chunk, (backlog, data))
    }
}

impl HttpBody for ResponseBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let this = self.get_mut();
        let frame = ready!(Pin::new(&mut this.body).poll_frame(cx));
        Poll::Ready(frame.map(|frame| frame.map(|frame| frame.map_data(|chunk| this.count(chunk)))))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
