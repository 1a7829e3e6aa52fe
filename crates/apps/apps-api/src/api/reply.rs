//! The responses of handlers, and their descriptions in the OpenAPI document.

use std::borrow::Cow;
use std::marker::PhantomData;

use aide::OperationOutput;
use aide::generate::GenContext;
use aide::openapi::{self, MediaType, Operation, SchemaObject};
use axum::body::Body;
use axum::response::{IntoResponse, Response};
use coracle_api::status::Status;
use http::StatusCode;
use http::header::{CONTENT_TYPE, ETAG, HeaderValue, RETRY_AFTER, X_CONTENT_TYPE_OPTIONS};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::Serialize;
use serde_json::{Value, json};

use crate::application::Application;

pub(super) const JSON: &str = "application/json";
pub(super) const BINARY: &str = "application/octet-stream";

/// A JSON response with the schema of `T`. `CODE` is its usual status code.
pub(super) struct Reply<T, const CODE: u16 = 200>(Response, PhantomData<T>);

/// JSON that is already encoded, and has the schema of `T`.
pub(super) type Forwarded<T> = Reply<T>;

/// Any JSON object.
pub(super) type JsonObject = serde_json::Map<String, Value>;

/// A stream of bytes.
pub(super) struct Binary(pub(super) Body);

/// A stream of text.
pub(super) struct Text(pub(super) Body);

/// A successful `Status`.
#[derive(Serialize)]
pub(super) struct Outcome(pub(super) Status);

/// An error response.
pub struct Failure(pub(crate) Status);

/// The responses of an operation, by status code; `None` stands for all others.
pub(super) type Responses = Vec<(Option<openapi::StatusCode>, openapi::Response)>;

impl<T, const CODE: u16> Reply<T, CODE> {
    /// Passes on encoded JSON.
    pub(super) fn new(body: Body) -> Self {
        Self(respond(CODE, JSON, body), PhantomData)
    }

    /// Uses another status code, which the route must document.
    pub(super) fn with_code(mut self, code: StatusCode) -> Self {
        *self.0.status_mut() = code;
        self
    }

    /// Uses another representation, which the route must document.
    pub(super) fn with_media_type(mut self, media_type: &'static str) -> Self {
        self.0.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(media_type));
        self
    }
}

impl<T: Serialize, const CODE: u16> From<T> for Reply<T, CODE> {
    fn from(value: T) -> Self {
        Self::new(encode(&json!(value)))
    }
}

impl Reply<Application> {
    /// Describes an application, with its `ETag`.
    pub(super) fn tagged(application: Application) -> Self {
        let tag = HeaderValue::try_from(&application.etag).ok();
        let mut reply = Self::from(application);
        reply.0.headers_mut().extend(tag.map(|tag| (ETAG, tag)));
        reply
    }
}

impl<T, const CODE: u16> IntoResponse for Reply<T, CODE> {
    fn into_response(self) -> Response {
        self.0
    }
}

impl<T: JsonSchema, const CODE: u16> OperationOutput for Reply<T, CODE> {
    type Inner = T;

    fn operation_response(context: &mut GenContext, _: &mut Operation) -> Option<openapi::Response> {
        let schema = context.schema.subschema_for::<T>();
        let description = context.resolve_schema(&schema).get("description").and_then(Value::as_str);
        let description = description.unwrap_or("A JSON object.").to_owned();
        Some(describe(&description, JSON, schema))
    }

    fn inferred_responses(context: &mut GenContext, operation: &mut Operation) -> Responses {
        let response = Self::operation_response(context, operation);
        Vec::from_iter(response.map(|response| (Some(openapi::StatusCode::Code(CODE)), response)))
    }
}

impl IntoResponse for Binary {
    fn into_response(self) -> Response {
        respond(200, BINARY, self.0)
    }
}

impl OperationOutput for Binary {
    type Inner = ();

    fn inferred_responses(_: &mut GenContext, _: &mut Operation) -> Responses {
        vec![(Some(openapi::StatusCode::Code(200)), describe("The bytes.", BINARY, binary_schema()))]
    }
}

impl IntoResponse for Text {
    fn into_response(self) -> Response {
        respond(200, "text/plain; charset=utf-8", self.0)
    }
}

impl OperationOutput for Text {
    type Inner = ();

    fn inferred_responses(_: &mut GenContext, _: &mut Operation) -> Responses {
        let response = describe("The lines.", "text/plain", json_schema!({"type": "string"}));
        vec![(Some(openapi::StatusCode::Code(200)), response)]
    }
}

impl JsonSchema for Outcome {
    fn schema_name() -> Cow<'static, str> {
        "Status".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        let text = |description: &str| json!({"type": "string", "description": description});
        json_schema!({
            "description": "A Kubernetes Status: an error, or the result of a request that returns no object.",
            "type": "object",
            "required": ["status"],
            "properties": {
                "status": {"type": "string", "enum": ["Success", "Failure"]},
                "code": {"type": "integer", "description": "The HTTP status code of an error."},
                "reason": text("The kind of error, such as NotFound."),
                "message": text("A description for people."),
                "details": {"type": "object", "description": "The causes of an error, and the object that it concerns."},
            },
        })
    }
}

impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        Self(status)
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        let mut response = respond(self.0.code, JSON, encode(&json!(self.0)));
        let retry_after_s = self.0.details.map_or(0, |details| details.retry_after_seconds);
        if retry_after_s > 0 {
            response.headers_mut().insert(RETRY_AFTER, retry_after_s.into());
        }
        response
    }
}

impl OperationOutput for Failure {
    type Inner = ();

    fn inferred_responses(context: &mut GenContext, _: &mut Operation) -> Responses {
        vec![(None, describe("An error.", JSON, context.schema.subschema_for::<Outcome>()))]
    }
}

pub(super) fn binary_schema() -> Schema {
    json_schema!({"type": "string", "format": "binary"})
}

pub(super) fn media(schema: Schema) -> MediaType {
    let schema = SchemaObject { json_schema: schema, example: None, external_docs: None };
    MediaType { schema: Some(schema), ..MediaType::default() }
}

fn describe(description: &str, media_type: &str, schema: Schema) -> openapi::Response {
    let mut response = openapi::Response { description: description.to_owned(), ..Default::default() };
    response.content.insert(media_type.to_owned(), media(schema));
    response
}

/// Indents the JSON, since people read these responses in terminals.
fn encode(value: &Value) -> Body {
    format!("{value:#}\n").into()
}

fn respond(code: u16, content_type: &'static str, body: Body) -> Response {
    let mut response = Response::new(body);
    *response.status_mut() = StatusCode::from_u16(code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    // Logs are written by tenants, and share their origin with the console.
    response.headers_mut().insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}
