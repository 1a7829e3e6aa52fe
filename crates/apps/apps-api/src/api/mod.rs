//! Routes requests with axum, and generates the OpenAPI document from the handlers' types with aide.
//!
//! - `apps`, `data`, `runs` and `tokens` have the routes and their handlers.
//! - `parameters`, `content` and `merge_patch` are what handlers take, and `reply` is what they return.
//! - `document` completes the OpenAPI document.
//!
//! Invariant: a handler takes its [`Caller`] after its query parameters. Extracting the caller rejects the parameters that
//! remain, so none is ignored.

mod apps;
mod content;
mod data;
mod document;
mod merge_patch;
mod parameters;
mod reply;
mod runs;
mod tokens;

use std::sync::LazyLock;

use aide::axum::ApiRouter;
use aide::axum::routing::get_with;
use axum::Router;
use axum::body::Body;
use axum::response::IntoResponse as _;
use bytes::Bytes;
use coracle_api::status::Status;
use http::{Request, Response};
use tower::ServiceExt as _;

use self::parameters::Query;
pub(crate) use self::reply::Failure;
use self::reply::{Forwarded, JsonObject};
use crate::caller::Caller;

pub(crate) const OPENAPI_PATH: &str = "/coracle/v1/openapi.json";
const NAMESPACE_PATH: &str = "/coracle/v1/namespaces/{namespace}";
const APP_PATH: &str = "/coracle/v1/namespaces/{namespace}/apps/{name}";

/// Built for the first request.
static API: LazyLock<Api> = LazyLock::new(Api::new);

struct Api {
    router: Router,
    document: Bytes,
}

/// The result of a handler.
type Result<T> = std::result::Result<T, Failure>;

/// Passes a request to its handler.
pub(crate) async fn route(caller: Caller, mut request: Request<Body>) -> Response<Body> {
    let query = request.uri().query().unwrap_or_default();
    // Parsing would replace the invalid bytes.
    if percent_encoding::percent_decode_str(query).decode_utf8().is_err() {
        return Failure(Status::bad_request("invalid query: expected percent-encoded UTF-8")).into_response();
    }
    let query = Query::parse(query);
    request.extensions_mut().insert(query);
    request.extensions_mut().insert(caller);
    let Ok(response) = API.router.clone().oneshot(request).await;
    response
}

impl Api {
    fn new() -> Self {
        let mut document = document::start();
        let own_route = get_with(get_document, |operation| {
            operation.id("getOpenApi").tag("Meta").summary("Get this document")
        });
        let router = ApiRouter::new()
            .merge(apps::routes())
            .merge(runs::routes())
            .merge(data::routes())
            .merge(tokens::routes())
            .api_route(OPENAPI_PATH, own_route)
            .finish_api(&mut document)
            .fallback(async || Failure(Status::no_such_path()))
            .method_not_allowed_fallback(async || Failure(Status::method_unknown()));
        Self { router, document: document::finish(&document).into() }
    }
}

async fn get_document(_: Caller) -> Result<Forwarded<JsonObject>> {
    Ok(Forwarded::new(API.document.clone().into()))
}
