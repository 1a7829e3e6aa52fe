//! Request handlers, and the one hyper service that calls them.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use axum::body::Body;
use futures::future::BoxFuture;
use http::{HeaderMap, Request, Response};
use hyper::body::Incoming;

use crate::body::{RequestBody, ResponseBody};
use crate::memory::{Account, Hold};

/// The memory that a header field takes in addition to its name and value, in bytes.
pub(crate) const FIELD_OVERHEAD_BYTES: usize = 128;
/// The size of an ordinary request head. Once a request has its response, only the excess remains counted, so that
/// watches and other long-lived streams are free.
const ORDINARY_HEAD_BYTES: usize = 8 << 10;

/// Responds to the requests of one connection.
pub type Handler = Box<dyn Fn(Request<RequestBody>) -> BoxFuture<'static, Response<Body>> + Send>;

/// Creates a handler from a function.
pub fn handler<F, R>(respond: F) -> Handler
where
    F: Fn(Request<RequestBody>) -> R + Send + 'static,
    R: Future<Output = Response<Body>> + Send + 'static,
{
    Box::new(move |request: Request<RequestBody>| -> BoxFuture<'static, Response<Body>> {
        Box::pin(respond(request))
    })
}

/// Creates a handler from an axum router.
pub fn router_handler(router: axum::Router) -> Handler {
    handler(move |request: Request<RequestBody>| {
        let responding = tower::Service::call(&mut router.clone(), request.map(Body::new));
        async move {
            let Ok(response) = responding.await;
            response
        }
    })
}

/// The hyper service of one connection.
pub(crate) struct Service {
    pub(crate) handler: Handler,
    pub(crate) account: Option<Account>,
}

impl hyper::service::Service<Request<Incoming>> for Service {
    type Response = Response<ResponseBody>;
    type Error = h2::Error;
    type Future = Responding;

    fn call(&self, request: Request<Incoming>) -> Responding {
        let account = self.account.as_ref().filter(|account| !account.is_exempt());
        account.inspect(|account| account.mark_parsed());
        let hold =
            account.and_then(|account| account.admit(account.limits().request_bytes + head_bytes(&request)));
        if account.is_some() && hold.is_none() {
            return Responding::Refused;
        }
        Responding::Admitted((self.handler)(request.map(|body| RequestBody::new(body, account))), hold)
    }
}

/// Estimates the memory of a decoded request head. HPACK can make it a hundred times larger than on the wire.
fn head_bytes(request: &Request<Incoming>) -> usize {
    let uri = request.uri();
    let target = uri.authority().map_or(0, |authority| authority.as_str().len())
        + uri.path_and_query().map_or(0, |path| path.as_str().len());
    request.method().as_str().len() + target + field_bytes(request.headers())
}

fn field_bytes(headers: &HeaderMap) -> usize {
    headers.iter().map(|(name, value)| name.as_str().len() + value.len() + FIELD_OVERHEAD_BYTES).sum()
}

/// A request that is waiting for its response.
pub(crate) enum Responding {
    Admitted(BoxFuture<'static, Response<Body>>, Option<Hold>),
    /// The stream is reset with `REFUSED_STREAM`, which tells the client that it can safely retry. An HTTP/1
    /// connection is closed.
    Refused,
}

impl Future for Responding {
    type Output = Result<Response<ResponseBody>, h2::Error>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let Self::Admitted(responding, hold) = self.get_mut() else {
            return Poll::Ready(Err(h2::Reason::REFUSED_STREAM.into()));
        };
        let response = ready!(responding.as_mut().poll(cx));
        let mut hold = hold.take();
        if let Some(hold) = &mut hold {
            let released = hold.account().limits().request_bytes + ORDINARY_HEAD_BYTES;
            hold.shrink(released);
            if hold.account().limits().counts_http1 {
                hold.account().send_head(field_bytes(response.headers()));
            }
        }
        Poll::Ready(Ok(response.map(|body| ResponseBody::new(body, hold))))
    }
}
