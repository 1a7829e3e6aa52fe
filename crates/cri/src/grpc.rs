//! gRPC calls whose messages pass through tonic already encoded.
//!
//! Tonic's generated code compiles its framing again for each type of message, which for the 41 methods of CRI
//! was most of this crate's build. Here it is compiled once, at the cost of one copy of each message. Only
//! unary and server-streaming methods are supported; nothing here names a method.

use std::convert::Infallible;
use std::future::ready;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::{Buf as _, BufMut as _, Bytes};
use prost::Message;
use tokio_stream::StreamExt as _;
use tonic::body::Body;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::codegen::{BoxFuture, BoxStream, http};
use tonic::server::NamedService;
use tonic::{Request, Response, Status, transport};

use crate::MESSAGE_BYTES_MAX;

/// The result of a call.
pub(crate) type Reply<T> = Result<Response<T>, Status>;

/// Calls methods by their path, `/package.Service/Method`. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Client(tonic::client::Grpc<transport::Channel>);

impl Client {
    pub(crate) fn new(channel: transport::Channel) -> Self {
        Self(tonic::client::Grpc::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX))
    }

    pub(crate) async fn unary(&self, path: &'static str, request: Request<Bytes>) -> Reply<Bytes> {
        self.ready().await?.unary(request, PathAndQuery::from_static(path), BytesCodec).await
    }

    pub(crate) async fn server_streaming(
        &self,
        path: &'static str,
        request: Request<Bytes>,
    ) -> Reply<tonic::Streaming<Bytes>> {
        self.ready().await?.server_streaming(request, PathAndQuery::from_static(path), BytesCodec).await
    }

    async fn ready(&self) -> Result<tonic::client::Grpc<transport::Channel>, Status> {
        let mut grpc = self.0.clone();
        grpc.ready().await.map_err(|error| Status::unknown(format!("Service was not ready: {error}")))?;
        Ok(grpc)
    }
}

/// Serves one method of `S`. On the wire, a unary response is a stream of one message.
pub(crate) type Handler<S> = fn(Arc<S>, Request<Bytes>) -> BoxFuture<Response<BoxStream<Bytes>>, Status>;

/// The methods of a gRPC service.
pub(crate) trait Methods: Send + Sync + 'static {
    /// The full name, `package.Service`.
    const NAME: &'static str;

    /// The handler of the method at `path`, if there is one.
    fn handler(path: &str) -> Option<Handler<Self>>;
}

/// Serves the methods of `S`, and returns UNIMPLEMENTED for any other.
pub(crate) struct Server<S: ?Sized>(pub(crate) Arc<S>);

impl<S: ?Sized> Clone for Server<S> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<S: Methods + ?Sized> NamedService for Server<S> {
    const NAME: &'static str = S::NAME;
}

impl<S: Methods + ?Sized> tower::Service<http::Request<Body>> for Server<S> {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<Self::Response, Infallible>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let Some(handler) = S::handler(request.uri().path()) else {
            return Box::pin(ready(Ok(Status::unimplemented("").into_http())));
        };
        let service = Arc::clone(&self.0);
        let method = tower::service_fn(move |request| handler(Arc::clone(&service), request));
        let mut grpc = tonic::server::Grpc::new(BytesCodec)
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX);
        Box::pin(async move { Ok(grpc.server_streaming(method, request).await) })
    }
}

pub(crate) fn encode_request(request: Request<impl Message>) -> Request<Bytes> {
    request.map(encode)
}

pub(crate) fn decode_request<M: Message + Default>(request: Request<Bytes>) -> Result<Request<M>, Status> {
    let message = decode(request.get_ref().clone())?;
    Ok(request.map(|_| message))
}

pub(crate) fn encode_response(response: Response<impl Message>) -> Response<BoxStream<Bytes>> {
    response.map(|message| Box::pin(tokio_stream::once(Ok(encode(message)))) as _)
}

pub(crate) fn decode_response<M: Message + Default>(response: Response<Bytes>) -> Reply<M> {
    let message = decode(response.get_ref().clone())?;
    Ok(response.map(|_| message))
}

pub(crate) fn encode_stream<M: Message + 'static>(messages: BoxStream<M>) -> BoxStream<Bytes> {
    Box::pin(messages.map(|message| message.map(encode)))
}

pub(crate) fn decode_stream<M: Message + Default>(messages: tonic::Streaming<Bytes>) -> BoxStream<M> {
    Box::pin(messages.map(|message| decode(message?)))
}

fn encode(message: impl Message) -> Bytes {
    message.encode_to_vec().into()
}

/// A message that does not parse is INTERNAL, by gRPC's `doc/statuscodes.md`.
fn decode<M: Message + Default>(bytes: Bytes) -> Result<M, Status> {
    M::decode(bytes).map_err(|error| Status::internal(error.to_string()))
}

/// Passes messages on as they are.
struct BytesCodec;

impl Codec for BytesCodec {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for BytesCodec {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, message: Bytes, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put_slice(&message);
        Ok(())
    }
}

impl Decoder for BytesCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}
