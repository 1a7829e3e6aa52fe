//! Sends the S3 client's requests over the pod's network, and bounds the responses.
//!
//! The client buffers every response except an object's content, and trusts the announced length.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use std::{fmt, io};

use async_trait::async_trait;
use bytes::Bytes;
use coracle_util::budget::Resource;
use http::Method;
use http_body::{Body, Frame};
use http_body_util::BodyExt;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody,
    HttpService,
};
use parking_lot::Mutex;

use crate::{Container, HttpBody};

/// How long a request may take, apart from reading an object's content. After that, it fails.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);
/// Maximum size of a listing or other document, in bytes. A larger one fails the request.
const DOCUMENT_BYTES_MAX: usize = 2 << 20;
/// Maximum length of an S3 error code. A longer one is omitted from errors.
const ERROR_CODE_BYTES_MAX: usize = 64;

#[derive(Clone)]
pub(super) struct Transport(pub(super) Arc<dyn Container>);

impl Transport {
    async fn exchange(&self, request: HttpRequest) -> io::Result<HttpResponse> {
        // Listings have a query.
        let is_download = request.method() == Method::GET && request.uri().query().is_none();
        let request = to_request(request);
        let (head, body) = self.0.send(request).await?.into_parts();
        let body = match head.status.is_success() {
            true if is_download => HttpResponseBody::new(Content(Mutex::new(body))),
            true => HttpResponseBody::from(self.read_document(body).await?),
            false => HttpResponseBody::from(error_code(&self.read_document(body).await?)),
        };
        Ok(HttpResponse::from_parts(head, body))
    }

    async fn read_document(&self, mut body: HttpBody) -> io::Result<Vec<u8>> {
        let mut document = Vec::new();
        let mut memory = self.0.budget().empty(Resource::Memory);
        while let Some(frame) = body.frame().await {
            let bytes = frame?.into_data().unwrap_or_default();
            if document.len() + bytes.len() > DOCUMENT_BYTES_MAX {
                return Err(io::Error::other("the response is too large"));
            }
            // The buffer grows by doubling.
            memory.grow(2 * bytes.len() as u64).map_err(io::Error::other)?;
            document.extend_from_slice(&bytes);
        }
        Ok(document)
    }
}

impl HttpConnector for Transport {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let response = tokio::time::timeout(REQUEST_TIMEOUT, self.exchange(request)).await;
        response.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())).map_err(interrupted)
    }
}

impl fmt::Debug for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Transport").finish_non_exhaustive()
    }
}

/// An object's content. The mutex only makes it `Sync`, which the client requires.
struct Content(Mutex<HttpBody>);

impl Body for Content {
    type Data = Bytes;
    type Error = HttpError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, HttpError>>> {
        Pin::new(self.get_mut().0.get_mut()).poll_frame(cx).map_err(interrupted)
    }
}

fn to_request(request: HttpRequest) -> http::Request<HttpBody> {
    request.map(|body| body.map_err(io::Error::other).boxed_unsync())
}

/// With this kind of error, the client repeats only idempotent requests.
fn interrupted(error: io::Error) -> HttpError {
    HttpError::new(HttpErrorKind::Interrupted, error)
}

/// Extracts the code from an error document. The rest can quote the access key and the session token.
fn error_code(document: &[u8]) -> String {
    let document = String::from_utf8_lossy(document);
    let code = document.split_once("<Code>").and_then(|(_, rest)| rest.split_once('<')).map(|(code, _)| code);
    code.filter(|code| code.len() <= ERROR_CODE_BYTES_MAX).unwrap_or_default().to_owned()
}
