//! Calls a Spin 1 handler, such as Spin's redirect module. It takes and returns whole messages.

use coracle_util::budget::{Budget, Resource};
use http::{HeaderMap, StatusCode, header};
use http_body_util::{BodyExt as _, Full};
use wasmtime::Store;
use wasmtime::component::{ComponentType, Lift, Lower, TypedFunc};
use wasmtime_wasi_http::{Error, WasiBody, WasiHttpView};

use super::candidate::new_fields;

/// Maximum size of a request body, which is buffered, in bytes. A larger request gets status 413.
const BODY_BYTES_MAX: usize = 16 << 20;

pub(crate) type Function = TypedFunc<(Request,), (Response,)>;

#[derive(ComponentType, Lower)]
#[component(record)]
pub(crate) struct Request {
    method: Method,
    uri: String,
    headers: Vec<(String, String)>,
    /// Always empty, as in Spin.
    params: Vec<(String, String)>,
    body: Option<Vec<u8>>,
}

#[derive(ComponentType, Lift)]
#[component(record)]
pub(crate) struct Response {
    status: u16,
    headers: Option<Vec<(String, String)>>,
    body: Option<Vec<u8>>,
}

#[derive(Clone, Copy, ComponentType, Lower)]
#[component(enum)]
#[repr(u8)]
pub(crate) enum Method {
    #[component(name = "get")]
    Get,
    #[component(name = "post")]
    Post,
    #[component(name = "put")]
    Put,
    #[component(name = "delete")]
    Delete,
    #[component(name = "patch")]
    Patch,
    #[component(name = "head")]
    Head,
    #[component(name = "options")]
    Options,
}

/// Handles a request. Both bodies are charged to `budget`.
pub(crate) async fn call<T: WasiHttpView + 'static>(
    store: &mut Store<T>,
    function: &Function,
    request: http::Request<WasiBody>,
    budget: &Budget,
) -> wasmtime::Result<http::Response<WasiBody>> {
    let reject = |status| Ok(http::Response::builder().status(status).body(WasiBody::default())?);
    let (head, mut frames) = request.into_parts();
    let method = match head.method.as_str() {
        "GET" => Method::Get,
        "POST" => Method::Post,
        "PUT" => Method::Put,
        "DELETE" => Method::Delete,
        "PATCH" => Method::Patch,
        "HEAD" => Method::Head,
        "OPTIONS" => Method::Options,
        _ => return reject(StatusCode::METHOD_NOT_ALLOWED),
    };
    let mut body = Vec::new();
    let mut memory = budget.empty(Resource::Memory);
    while let Some(frame) = frames.frame().await {
        let Ok(frame) = frame else { return reject(StatusCode::BAD_REQUEST) };
        let data = frame.into_data().unwrap_or_default();
        if body.len() + data.len() > BODY_BYTES_MAX {
            return reject(StatusCode::PAYLOAD_TOO_LARGE);
        }
        memory.grow(data.len() as u64)?;
        body.try_reserve(data.len())?;
        body.extend_from_slice(&data);
    }
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    let request = Request {
        method,
        uri: head.uri.path_and_query().map_or("/", |target| target.as_str()).to_owned(),
        headers: head
            .headers
            .iter()
            .map(|(name, value)| (name.to_string(), text(value.as_bytes())))
            .collect(),
        params: Vec::new(),
        body: Some(body),
    };
    let (Response { status, headers, body },) = function.call_async(&mut *store, (request,)).await?;
    drop(memory);

    let view = &mut store.data_mut().http();
    let fields =
        new_fields(view, headers.into_iter().flatten().map(|(name, value)| (name, value.into())).collect())?;
    let mut headers = HeaderMap::from(view.table.delete(fields)?);
    let body = budget.charge_buffer(Resource::Memory, body.unwrap_or_default().into())?;
    // The server derives the length from the body, so that the two cannot disagree.
    if head.method != http::Method::HEAD || !body.is_empty() {
        headers.remove(header::CONTENT_LENGTH);
    }
    let mut response = http::Response::new(Full::new(body).map_err(Error::from).boxed_unsync());
    *response.status_mut() = status.try_into()?;
    *response.headers_mut() = headers;
    Ok(response)
}
