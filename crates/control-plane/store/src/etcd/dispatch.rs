//! Dispatches gRPC calls. `Range`, `Put` and `Txn` are small unary calls and most of the load, so they take a
//! fast path without streaming, compression and routing, which account for a quarter of a write's cost. All
//! other calls go through tonic.

use std::{array, convert::Infallible, sync::Arc};

use bytes::{BufMut, Bytes, BytesMut};
use futures::{
    future::BoxFuture,
    stream::{self, Iter},
};
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, header::CONTENT_TYPE, request::Parts};
use http_body_util::{BodyExt, Either, LengthLimitError, Limited, StreamBody};
use hyper::body::Frame;
use prost::Message;
use tonic::{Status, metadata::MetadataMap, service::Routes};
use tower::Service;

use super::{
    kv::KvService,
    meter::{Meter, MeteredBody},
};

/// The gRPC message prefix: a compression flag and the length.
const PREFIX_BYTES: usize = 5;
const GRPC: HeaderValue = HeaderValue::from_static("application/grpc");
const OK: HeaderValue = HeaderValue::from_static("0");
const GRPC_STATUS: HeaderName = HeaderName::from_static("grpc-status");
// A `&str` would be parsed at each lookup.
static GRPC_ENCODING: HeaderName = HeaderName::from_static("grpc-encoding");

/// The handler for a connection's gRPC calls. Clones share their state.
#[derive(Clone)]
pub(super) struct Dispatcher {
    pub(super) kv: KvService,
    /// All services, including KV.
    pub(super) routes: Routes,
    /// Maximum size of a request message.
    pub(super) request_bytes_max: usize,
    pub(super) meter: Arc<Meter>,
}

/// One message and the trailers. It has no size hint, which saves the `content-length` header.
type UnaryBody = StreamBody<Iter<array::IntoIter<Result<Frame<Bytes>, Infallible>, 2>>>;
type Body = Either<UnaryBody, tonic::body::Body>;
type RequestBody = MeteredBody<coracle_http_server::RequestBody>;

impl Dispatcher {
    /// Serves a call, within the timeout that the client has set.
    pub(super) fn call(
        &self,
        request: Request<coracle_http_server::RequestBody>,
    ) -> BoxFuture<'static, Response<coracle_http_server::Body>> {
        let timeout = coracle_http_server::grpc_timeout(request.headers());
        let meter = Arc::clone(&self.meter);
        let call = meter.start(request.uri().path());
        let response = self.dispatch(request.map(|body| meter.request_body(body)));
        Box::pin(async move {
            let Ok(response) = match timeout {
                None => response.await,
                Some(timeout) => tokio::time::timeout(timeout, response)
                    .await
                    .unwrap_or_else(|_| Ok(error_response(Status::deadline_exceeded("deadline exceeded")))),
            };
            meter.response(call, response).map(coracle_http_server::Body::new)
        })
    }

    fn dispatch(
        &self,
        request: Request<RequestBody>,
    ) -> BoxFuture<'static, Result<Response<Body>, Infallible>> {
        let kv = self.kv.clone();
        let bytes_max = self.request_bytes_max;
        if !request.headers().contains_key(&GRPC_ENCODING) {
            match request.uri().path() {
                "/etcdserverpb.KV/Range" => {
                    return unary(request, bytes_max, async move |metadata, message| {
                        kv.range(&metadata, message).await
                    });
                }
                "/etcdserverpb.KV/Put" => {
                    return unary(request, bytes_max, async move |metadata, message| {
                        kv.put(&metadata, message).await
                    });
                }
                "/etcdserverpb.KV/Txn" => {
                    return unary(request, bytes_max, async move |metadata, message| {
                        kv.txn(&metadata, message).await
                    });
                }
                _ => {}
            }
        }
        let answer = self.routes.clone().call(request);
        Box::pin(async move { answer.await.map(|response| response.map(Either::Right)) })
    }
}

/// Serves a unary call.
fn unary<Q, A, F>(
    request: Request<RequestBody>,
    bytes_max: usize,
    call: impl FnOnce(MetadataMap, Q) -> F + Send + 'static,
) -> BoxFuture<'static, Result<Response<Body>, Infallible>>
where
    Q: Message + Default,
    A: Message,
    F: Future<Output = Result<A, Status>> + Send,
{
    // Outside the future, which would otherwise have room for the request and for its parts.
    let (Parts { headers, .. }, body) = request.into_parts();
    Box::pin(async move {
        let request = match read_message(body, bytes_max).await {
            Ok(message) => message,
            Err(status) => return Ok(error_response(status)),
        };
        let response = call(MetadataMap::from_headers(headers), request).await;
        Ok(response.map_or_else(error_response, |response| ok_response(&response)))
    })
}

async fn read_message<Q: Message + Default>(body: RequestBody, bytes_max: usize) -> Result<Q, Status> {
    let body = Limited::new(body, PREFIX_BYTES + bytes_max).collect().await.map_err(|e| {
        if e.is::<LengthLimitError>() {
            Status::out_of_range(format!("the request is larger than {bytes_max} bytes"))
        } else {
            Status::cancelled(format!("failed to read request: {e}"))
        }
    })?;
    let mut body = body.to_bytes();
    let malformed = |what: &str| Status::internal(format!("malformed request: {what}"));
    if body.len() < PREFIX_BYTES {
        return Err(malformed("missing message"));
    }
    let prefix = body.split_to(PREFIX_BYTES);
    if prefix[0] != 0 {
        return Err(malformed("compressed message without a grpc-encoding header"));
    }
    if prefix[1..] != u32::try_from(body.len()).unwrap_or(u32::MAX).to_be_bytes() {
        return Err(malformed("message length does not match its prefix"));
    }
    Q::decode(body).map_err(|e| malformed(&e.to_string()))
}

fn ok_response(message: &impl Message) -> Response<Body> {
    let length = message.encoded_len();
    let Ok(prefix_length) = u32::try_from(length) else {
        return error_response(Status::out_of_range("the response is larger than 4 GiB"));
    };
    let mut data = BytesMut::with_capacity(PREFIX_BYTES + length);
    data.put_u8(0);
    data.put_u32(prefix_length);
    if let Err(e) = message.encode(&mut data) {
        return error_response(Status::internal(e.to_string()));
    }
    let mut trailers = HeaderMap::with_capacity(1);
    trailers.insert(GRPC_STATUS, OK);
    let frames = [Ok(Frame::data(data.freeze())), Ok(Frame::trailers(trailers))];
    let mut response = Response::new(Either::Left(StreamBody::new(stream::iter(frames))));
    response.headers_mut().insert(CONTENT_TYPE, GRPC);
    response
}

fn error_response(status: Status) -> Response<Body> {
    status.into_http().map(Either::Right)
}
