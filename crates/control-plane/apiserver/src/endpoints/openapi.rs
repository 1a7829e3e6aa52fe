//! `/openapi/v3`: an index, and one document per group version; `/openapi/v2`: all in one.
//!
//! Documents are built on first request and cached gzipped, at most one per group version. The index lists
//! each with a hash of its inputs, so clients refetch only what changed. v3 is JSON; v2 is also served as
//! protobuf, which client-go requests.

mod custom;
mod document;
mod swagger;

use std::collections::{BTreeSet, HashMap};
use std::io::{Read, Write};
use std::sync::Arc;

use axum::body::Body;
use bytes::Bytes;
use coracle_api::resource::api_version;
use coracle_api::status::Status;
use coracle_api::{ServedApis, VERSION};
use coracle_api_semantics::protobuf::gnostic;
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use http::header::{ACCEPT_ENCODING, CACHE_CONTROL, CONTENT_ENCODING, ETAG, HeaderValue, LOCATION, VARY};
use http::request::Parts;
use http::{HeaderMap, Response, StatusCode};
use parking_lot::Mutex;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::aggregator::Extensions;
use crate::endpoints::discovery::{Catalog, etag, groups, not_modified};
use crate::endpoints::negotiate::accept_clauses;
use crate::endpoints::respond;
use crate::loopback::{self, ResourcePath};
use crate::registry::Registry;
use crate::request::RequestInfo;
use crate::resources::{ResourceIndex, ResourceRow};

/// The encodings of `/openapi/v2`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum V2Encoding {
    Json,
    Protobuf,
}

impl V2Encoding {
    /// The client's preferred encoding; `None` if it accepts neither.
    fn negotiate(headers: &HeaderMap) -> Option<Self> {
        let clauses = accept_clauses(headers);
        if clauses.is_empty() {
            return Some(Self::Json);
        }
        clauses.iter().find_map(|clause| match clause.media_type {
            gnostic::ACCEPT_MEDIA_TYPE | gnostic::RESPONSE_MEDIA_TYPE => Some(Self::Protobuf),
            "application/json" | "application/*" | "*/*" => Some(Self::Json),
            _ => None,
        })
    }

    const fn cache_key(self) -> &'static str {
        match self {
            Self::Json => "v2",
            Self::Protobuf => "v2 protobuf",
        }
    }

    const fn media_type(self) -> &'static str {
        match self {
            Self::Json => JSON,
            Self::Protobuf => gnostic::RESPONSE_MEDIA_TYPE,
        }
    }

    fn build(self, served: &ServedApis, custom: &[document::GroupVersionResources]) -> Vec<u8> {
        let document = document::v2(served, custom);
        match self {
            Self::Json => document.to_string().into_bytes(),
            Self::Protobuf => gnostic::swagger(&document),
        }
    }
}

const JSON: &str = "application/json";

/// A finished document.
struct CachedDocument {
    /// Hash of the document's inputs.
    hash: String,
    etag: HeaderValue,
    media_type: &'static str,
    gzipped: Bytes,
}

/// The `/openapi` handler and its document cache.
#[derive(Default)]
pub(crate) struct OpenApi {
    documents: Mutex<HashMap<String, Arc<CachedDocument>>>,
}

impl OpenApi {
    /// Handles a GET below `/openapi`; `path` has no trailing slash.
    ///
    /// # Errors
    /// 406 if no supported format is acceptable, 500 if a document cannot be built.
    pub(crate) async fn handle(
        &self,
        path: &str,
        parts: &Parts,
        info: &RequestInfo,
        registry: &Registry,
        extensions: &Extensions,
    ) -> Result<Response<Body>, Status> {
        let index = registry.resources();
        let served = index.served_apis().clone();
        if path == "/openapi/v2" {
            let encoding = V2Encoding::negotiate(&parts.headers);
            let encoding =
                encoding.ok_or_else(|| Status::not_acceptable(&[JSON, gnostic::ACCEPT_MEDIA_TYPE]))?;
            let hash = hash_of_rows(&index, |row| row.is_custom());
            if let Some(hit) = self.cached(encoding.cache_key(), &hash) {
                return Ok(send(&hit, &parts.headers, false));
            }
            let mut custom = Vec::new();
            for (group, version) in &custom_versions(&index) {
                custom.push(source(registry, &index, group, version).await);
            }
            let build = move || encoding.build(&served, &custom);
            let cached = self.get_or_build(encoding.cache_key(), hash, encoding.media_type(), build).await?;
            return Ok(send(&cached, &parts.headers, false));
        }
        if !accepts_json(&parts.headers) {
            return Err(Status::not_acceptable(&[JSON]));
        }
        if path == "/openapi/v3" {
            let value = index_value(Catalog { index: &index, extensions });
            return Ok(respond::with_body(
                StatusCode::OK,
                "application/json",
                Bytes::from(value.to_string()),
            ));
        }
        let hash_given = info.query.non_empty("hash");
        let Some((group, version)) =
            group_version(path).filter(|(group, version)| index.serves(group, version))
        else {
            return Ok(respond::page_not_found());
        };
        let hash = hash_of(&index, group, version);
        if let Some(given) = hash_given.filter(|given| *given != hash) {
            tracing::debug!(path, given, "client requested an outdated OpenAPI document");
            return Ok(moved(&url(group, version, &hash)));
        }
        let source = source(registry, &index, group, version).await;
        let build = move || document::v3(&served, &source).to_string().into_bytes();
        let cached = self.get_or_build(&api_version(group, version), hash, JSON, build).await?;
        Ok(send(&cached, &parts.headers, hash_given.is_some()))
    }

    /// Returns the cached document `name` if its input hash is `hash`.
    fn cached(&self, name: &str, hash: &str) -> Option<Arc<CachedDocument>> {
        self.documents.lock().get(name).filter(|cached| cached.hash == hash).cloned()
    }

    /// Returns the cached document `name`, rebuilding it if it is missing or stale.
    async fn get_or_build(
        &self,
        name: &str,
        hash: String,
        media_type: &'static str,
        build: impl FnOnce() -> Vec<u8> + Send + 'static,
    ) -> Result<Arc<CachedDocument>, Status> {
        if let Some(hit) = self.cached(name, &hash) {
            return Ok(hit);
        }
        let task = tokio::task::spawn_blocking(move || {
            let document = build();
            let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
            encoder.write_all(&document).map_err(Status::internal)?;
            let gzipped = Bytes::from(encoder.finish().map_err(Status::internal)?);
            Ok::<_, Status>((gzipped, etag(&document)))
        });
        let (gzipped, etag) = task.await.map_err(Status::internal)??;
        let cached = Arc::new(CachedDocument { hash, etag, media_type, gzipped });
        self.documents.lock().insert(name.to_owned(), cached.clone());
        Ok(cached)
    }
}

/// The groups and versions of custom resources.
fn custom_versions(index: &ResourceIndex) -> BTreeSet<(String, String)> {
    let custom = index.rows().filter(|row| row.is_custom());
    custom.map(|row| (row.resource.group.to_string(), row.resource.version.to_string())).collect()
}

/// Collects a document's inputs: the resources and their CRDs.
async fn source(
    registry: &Registry,
    index: &ResourceIndex,
    group: &str,
    version: &str,
) -> document::GroupVersionResources {
    let rows: Vec<_> = index
        .rows()
        .filter(|row| row.resource.group == group && row.resource.version == version)
        .cloned()
        .collect();
    let mut custom = HashMap::new();
    for row in rows.iter().filter(|row| row.is_custom()) {
        if let Some(definition) = crate::registry::custom::embedded_definition(row) {
            custom.insert(row.resource.plural.to_string(), definition.clone());
            continue;
        }
        let name = row.resource.qualified_name();
        let at = ResourcePath::v1("apiextensions.k8s.io", "customresourcedefinitions").named(&name);
        match loopback::get(registry, at).await {
            Ok(definition) => {
                custom.insert(row.resource.plural.to_string(), definition);
            }
            Err(status) => {
                tracing::debug!(name, %status, "failed to get CustomResourceDefinition for the OpenAPI document")
            }
        }
    }
    document::GroupVersionResources {
        resources: rows.iter().map(|row| row.resource.clone()).collect(),
        custom,
    }
}

/// `/openapi/v3/api/<v>` and `/openapi/v3/apis/<g>/<v>`.
fn group_version(path: &str) -> Option<(&str, &str)> {
    let rest = path.strip_prefix("/openapi/v3/")?;
    match rest.strip_prefix("apis/") {
        Some(rest) => rest.split_once('/').filter(|(group, _)| !group.is_empty()),
        None => rest.strip_prefix("api/").map(|version| ("", version)),
    }
}

fn url(group: &str, version: &str, hash: &str) -> String {
    let root = if group.is_empty() { "api" } else { "apis" };
    let gv = api_version(group, version);
    format!("/openapi/v3/{root}/{gv}?hash={hash}")
}

fn index_value(catalog: Catalog<'_>) -> Value {
    let mut paths = serde_json::Map::new();
    for (group, versions) in groups(catalog) {
        for version in versions {
            let root = if group.is_empty() { "api" } else { "apis" };
            let hash = match catalog.extensions.find(group, version) {
                // Locally served resource metrics have no document.
                Some(extension) if extension.server.is_none() => continue,
                // The extension server has its own hash; ours only tells clients when to refetch.
                Some(extension) => hex::encode_upper(Sha256::digest(format!("{extension:?}"))),
                None => hash_of(catalog.index, group, version),
            };
            let at = json!({ "serverRelativeURL": url(group, version, &hash) });
            paths.insert(format!("{root}/{}", api_version(group, version)), at);
        }
    }
    json!({ "paths": paths })
}

/// Hashes the inputs of a group version's document.
fn hash_of(index: &ResourceIndex, group: &str, version: &str) -> String {
    hash_of_rows(index, |row| row.resource.group == group && row.resource.version == version)
}

/// Hashes resources. Built-in schemas change only with the binary's and the emulated version; custom
/// schemas are hashed by content.
fn hash_of_rows(index: &ResourceIndex, is_included: impl Fn(&ResourceRow) -> bool) -> String {
    let mut hash = Sha256::new();
    hash.update(VERSION);
    hash.update(env!("CARGO_PKG_VERSION"));
    hash.update([index.served_apis().version().minor()]);
    for row in index.rows().filter(|row| is_included(row)) {
        let resource = &row.resource;
        hash.update(format!("{}/{}", resource.group, resource.version));
        hash.update(format!("{:?}{:?}", resource.kind, resource.verbs));
        hash.update(row.schema_digest().unwrap_or(&[0; 32]));
        hash.update(format!("{:?}{:?}", resource.list_kind, row.selectable_field_names()));
    }
    hex::encode_upper(hash.finalize())
}

fn accepts_json(headers: &HeaderMap) -> bool {
    let clauses = accept_clauses(headers);
    clauses.is_empty()
        || clauses.iter().any(|c| matches!(c.media_type, "application/json" | "application/*" | "*/*"))
}

fn moved(location: &str) -> Response<Body> {
    let mut response = respond::text(StatusCode::MOVED_PERMANENTLY, "");
    if let Ok(location) = HeaderValue::from_str(location) {
        response.headers_mut().insert(LOCATION, location);
    }
    response
}

/// Builds the response. `is_immutable` means that the client requested the document by its hash.
fn send(cached: &CachedDocument, headers: &HeaderMap, is_immutable: bool) -> Response<Body> {
    let mut response = if not_modified(headers, &cached.etag) {
        let mut response = Response::new(Body::empty());
        *response.status_mut() = StatusCode::NOT_MODIFIED;
        response
    } else if accepts_gzip(headers) {
        let mut response = respond::with_body(StatusCode::OK, cached.media_type, cached.gzipped.clone());
        response.headers_mut().insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
        response
    } else {
        let mut plain = Vec::new();
        match GzDecoder::new(&cached.gzipped[..]).read_to_end(&mut plain) {
            Ok(_) => respond::with_body(StatusCode::OK, cached.media_type, Bytes::from(plain)),
            Err(error) => {
                return respond::status(&Status::internal(error), crate::request::ObjectFormat::default());
            }
        }
    };
    let out = response.headers_mut();
    out.insert(ETAG, cached.etag.clone());
    out.insert(VARY, HeaderValue::from_static("Accept-Encoding, Accept"));
    if is_immutable {
        out.insert(CACHE_CONTROL, HeaderValue::from_static("public, immutable"));
    }
    response
}

fn accepts_gzip(headers: &HeaderMap) -> bool {
    headers.get_all(ACCEPT_ENCODING).iter().filter_map(|v| v.to_str().ok()).any(|v| v.contains("gzip"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_group_versions_from_paths() {
        assert_eq!(group_version("/openapi/v3/api/v1"), Some(("", "v1")));
        assert_eq!(group_version("/openapi/v3/apis/apps/v1"), Some(("apps", "v1")));
        assert_eq!(group_version("/openapi/v3/apis//v1"), None);
        assert_eq!(group_version("/openapi/v3/version"), None);
    }

    #[test]
    fn serves_v2_in_the_requested_format() {
        let encoding = |accept: &'static str| {
            let mut headers = HeaderMap::new();
            headers.insert(http::header::ACCEPT, HeaderValue::from_static(accept));
            V2Encoding::negotiate(&headers)
        };
        assert_eq!(V2Encoding::negotiate(&HeaderMap::new()), Some(V2Encoding::Json));
        assert_eq!(encoding("application/json"), Some(V2Encoding::Json));
        assert_eq!(
            encoding("application/com.github.proto-openapi.spec.v2@v1.0+protobuf"),
            Some(V2Encoding::Protobuf)
        );
        assert_eq!(encoding("text/html,*/*;q=0.1"), Some(V2Encoding::Json));
        assert_eq!(encoding("application/yaml"), None);
        assert!(V2Encoding::Protobuf.build(&ServedApis::default(), &[]).len() > 100_000);
    }

    #[test]
    fn the_index_points_to_every_group_version() {
        let index = ResourceIndex::builtin();
        let extensions = Extensions::default();
        let catalog = Catalog { index: &index, extensions: &extensions };
        let value = index_value(catalog);
        for (key, path) in
            [("api/v1", "/openapi/v3/api/v1?hash="), ("apis/apps/v1", "/openapi/v3/apis/apps/v1?hash=")]
        {
            let url = value["paths"][key]["serverRelativeURL"].as_str().unwrap();
            assert!(url.starts_with(path), "{url}");
        }
        assert_eq!(value, index_value(catalog), "hashes are stable");
    }
}
