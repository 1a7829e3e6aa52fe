//! Discovery at `/api`, `/apis` and below, in JSON and protobuf. The legacy form has one document per group
//! version; the aggregated form (`apidiscovery.k8s.io/v2` and `v2beta1`) has a single document with an ETag.
//!
//! Everything is derived from the resource index and from extension servers' discovery. Aggregated documents
//! are built once per index generation.

use std::sync::Arc;

use axum::body::Body;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use coracle_api::resource::{Resource, Scope, Subresource};
use coracle_api::status::Status;
use coracle_api_semantics::protobuf;
use http::header::{ETAG, HOST, HeaderValue, IF_NONE_MATCH, VARY};
use http::request::Parts;
use http::{HeaderMap, Response, StatusCode};
use parking_lot::Mutex;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::aggregator::{Extension, Extensions};
use crate::endpoints::negotiate::{self, accept_clauses};
use crate::endpoints::respond;
use crate::request::{Encoding, RequestInfo};
use crate::resources::ResourceIndex;

const AGGREGATED_GROUP: &str = "apidiscovery.k8s.io";
const AGGREGATED_KIND: &str = "APIGroupDiscoveryList";
/// The number of digest bytes in a `storageVersionHash`.
const STORAGE_HASH_BYTES: usize = 8;

/// Versions of the aggregated form.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum AggregatedVersion {
    V2,
    V2Beta1,
}

impl AggregatedVersion {
    const fn api_version(self) -> &'static str {
        match self {
            Self::V2 => "apidiscovery.k8s.io/v2",
            Self::V2Beta1 => "apidiscovery.k8s.io/v2beta1",
        }
    }

    const fn media_type(self, encoding: Encoding) -> &'static str {
        match (self, encoding) {
            (Self::V2, Encoding::Protobuf) => {
                "application/vnd.kubernetes.protobuf;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList"
            }
            (Self::V2Beta1, Encoding::Protobuf) => {
                "application/vnd.kubernetes.protobuf;g=apidiscovery.k8s.io;v=v2beta1;as=APIGroupDiscoveryList"
            }
            (Self::V2, _) => "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList",
            (Self::V2Beta1, _) => "application/json;g=apidiscovery.k8s.io;v=v2beta1;as=APIGroupDiscoveryList",
        }
    }
}

/// One aggregated document.
struct Document {
    core: bool,
    version: AggregatedVersion,
    encoding: Encoding,
    bytes: Bytes,
    etag: HeaderValue,
}

/// All discoverable resources: local ones and those of extension servers.
#[derive(Clone, Copy)]
pub(crate) struct Catalog<'a> {
    pub(crate) index: &'a ResourceIndex,
    pub(crate) extensions: &'a Extensions,
}

impl<'a> Catalog<'a> {
    /// The extensions whose group version is not also served locally.
    fn extension_versions(self) -> impl Iterator<Item = &'a Extension> {
        self.extensions.all.iter().filter(move |one| !self.index.serves(&one.group, &one.version))
    }

    /// All group and version pairs, with duplicates.
    fn versions(self) -> impl Iterator<Item = (&'a str, &'a str)> {
        let own = self.index.rows().map(|row| (&*row.resource.group, &*row.resource.version));
        own.chain(self.extension_versions().map(|one| (one.group.as_str(), one.version.as_str())))
    }

    fn resources(self, group: &str, version: &str) -> impl Iterator<Item = &'a Resource> {
        let own = self.index.rows().map(|row| &row.resource);
        own.chain(self.extension_versions().flat_map(|one| &one.resources))
            .filter(move |row| row.group == group && row.version == version)
    }

    fn serves(self, group: &str, version: &str) -> bool {
        self.versions().any(|known| known == (group, version))
    }

    /// Whether the version's extension server is unavailable, so its resources may be outdated.
    fn is_stale(self, group: &str, version: &str) -> bool {
        self.extension_versions().any(|one| one.group == group && one.version == version && !one.is_available)
    }

    /// The `storageVersionHash`: a hash of the storage GVK, as in kube-apiserver. `None` if this server does
    /// not store the resource.
    fn storage_hash(self, resource: &Resource) -> Option<String> {
        let row = self.index.find(&resource.group, &resource.version, &resource.plural)?;
        let api_version = &row.stored.api_version;
        let kind = &row.stored.kind;
        let slash = if api_version.contains('/') { "" } else { "/" };
        let digest = Sha256::digest(format!("{slash}{api_version}/{kind}"));
        resource.is_stored().then(|| STANDARD.encode(&digest[..STORAGE_HASH_BYTES]))
    }

    fn generation(self) -> (u64, u64) {
        (self.index.generation(), self.extensions.generation)
    }
}

/// The discovery handler. Caches the aggregated documents of the last generation requested.
#[derive(Default)]
pub(crate) struct Discovery {
    documents: Mutex<Documents>,
}

/// The aggregated documents of one generation of the catalog.
#[derive(Default)]
struct Documents {
    generation: (u64, u64),
    all: Vec<Arc<Document>>,
}

impl Discovery {
    /// Handles a GET at or below `/api` or `/apis`; `path` has no trailing slash.
    ///
    /// # Errors
    /// 404 for an unknown version of a known group, 406 if negotiation fails.
    pub(crate) fn handle(
        &self,
        path: &str,
        parts: &Parts,
        info: &RequestInfo,
        catalog: Catalog<'_>,
    ) -> Result<Response<Body>, Status> {
        let root = matches!(path, "/api" | "/apis");
        if let Some((version, encoding)) = negotiate_aggregated(&parts.headers).filter(|_| root) {
            let document = self.document(path == "/api", version, encoding, catalog)?;
            return Ok(send(&document, &parts.headers));
        }
        let format = negotiate::plain_format(&parts.headers, &info.query)?;
        let segments: Vec<&str> = path.trim_start_matches('/').split('/').collect();
        let value = match segments[..] {
            ["api"] => api_versions(parts),
            ["apis"] => group_list(catalog),
            ["api", version] if catalog.serves("", version) => resource_list(catalog, "", version),
            ["api", _] => return Err(Status::no_such_path()),
            ["apis", group] if !group.is_empty() && serves_group(catalog, group) => {
                group_value(catalog, group, true)
            }
            ["apis", group, version] if !group.is_empty() && catalog.serves(group, version) => {
                resource_list(catalog, group, version)
            }
            ["apis", group, _] if !group.is_empty() && serves_group(catalog, group) => {
                return Err(Status::no_such_path());
            }
            _ => return Ok(respond::page_not_found()),
        };
        Ok(respond::object(StatusCode::OK, &value, format))
    }

    fn document(
        &self,
        core: bool,
        version: AggregatedVersion,
        encoding: Encoding,
        catalog: Catalog<'_>,
    ) -> Result<Arc<Document>, Status> {
        let mut documents = self.documents.lock();
        if documents.generation != catalog.generation() {
            *documents = Documents { generation: catalog.generation(), all: Vec::new() };
        }
        let is_requested =
            |d: &&Arc<Document>| d.core == core && d.version == version && d.encoding == encoding;
        if let Some(found) = documents.all.iter().find(is_requested) {
            return Ok(found.clone());
        }
        let value = aggregated_value(core, version, catalog);
        let bytes = match encoding {
            Encoding::Protobuf => protobuf::encode_object(&value).map_err(Status::internal)?,
            Encoding::Json | Encoding::Yaml => respond::json_line(&value).map_err(Status::internal)?,
        };
        let etag = etag(&bytes);
        let document = Arc::new(Document { core, version, encoding, bytes: Bytes::from(bytes), etag });
        documents.all.push(document.clone());
        Ok(document)
    }
}

fn send(document: &Document, headers: &HeaderMap) -> Response<Body> {
    let mut response = if not_modified(headers, &document.etag) {
        let mut response = Response::new(Body::empty());
        *response.status_mut() = StatusCode::NOT_MODIFIED;
        response
    } else {
        let media_type = document.version.media_type(document.encoding);
        respond::with_body(StatusCode::OK, media_type, document.bytes.clone())
    };
    response.headers_mut().insert(ETAG, document.etag.clone());
    response.headers_mut().insert(VARY, HeaderValue::from_static("Accept"));
    response
}

/// Strong ETag of a document.
pub(crate) fn etag(bytes: &[u8]) -> HeaderValue {
    let digest = hex::encode_upper(Sha256::digest(bytes));
    HeaderValue::from_str(&format!("\"{digest}\"")).unwrap_or_else(|_| HeaderValue::from_static("\"\""))
}

/// Whether `If-None-Match` matches `etag`.
pub(crate) fn not_modified(headers: &HeaderMap, etag: &HeaderValue) -> bool {
    let Ok(etag) = etag.to_str() else { return false };
    headers
        .get_all(IF_NONE_MATCH)
        .iter()
        .filter_map(|value| value.to_str().ok())
        .flat_map(|value| value.split(','))
        .map(|given| given.trim().trim_start_matches("W/"))
        .any(|given| given == "*" || given == etag)
}

/// Negotiates the aggregated version and encoding; `None` for legacy discovery.
fn negotiate_aggregated(headers: &HeaderMap) -> Option<(AggregatedVersion, Encoding)> {
    for clause in accept_clauses(headers) {
        let encoding = match clause.media_type {
            "application/json" | "*/*" => Some(Encoding::Json),
            protobuf::MEDIA_TYPE => Some(Encoding::Protobuf),
            _ => None,
        };
        match (clause.parameter("as"), clause.parameter("g"), clause.parameter("v"), encoding) {
            (Some(AGGREGATED_KIND), Some(AGGREGATED_GROUP), Some("v2"), Some(encoding)) => {
                return Some((AggregatedVersion::V2, encoding));
            }
            (Some(AGGREGATED_KIND), Some(AGGREGATED_GROUP), Some("v2beta1"), Some(encoding)) => {
                return Some((AggregatedVersion::V2Beta1, encoding));
            }
            (None, _, _, Some(_)) => return None,
            (None, ..) if clause.media_type == "application/yaml" => return None,
            _ => {}
        }
    }
    None
}

/// Every group with its versions, preferred first: the built-in groups in the order of the
/// resource table, then custom ones.
pub(crate) fn groups(catalog: Catalog<'_>) -> Vec<(&str, Vec<&str>)> {
    let mut groups: Vec<(&str, Vec<&str>)> = Vec::new();
    for (group, version) in catalog.versions() {
        let at = groups.iter().position(|(known, _)| *known == group).unwrap_or_else(|| {
            groups.push((group, Vec::new()));
            groups.len() - 1
        });
        if !groups[at].1.contains(&version) {
            groups[at].1.push(version);
        }
    }
    for (_, versions) in &mut groups {
        versions.sort_by_key(|version| std::cmp::Reverse(VersionRank::of(version)));
    }
    groups
}

/// Whether any version of the group is served.
pub(crate) fn serves_group(catalog: Catalog<'_>, group: &str) -> bool {
    catalog.versions().any(|(known, _)| known == group)
}

/// Kubernetes' order of API versions: stable before beta before alpha, newer before older,
/// and names of another form last.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct VersionRank {
    stability: u8,
    major: u32,
    minor: u32,
}

impl VersionRank {
    fn of(version: &str) -> Self {
        Self::parse(version).unwrap_or(Self { stability: 0, major: 0, minor: 0 })
    }

    fn parse(version: &str) -> Option<Self> {
        let rest = version.strip_prefix('v')?;
        let digits = rest.find(|c: char| !c.is_ascii_digit()).unwrap_or(rest.len());
        let (major, rest) = rest.split_at(digits);
        let major = major.parse().ok()?;
        if rest.is_empty() {
            return Some(Self { stability: 3, major, minor: 0 });
        }
        let (stability, minor) = match (rest.strip_prefix("beta"), rest.strip_prefix("alpha")) {
            (Some(minor), _) => (2, minor),
            (None, Some(minor)) => (1, minor),
            (None, None) => return None,
        };
        Some(Self { stability, major, minor: minor.parse().ok()? })
    }
}

fn api_versions(parts: &Parts) -> Value {
    let header = parts.headers.get(HOST).and_then(|h| h.to_str().ok());
    // HTTP/2 names the host in the URI.
    let host = header.or_else(|| parts.uri.authority().map(|a| a.as_str())).unwrap_or_default();
    json!({
        "kind": "APIVersions",
        "versions": ["v1"],
        "serverAddressByClientCIDRs": [{ "clientCIDR": "0.0.0.0/0", "serverAddress": host }],
    })
}

fn group_list(catalog: Catalog<'_>) -> Value {
    let groups: Vec<Value> = groups(catalog)
        .into_iter()
        .filter(|(group, _)| !group.is_empty())
        .map(|(group, _)| group_value(catalog, group, false))
        .collect();
    json!({ "kind": "APIGroupList", "apiVersion": "v1", "groups": groups })
}

/// Builds an APIGroup; with `typed`, including `kind` and `apiVersion`.
fn group_value(catalog: Catalog<'_>, group: &str, typed: bool) -> Value {
    let versions: Vec<Value> = groups(catalog)
        .into_iter()
        .filter(|(known, _)| *known == group)
        .flat_map(|(_, versions)| versions)
        .map(|version| json!({ "groupVersion": format!("{group}/{version}"), "version": version }))
        .collect();
    let mut value = json!({ "name": group, "preferredVersion": versions.first(), "versions": versions });
    if typed {
        value["kind"] = "APIGroup".into();
        value["apiVersion"] = "v1".into();
    }
    value
}

fn sorted_resources<'a>(catalog: Catalog<'a>, group: &str, version: &str) -> Vec<&'a Resource> {
    let mut rows: Vec<&Resource> = catalog.resources(group, version).collect();
    rows.sort_by(|a, b| a.plural.cmp(&b.plural));
    rows
}

fn resource_list(catalog: Catalog<'_>, group: &str, version: &str) -> Value {
    let mut resources = Vec::new();
    for row in sorted_resources(catalog, group, version) {
        let mut value = resource_value(row);
        if let Some(hash) = catalog.storage_hash(row) {
            value["storageVersionHash"] = json!(hash);
        }
        resources.push(value);
        resources.extend(row.subresources.iter().map(|sub| subresource_value(row, sub)));
    }
    let mut value = json!({
        "kind": "APIResourceList",
        "groupVersion": coracle_api::resource::api_version(group, version),
        "resources": resources,
    });
    // The core group's list predates `apiVersion`.
    if !group.is_empty() {
        value["apiVersion"] = "v1".into();
    }
    value
}

fn resource_value(row: &Resource) -> Value {
    let mut value = json!({
        "name": row.plural,
        "singularName": row.singular,
        "namespaced": row.is_namespaced(),
        "kind": row.kind,
        "verbs": row.verbs,
    });
    set_names(&mut value, row);
    value
}

fn subresource_value(row: &Resource, sub: &Subresource) -> Value {
    let mut value = json!({
        "name": format!("{}/{}", row.plural, sub.name),
        "singularName": "",
        "namespaced": row.is_namespaced(),
        "kind": sub.kind,
        "verbs": sub.verbs,
    });
    if !sub.version.is_empty() {
        value["group"] = json!(sub.group);
        value["version"] = json!(sub.version);
    }
    value
}

fn set_names(value: &mut Value, row: &Resource) {
    if !row.short_names.is_empty() {
        value["shortNames"] = json!(row.short_names);
    }
    if !row.categories.is_empty() {
        value["categories"] = json!(row.categories);
    }
}

fn aggregated_value(core: bool, version: AggregatedVersion, catalog: Catalog<'_>) -> Value {
    let items: Vec<Value> = groups(catalog)
        .into_iter()
        .filter(|(group, _)| group.is_empty() == core)
        .map(|(group, versions)| {
            let versions: Vec<Value> = versions
                .into_iter()
                .map(|version| {
                    let resources: Vec<Value> = sorted_resources(catalog, group, version)
                        .into_iter()
                        .map(aggregated_resource)
                        .collect();
                    let freshness = if catalog.is_stale(group, version) { "Stale" } else { "Current" };
                    json!({ "version": version, "resources": resources, "freshness": freshness })
                })
                .collect();
            let metadata = if core { json!({}) } else { json!({ "name": group }) };
            json!({ "metadata": metadata, "versions": versions })
        })
        .collect();
    json!({ "kind": AGGREGATED_KIND, "apiVersion": version.api_version(), "metadata": {}, "items": items })
}

fn aggregated_resource(row: &Resource) -> Value {
    let kind =
        |group: &str, version: &str, kind: &str| json!({ "group": group, "version": version, "kind": kind });
    let mut value = json!({
        "resource": row.plural,
        "responseKind": kind("", "", &row.kind),
        "scope": match row.scope {
            Scope::Namespaced => "Namespaced",
            Scope::Cluster => "Cluster",
        },
        "singularResource": row.singular,
        "verbs": row.verbs,
    });
    set_names(&mut value, row);
    if !row.subresources.is_empty() {
        value["subresources"] = row
            .subresources
            .iter()
            .map(|sub| {
                json!({
                    "subresource": sub.name,
                    "responseKind": kind(&sub.group, &sub.version, &sub.kind),
                    "verbs": sub.verbs,
                })
            })
            .collect();
    }
    value
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::header::ACCEPT;
    use http::{Method, Request};
    use http_body_util::BodyExt;

    const AGGREGATED: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList,\
        application/json;g=apidiscovery.k8s.io;v=v2beta1;as=APIGroupDiscoveryList,application/json";

    fn own<'a>(index: &'a ResourceIndex, extensions: &'a Extensions) -> Catalog<'a> {
        Catalog { index, extensions }
    }

    async fn get(path: &str, accept: &str, etag: Option<HeaderValue>) -> (u16, HeaderMap, Value) {
        let mut request = Request::builder().uri(path).header(ACCEPT, accept);
        if let Some(etag) = etag {
            request = request.header(IF_NONE_MATCH, etag);
        }
        let (parts, ()) = request.body(()).unwrap().into_parts();
        let info = RequestInfo::parse(&Method::GET, path, None);
        let index = ResourceIndex::builtin();
        let response =
            match Discovery::default().handle(path, &parts, &info, own(&index, &Extensions::default())) {
                Ok(response) => response,
                Err(status) => respond::status(&status, crate::request::ObjectFormat::default()),
            };
        let (parts, body) = response.into_parts();
        let bytes = body.collect().await.unwrap().to_bytes();
        (parts.status.as_u16(), parts.headers, serde_json::from_slice(&bytes).unwrap_or(Value::Null))
    }

    #[tokio::test]
    async fn legacy_discovery_matches_upstream_format() {
        let (_, _, api) = get("/api", "application/json", None).await;
        assert_eq!(
            (&api["kind"], &api["versions"], api.get("apiVersion")),
            (&json!("APIVersions"), &json!(["v1"]), None)
        );
        let (_, _, apis) = get("/apis", "application/json", None).await;
        assert_eq!((&apis["kind"], &apis["apiVersion"]), (&json!("APIGroupList"), &json!("v1")));
        assert!(apis["groups"].as_array().unwrap().iter().any(|g| g["name"] == "apps"));
        let (_, _, apps) = get("/apis/apps", "application/json", None).await;
        let v1 = json!({"groupVersion": "apps/v1", "version": "v1"});
        assert_eq!(
            apps,
            json!({"kind": "APIGroup", "apiVersion": "v1", "name": "apps", "versions": [v1], "preferredVersion": v1})
        );
        let (_, _, list) = get("/apis/apps/v1", "application/json", None).await;
        let names: Vec<&str> =
            list["resources"].as_array().unwrap().iter().filter_map(|r| r["name"].as_str()).collect();
        assert!(names.contains(&"deployments/scale") && names.is_sorted());
        let (_, _, core) = get("/api/v1", "application/json", None).await;
        assert!(core.get("apiVersion").is_none());
        let hash = |name: &str| {
            let resources = core["resources"].as_array().unwrap();
            resources.iter().find(|one| one["name"] == name).unwrap().get("storageVersionHash").cloned()
        };
        assert_eq!((hash("pods"), hash("pods/status")), (Some(json!("xPOwRZ+Yhw8=")), None));
    }

    #[tokio::test]
    async fn unknown_groups_and_versions_differ() {
        assert_eq!(get("/apis/apps/v1beta2", "*/*", None).await.2["reason"], "NotFound");
        assert_eq!(get("/api/v2", "*/*", None).await.2["reason"], "NotFound");
        let (code, _, body) = get("/apis/no-such-group.example", "*/*", None).await;
        assert_eq!((code, body), (404, Value::Null));
    }

    #[tokio::test]
    async fn the_aggregated_document_is_negotiated_and_cached() {
        let (code, headers, core) = get("/api", AGGREGATED, None).await;
        assert_eq!((code, &core["apiVersion"]), (200, &json!("apidiscovery.k8s.io/v2")));
        let resources = core["items"][0]["versions"][0]["resources"].as_array().unwrap();
        let ns = resources.iter().find(|r| r["resource"] == "namespaces").unwrap();
        assert_eq!(ns["responseKind"], json!({"group": "", "version": "", "kind": "Namespace"}));
        assert_eq!(ns["subresources"][0]["subresource"], "finalize");
        let (code, _, _) = get("/api", AGGREGATED, headers.get(ETAG).cloned()).await;
        assert_eq!(code, 304);
        assert_eq!(get("/api", "application/json", None).await.2["kind"], "APIVersions");
    }

    async fn protobuf_of(path: &str, accept: &str) -> (String, Bytes) {
        let (parts, ()) = Request::builder().uri(path).header(ACCEPT, accept).body(()).unwrap().into_parts();
        let info = RequestInfo::parse(&Method::GET, path, None);
        let index = ResourceIndex::builtin();
        let response =
            Discovery::default().handle(path, &parts, &info, own(&index, &Extensions::default())).unwrap();
        let media_type = response.headers()[http::header::CONTENT_TYPE].to_str().unwrap().to_owned();
        (media_type, response.into_body().collect().await.unwrap().to_bytes())
    }

    #[tokio::test]
    async fn every_document_has_a_protobuf_form() {
        let plain = protobuf::MEDIA_TYPE;
        let aggregated = format!("{plain};g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList,{plain}");
        let rows = [
            ("/api", plain, "APIVersions"),
            ("/apis", plain, "APIGroupList"),
            ("/apis/apps", plain, "APIGroup"),
            ("/api/v1", plain, "APIResourceList"),
            ("/apis", aggregated.as_str(), "APIGroupDiscoveryList"),
        ];
        for (path, accept, kind) in rows {
            let (media_type, bytes) = protobuf_of(path, accept).await;
            assert!(media_type.starts_with(plain), "{path} {media_type}");
            assert_eq!(protobuf::decode_envelope(&bytes).unwrap().kind, kind, "{path}");
        }
    }

    #[test]
    fn version_order_matches_upstream() {
        let mut versions = vec!["foo", "v1alpha1", "v1beta2", "v2", "v1", "v1beta10", "v10"];
        versions.sort_by_key(|v| std::cmp::Reverse(VersionRank::of(v)));
        assert_eq!(versions, ["v10", "v2", "v1", "v1beta10", "v1beta2", "v1alpha1", "foo"]);
    }
}
