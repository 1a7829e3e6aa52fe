//! Request bodies. A handler reads its body itself, once the request has been authorized.

use std::marker::PhantomData;
use std::time::Duration;

use aide::OperationInput;
use aide::generate::GenContext;
use aide::openapi::{Operation, RequestBody};
use axum::body::{Body, HttpBody as _};
use axum::extract::{FromRequest, Request};
use coracle_api::status::Status;
use coracle_hint::Message;
use futures::{StreamExt as _, TryStreamExt as _};
use http::header::CONTENT_TYPE;
use schemars::{JsonSchema, Schema, SchemaGenerator};

use super::Failure;
use super::reply::{BINARY, JSON, binary_schema, media};

/// Time until a body of unknown length starts or ends; 408 on expiry.
const FIRST_BYTES_TIMEOUT: Duration = Duration::from_secs(300);

/// An unread request body, which `F` describes.
pub(super) struct Content<F> {
    pub(super) body: Body,
    /// The value of the `Content-Type` header, which can be empty.
    pub(super) content_type: String,
    format: PhantomData<fn() -> F>,
}

/// The description of a request body in the OpenAPI document.
pub(super) trait Format {
    const DESCRIPTION: &'static str;
    const IS_REQUIRED: bool;

    /// The media types and their schemas. The default is any bytes.
    fn media_types(_: &mut SchemaGenerator) -> Vec<(&'static str, Schema)> {
        vec![(BINARY, binary_schema())]
    }
}

/// JSON with the schema of `T`.
pub(super) struct Json<T>(PhantomData<T>);

impl<T: JsonSchema> Format for Json<T> {
    const DESCRIPTION: &'static str = "Up to 1 MiB.";
    const IS_REQUIRED: bool = true;

    fn media_types(generator: &mut SchemaGenerator) -> Vec<(&'static str, Schema)> {
        vec![(JSON, generator.subschema_for::<T>())]
    }
}

impl<F> Content<F> {
    /// The content type in lowercase, without parameters.
    pub(super) fn media_type(&self) -> String {
        self.content_type.split(';').next().unwrap_or_default().trim().to_ascii_lowercase()
    }

    /// Whether the body has code. This waits for the first bytes and then puts them back.
    ///
    /// # Errors
    /// 415 if it is JSON, as when curl was not given a content type.
    pub(super) async fn has_code(&mut self) -> Result<bool, Status> {
        // A body that is too large is rejected before a client that waits for `100 Continue` sends it.
        if self.body.size_hint().lower() > crate::request::REQUEST_BYTES_MAX as u64 {
            return Ok(true);
        }
        let chunks = std::mem::take(&mut self.body).into_data_stream();
        let mut chunks = chunks.try_filter(|chunk| std::future::ready(!chunk.is_empty()));
        let first = tokio::time::timeout(FIRST_BYTES_TIMEOUT, chunks.next()).await;
        let first = first.map_err(|_| Status::failure(408, "Timeout", "timed out receiving the request"))?;
        let Some(first) = first else { return Ok(false) };

        if first.as_ref().is_ok_and(|chunk| chunk.starts_with(b"{")) {
            let message =
                Message::new("invalid request body: expected a WebAssembly module or a tar archive");
            let hint =
                "to change settings with JSON, use PATCH with the content type application/merge-patch+json";
            return Err(Status::failure(415, "UnsupportedMediaType", message.hint(hint).to_string()));
        }
        self.body = Body::from_stream(futures::stream::iter([first]).chain(chunks));
        Ok(true)
    }
}

impl<F> FromRequest<()> for Content<F> {
    type Rejection = Failure;

    async fn from_request(request: Request, (): &()) -> Result<Self, Failure> {
        let content_type = request.headers().get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
        let content_type = content_type.unwrap_or_default().to_owned();
        Ok(Self { body: request.into_body(), content_type, format: PhantomData })
    }
}

impl<F: Format> OperationInput for Content<F> {
    fn operation_input(context: &mut GenContext, operation: &mut Operation) {
        let media_types = F::media_types(&mut context.schema).into_iter();
        let body = RequestBody {
            description: Some(F::DESCRIPTION.to_owned()),
            required: F::IS_REQUIRED,
            content: media_types.map(|(name, schema)| (name.to_owned(), media(schema))).collect(),
            ..RequestBody::default()
        };
        aide::operation::set_body(context, operation, body);
    }
}
