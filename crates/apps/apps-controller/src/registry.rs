//! Requests to the cluster's registry, which the API server serves below `/v2/`.

use std::collections::BTreeSet;

use bytes::Bytes;
use http::{Method, Request, StatusCode};
use http_body_util::{BodyExt as _, Limited};
use serde_json::Value;

/// Maximum size of a manifest, a list or a locked Spin application, in bytes. A larger one is an error.
const RESPONSE_BYTES_MAX: usize = 4 << 20;
/// How long an image is retained after a push, in seconds. The App or Run that uses it is written right after it.
const PUSH_GRACE_S: u32 = 10;
/// Maximum uploads that one request prunes. The registry accepts 64 KiB of tags.
pub(crate) const PRUNED_TAGS_MAX: usize = 2000;

/// A request that failed. A retry may succeed.
#[derive(Debug, thiserror::Error)]
#[error("failed to request {path} from the cluster's registry: {cause}")]
pub(crate) struct Error {
    path: String,
    cause: String,
}

/// Reads a manifest, a blob or a list; `None` if there is none.
pub(crate) async fn read(client: &kube::Client, path: &str) -> Result<Option<Bytes>, Error> {
    match send(client, Method::GET, path, Vec::new()).await? {
        (StatusCode::NOT_FOUND, _) => Ok(None),
        (status, body) if status.is_success() => Ok(Some(body)),
        (status, _) => Err(error(path, status)),
    }
}

/// Deletes the images that have no other tag. Returns `false` if the registry retains one, at least for now.
pub(crate) async fn prune(client: &kube::Client, repository: &str, tags: &[&str]) -> Result<bool, Error> {
    let Some((tag, others)) = tags.split_first() else { return Ok(true) };
    let path = format!("/v2/{repository}/manifests/{tag}?prune=true&minAge={PUSH_GRACE_S}");
    match send(client, Method::DELETE, &path, others.join("\n").into_bytes()).await?.0 {
        StatusCode::CONFLICT => Ok(false),
        status if status.is_success() || status == StatusCode::NOT_FOUND => Ok(true),
        status => Err(error(&path, status)),
    }
}

/// Reads all pages of the catalog or of a list of tags.
pub(crate) async fn list(client: &kube::Client, path: &str, field: &str) -> Result<BTreeSet<String>, Error> {
    let mut names = BTreeSet::<String>::new();
    loop {
        let count = names.len();
        let last = names.last().map_or("", String::as_str);
        if let Some(page) = read(client, &format!("{path}?last={last}")).await? {
            let page: Value = serde_json::from_slice(&page).map_err(|cause| error(path, cause))?;
            names.extend(
                page[field].as_array().into_iter().flatten().filter_map(Value::as_str).map(str::to_owned),
            );
        }
        if names.len() == count {
            return Ok(names);
        }
    }
}

async fn send(
    client: &kube::Client,
    method: Method,
    path: &str,
    body: Vec<u8>,
) -> Result<(StatusCode, Bytes), Error> {
    let request = Request::builder().method(method).uri(path).body(kube::client::Body::from(body));
    let response = client.send(request.map_err(|cause| error(path, cause))?).await;
    let (parts, body) = response.map_err(|cause| error(path, cause))?.into_parts();
    let body = Limited::new(body, RESPONSE_BYTES_MAX).collect().await.map_err(|cause| error(path, cause))?;
    Ok((parts.status, body.to_bytes()))
}

fn error(path: &str, cause: impl ToString) -> Error {
    Error { path: path.to_owned(), cause: cause.to_string() }
}
