//! Content negotiation (`Accept` and `Content-Type`) by kube-apiserver's rules: clauses in order of
//! preference, exact types or `*/*` only, and the `as`, `g` and `v` parameters to request a Table or partial
//! metadata.
//!
//! Tables and custom resources have no protobuf encoding. Partial metadata and `Status` always do.

use coracle_api::field::FieldError;
use coracle_api::status::{Details, Status};
use coracle_api_semantics::protobuf;
use http::HeaderMap;
use http::header::{ACCEPT, ACCEPT_ENCODING, CONTENT_TYPE};

use crate::endpoints::respond::Compress;
use crate::request::{
    BODY_MEDIA_TYPES, Encoding, Include, MetaVersion, ObjectFormat, Query, RequestInfo, Shape, Verb,
};

/// Maximum number of `Accept` clauses parsed; the rest are ignored.
const CLAUSES_MAX: usize = 32;
/// The media types of watch streams.
const STREAM_MEDIA_TYPES: [&str; 2] =
    ["application/json;stream=watch", "application/vnd.kubernetes.protobuf;stream=watch"];

/// One clause of an `Accept` header.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Clause<'a> {
    /// Type and subtype, as sent.
    pub(crate) media_type: &'a str,
    /// Parameters without `q`.
    pub(crate) parameters: Vec<(&'a str, &'a str)>,
    quality: f32,
}

impl<'a> Clause<'a> {
    /// The first value of a parameter.
    pub(crate) fn parameter(&self, name: &str) -> Option<&'a str> {
        self.parameters.iter().find(|(k, _)| k.eq_ignore_ascii_case(name)).map(|(_, v)| *v)
    }

    fn parse(text: &'a str) -> Self {
        let mut parts = text.split(';').map(str::trim);
        let media_type = parts.next().unwrap_or_default();
        let mut clause = Self { media_type, parameters: Vec::new(), quality: 1.0 };
        for (key, value) in parts.filter_map(|p| p.split_once('=')) {
            let key = key.trim();
            let value = value.trim().trim_matches('"');
            if key.eq_ignore_ascii_case("q") {
                clause.quality = value.parse().unwrap_or(1.0);
            } else {
                clause.parameters.push((key, value));
            }
        }
        clause
    }
}

/// The clauses of all `Accept` headers, best first. An empty list accepts anything.
pub(crate) fn accept_clauses(headers: &HeaderMap) -> Vec<Clause<'_>> {
    let mut clauses: Vec<Clause<'_>> = headers
        .get_all(ACCEPT)
        .iter()
        .filter_map(|value| value.to_str().ok())
        .flat_map(|value| value.split(','))
        .map(str::trim)
        .filter(|clause| !clause.is_empty())
        .take(CLAUSES_MAX)
        .map(Clause::parse)
        .filter(|clause| clause.quality > 0.0)
        .collect();
    clauses.sort_by(|a, b| b.quality.total_cmp(&a.quality));
    clauses
}

/// The encodings that a resource supports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Representations {
    /// JSON, YAML and protobuf: built-in kinds.
    All,
    /// JSON and YAML: custom resources.
    Text,
}

/// Negotiates the response format of a resource request.
///
/// # Errors
/// 406 if no supported format is acceptable, 400 for an unknown `includeObject`.
pub(crate) fn resource_format(
    headers: &HeaderMap,
    info: &RequestInfo,
    representations: Representations,
) -> Result<ObjectFormat, Status> {
    let clauses = accept_clauses(headers);
    let mut format = ObjectFormat::default();
    if !clauses.is_empty() {
        let found = clauses.iter().find_map(|clause| Some((clause, clause_format(clause, representations)?)));
        let streams = matches!(info.verb, Verb::List | Verb::Watch);
        let (clause, requested) = found.ok_or_else(|| not_acceptable(&clauses, representations, streams))?;
        check_shape(clause.parameter("as"), info.verb)?;
        format = requested;
    }
    if info.verb == Verb::Watch && format.encoding == Encoding::Yaml {
        return Err(Status::not_acceptable(&STREAM_MEDIA_TYPES));
    }
    if let Shape::Table { include, .. } = &mut format.shape {
        *include = include_object(&info.query)?;
    }
    format.pretty = format.pretty || info.query.flag("pretty") == Some(true);
    Ok(format)
}

/// Negotiates JSON, YAML or protobuf for a response with no Table or metadata form.
///
/// # Errors
/// 406 when none is accepted.
pub(crate) fn plain_format(headers: &HeaderMap, query: &Query) -> Result<ObjectFormat, Status> {
    let clauses = accept_clauses(headers);
    let pretty = query.flag("pretty") == Some(true);
    if clauses.is_empty() {
        return Ok(ObjectFormat { pretty, ..ObjectFormat::default() });
    }
    clauses
        .iter()
        .filter(|clause| clause.parameter("as").is_none())
        .find_map(|clause| encoding(clause.media_type))
        .map(|encoding| ObjectFormat { encoding, pretty, ..ObjectFormat::default() })
        .ok_or_else(|| not_acceptable(&clauses, Representations::All, false))
}

/// Negotiates the format of an error `Status`, falling back to JSON.
pub(crate) fn error_format(headers: &HeaderMap) -> ObjectFormat {
    let encoding = accept_clauses(headers)
        .iter()
        .filter(|clause| clause.parameter("as").is_none())
        .find_map(|clause| encoding(clause.media_type))
        .unwrap_or_default();
    ObjectFormat { encoding, ..ObjectFormat::default() }
}

/// JSON regardless of `Accept`, for documents that are not API objects.
pub(crate) fn json_format(query: &Query) -> ObjectFormat {
    ObjectFormat { pretty: query.flag("pretty") == Some(true), ..ObjectFormat::default() }
}

/// Allows compression if the client accepts gzip and the verb is get or list.
pub(crate) fn compression(headers: &HeaderMap, info: &RequestInfo) -> Compress {
    let accepts_gzip = headers
        .get_all(ACCEPT_ENCODING)
        .iter()
        .filter_map(|value| value.to_str().ok())
        .flat_map(|value| value.split(','))
        .filter_map(|clause| {
            let (coding, rest) = clause.split_once(';').unwrap_or((clause, ""));
            coding.trim().eq_ignore_ascii_case("gzip").then_some(rest)
        })
        .any(|rest| !matches!(rest.trim(), "q=0" | "q=0.0"));
    if accepts_gzip && matches!(info.verb, Verb::Get | Verb::List) { Compress::Gzip } else { Compress::No }
}

/// The body's media type, lower case and without parameters.
pub(crate) fn content_type(headers: &HeaderMap) -> Option<String> {
    let value = headers.get(CONTENT_TYPE)?.to_str().ok()?;
    let media_type = value.split(';').next()?.trim();
    (!media_type.is_empty()).then(|| media_type.to_ascii_lowercase())
}

fn encoding(media_type: &str) -> Option<Encoding> {
    match media_type.to_ascii_lowercase().as_str() {
        "application/json" | "*/*" => Some(Encoding::Json),
        "application/yaml" => Some(Encoding::Yaml),
        protobuf::MEDIA_TYPE => Some(Encoding::Protobuf),
        _ => None,
    }
}

fn clause_format(clause: &Clause<'_>, representations: Representations) -> Option<ObjectFormat> {
    let encoding = encoding(clause.media_type)?;
    if clause.parameter("stream").is_some_and(|stream| stream != "watch") {
        return None;
    }
    let shape = match ["as", "g", "v"].map(|name| clause.parameter(name)) {
        [None, None, None] => Shape::Object,
        [kind, ..] => transform_shape(kind?, clause)?,
    };
    let is_supported = match (encoding, shape) {
        (Encoding::Protobuf, Shape::Object) => representations == Representations::All,
        (Encoding::Protobuf, Shape::Table { .. }) => false,
        _ => true,
    };
    if !is_supported {
        return None;
    }
    Some(ObjectFormat { encoding, shape, pretty: clause.parameter("pretty") == Some("1") })
}

/// Rejects `PartialObjectMetadata` for a list and `PartialObjectMetadataList` for a get.
fn check_shape(kind: Option<&str>, verb: Verb) -> Result<(), Status> {
    let message = match (kind, verb) {
        (Some("PartialObjectMetadata"), Verb::List) => {
            "you requested PartialObjectMetadata, but the requested object is a list"
        }
        (Some("PartialObjectMetadataList"), Verb::Get) => {
            "you requested PartialObjectMetadataList, but the requested object is not a list"
        }
        _ => return Ok(()),
    };
    Err(Status::failure(406, "NotAcceptable", message))
}

fn transform_shape(kind: &str, clause: &Clause<'_>) -> Option<Shape> {
    if clause.parameter("g") != Some("meta.k8s.io") {
        return None;
    }
    let version = match clause.parameter("v")? {
        "v1" => MetaVersion::V1,
        "v1beta1" => MetaVersion::V1Beta1,
        _ => return None,
    };
    match kind {
        "Table" => Some(Shape::Table { version, include: Include::default() }),
        "PartialObjectMetadata" | "PartialObjectMetadataList" => Some(Shape::Metadata { version }),
        _ => None,
    }
}

fn include_object(query: &Query) -> Result<Include, Status> {
    match query.get("includeObject") {
        None | Some("" | "Metadata") => Ok(Include::Metadata),
        Some("None") => Ok(Include::None),
        Some("Object") => Ok(Include::Object),
        Some(other) => {
            let error =
                FieldError::invalid("includeObject", other, "must be 'Metadata', 'Object', 'None', or empty");
            Err(Status::bad_request(format!("Unable to convert to Table as requested: {error}")))
        }
    }
}

/// Builds the 406. For built-in kinds, an unknown media type is worded differently from unsupported
/// parameters.
fn not_acceptable(clauses: &[Clause<'_>], representations: Representations, streams: bool) -> Status {
    if representations == Representations::Text
        || clauses.iter().any(|clause| encoding(clause.media_type).is_some())
    {
        return Status::not_acceptable(&BODY_MEDIA_TYPES);
    }
    let mut offered = BODY_MEDIA_TYPES.to_vec();
    if streams {
        offered.extend(STREAM_MEDIA_TYPES);
    }
    let message = format!("406: Not Acceptable\n\nAvailable representations: {}", offered.join(", "));
    let mut status = Status::failure(406, "NotAcceptable", message);
    status.details = Some(Box::new(Details::default()));
    status
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::{HeaderValue, Method};

    fn headers(accept: &str) -> HeaderMap {
        let mut headers = HeaderMap::new();
        headers.insert(ACCEPT, HeaderValue::from_str(accept).unwrap());
        headers
    }

    fn format_of(accept: &str, uri: &str, representations: Representations) -> Result<ObjectFormat, u16> {
        let (path, query) = uri.split_once('?').map_or((uri, None), |(p, q)| (p, Some(q)));
        let info = RequestInfo::parse(&Method::GET, path, query);
        resource_format(&headers(accept), &info, representations).map_err(|s| s.code)
    }

    fn format(accept: &str, uri: &str) -> Result<ObjectFormat, u16> {
        format_of(accept, uri, Representations::All)
    }

    const LIST: &str = "/api/v1/pods";
    const TABLES: &str = "application/json;as=Table;v=v1;g=meta.k8s.io,\
        application/json;as=Table;v=v1beta1;g=meta.k8s.io,application/json";

    #[test]
    fn parses_client_accept_headers() {
        let json = ObjectFormat::default();
        let yaml = ObjectFormat { encoding: Encoding::Yaml, ..json };
        let protobuf = ObjectFormat { encoding: Encoding::Protobuf, ..json };
        let table =
            |include| ObjectFormat { shape: Shape::Table { version: MetaVersion::V1, include }, ..json };
        let metadata = ObjectFormat { shape: Shape::Metadata { version: MetaVersion::V1 }, ..json };
        let table: &[(&str, &str, Result<ObjectFormat, u16>)] = &[
            ("", LIST, Ok(json)),
            ("*/*", LIST, Ok(json)),
            ("application/json", LIST, Ok(json)),
            ("application/yaml", LIST, Ok(yaml)),
            ("application/vnd.kubernetes.protobuf,application/json", LIST, Ok(protobuf)),
            ("application/vnd.kubernetes.protobuf;q=0.5,application/json", LIST, Ok(json)),
            ("application/vnd.kubernetes.protobuf", LIST, Ok(protobuf)),
            ("application/vnd.kubernetes.protobuf;as=Table;v=v1;g=meta.k8s.io", LIST, Err(406)),
            ("application/vnd.kubernetes.protobuf;stream=watch", "/api/v1/pods?watch=1", Ok(protobuf)),
            ("application/vnd.kubernetes.protobuf", "/api/v1/pods?watch=1", Ok(protobuf)),
            ("application/*", LIST, Err(406)),
            ("text/csv", LIST, Err(406)),
            ("text/html,application/xhtml+xml;q=0.9,*/*;q=0.8", LIST, Ok(json)),
            ("application/json;q=0.1, application/yaml", LIST, Ok(yaml)),
            (TABLES, LIST, Ok(table(Include::Metadata))),
            (TABLES, "/api/v1/pods?includeObject=Object", Ok(table(Include::Object))),
            (TABLES, "/api/v1/pods?includeObject=Everything", Err(400)),
            ("application/json;as=Table;v=v9;g=meta.k8s.io", LIST, Err(406)),
            ("application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1", LIST, Ok(metadata)),
            ("application/json;stream=watch", "/api/v1/pods?watch=1", Ok(json)),
            ("application/json;stream=watch", LIST, Ok(json)),
            ("application/json;stream=other", LIST, Err(406)),
            ("application/json;charset=latin1", LIST, Ok(json)),
            ("application/json;g=meta.k8s.io;v=v1", LIST, Err(406)),
            ("application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1", LIST, Err(406)),
            ("application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1", "/api/v1/nodes/n", Ok(metadata)),
            ("application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1", "/api/v1/nodes/n", Err(406)),
            ("application/yaml", "/api/v1/pods?watch=1", Err(406)),
        ];
        for (accept, uri, want) in table {
            assert_eq!(format(accept, uri), *want, "{accept} {uri}");
        }
    }

    #[test]
    fn unknown_media_types_get_a_distinct_error() {
        let rows = [
            ("text/csv", LIST, true),
            ("application/json;as=Table;v=v9;g=meta.k8s.io", LIST, false),
            ("application/yaml", "/api/v1/pods?watch=1", false),
        ];
        for (accept, uri, has_details) in rows {
            let (path, query) = uri.split_once('?').map_or((uri, None), |(p, q)| (p, Some(q)));
            let info = RequestInfo::parse(&Method::GET, path, query);
            let rejected = resource_format(&headers(accept), &info, Representations::All).unwrap_err();
            assert_eq!(rejected.details.is_some(), has_details, "{accept}: {rejected}");
        }
    }

    #[test]
    fn custom_resources_support_protobuf_only_for_metadata() {
        let protobuf = ObjectFormat { encoding: Encoding::Protobuf, ..ObjectFormat::default() };
        let metadata = ObjectFormat { shape: Shape::Metadata { version: MetaVersion::V1 }, ..protobuf };
        let partial = "application/vnd.kubernetes.protobuf;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1";
        let uri = "/apis/gold.test/v1/kites";
        let rows = [
            ("application/vnd.kubernetes.protobuf", Err(406)),
            ("application/vnd.kubernetes.protobuf,application/json", Ok(ObjectFormat::default())),
            (partial, Ok(metadata)),
        ];
        for (accept, want) in rows {
            assert_eq!(format_of(accept, uri, Representations::Text), want, "{accept}");
        }
        assert_eq!(error_format(&headers("application/vnd.kubernetes.protobuf")), protobuf);
        let plain = format!("{partial},application/json");
        assert_eq!(error_format(&headers(&plain)), ObjectFormat::default());
    }

    #[test]
    fn only_reads_are_compressed() {
        let mut headers = HeaderMap::new();
        headers.insert(ACCEPT_ENCODING, HeaderValue::from_static("deflate, gzip;q=1.0"));
        let info = |method, uri| RequestInfo::parse(&method, uri, None);
        assert_eq!(compression(&headers, &info(Method::GET, LIST)), Compress::Gzip);
        assert_eq!(compression(&headers, &info(Method::POST, LIST)), Compress::No);
        headers.insert(ACCEPT_ENCODING, HeaderValue::from_static("gzip;q=0"));
        assert_eq!(compression(&headers, &info(Method::GET, LIST)), Compress::No);
    }

    #[test]
    fn strips_content_type_parameters() {
        let mut headers = HeaderMap::new();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("Application/JSON; charset=utf-8"));
        assert_eq!(content_type(&headers).as_deref(), Some("application/json"));
    }
}
