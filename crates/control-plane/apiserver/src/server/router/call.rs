//! Builds a [`Call`] from a request: its body, field manager and write options.

use axum::body::{Body, HttpBody};
use bytes::Bytes;
use coracle_api::IgnoreQuotaUsage;
use coracle_api::field::{FieldError, FieldErrors};
use coracle_api::status::Status;
use coracle_api::user::UserInfo;
use coracle_api_semantics::decode::FieldValidation;
use http::header::{EXPECT, USER_AGENT};
use http::request::Parts;
use http::{HeaderMap, Method};
use http_body_util::{BodyExt, LengthLimitError, Limited};
use serde_json::json;

use crate::endpoints::negotiate;
use crate::request::{Call, FIELD_MANAGER_BYTES_MAX, ObjectFormat, RequestInfo, Verb};

/// How much of an oversized body is drained. A client still sending when the connection closes would miss
/// the 413.
const DISCARDED_BYTES_MAX: usize = 32 * 1024 * 1024;
/// The field manager of clients that send neither `fieldManager` nor a user agent.
const UNKNOWN_MANAGER: &str = "unknown";

/// Reads the whole body.
///
/// # Errors
/// 413 beyond `bytes_max`, after draining the body; 400 if reading fails.
pub(super) async fn read_body(parts: &Parts, body: Body, bytes_max: usize) -> Result<Bytes, Status> {
    if matches!(parts.method, Method::GET | Method::HEAD) {
        return Ok(Bytes::new());
    }
    let mut body = body;
    let size_hint = usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX);
    if size_hint <= bytes_max {
        match Limited::new(&mut body, bytes_max).collect().await {
            Ok(body) => return Ok(body.to_bytes()),
            Err(error) if error.downcast_ref::<LengthLimitError>().is_some() => {}
            Err(error) => return Err(Status::bad_request(format!("failed to read request body: {error}"))),
        }
    }
    // A client that sent `Expect` has not started sending.
    if size_hint <= DISCARDED_BYTES_MAX && !parts.headers.contains_key(EXPECT) {
        discard(&mut body).await;
    }
    Err(Status::too_large(format_args!("limit is {bytes_max}")))
}

/// Drains the rest of a body, up to a limit.
async fn discard(body: &mut Body) {
    let mut left = DISCARDED_BYTES_MAX;
    while let Some(Ok(frame)) = body.frame().await {
        match left.checked_sub(frame.data_ref().map_or(0, Bytes::len)) {
            Some(less) => left = less,
            None => return,
        }
    }
}

/// Builds the request for the registry or a virtual resource.
///
/// # Errors
/// 422 for invalid write options.
pub(super) fn build_call(
    parts: &Parts,
    info: &RequestInfo,
    user: UserInfo,
    body: Bytes,
    format: ObjectFormat,
) -> Result<Call, Status> {
    let content_type = negotiate::content_type(&parts.headers);
    let (field_validation, dry_run) = write_options(info, content_type.as_deref())?;
    let user_agent = user_agent(&parts.headers);
    let field_manager = match info.query.non_empty("fieldManager") {
        Some(manager) => manager.to_owned(),
        None => default_field_manager(user_agent),
    };
    Ok(Call {
        info: info.clone(),
        user,
        format,
        content_type,
        field_manager,
        field_validation,
        dry_run,
        ignores_quota_usage: dry_run && parts.extensions.get::<IgnoreQuotaUsage>().is_some(),
        create_denial: None,
        user_agent: user_agent.to_owned(),
        body,
    })
}

fn user_agent(headers: &HeaderMap) -> &str {
    headers.get(USER_AGENT).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

/// The product name in a user agent.
fn default_field_manager(user_agent: &str) -> String {
    let program = user_agent.split('/').next().unwrap_or_default();
    let mut manager: String = program.chars().filter(|c| !c.is_control()).collect();
    let end = manager.floor_char_boundary(FIELD_MANAGER_BYTES_MAX);
    manager.truncate(end);
    if manager.is_empty() { UNKNOWN_MANAGER.to_owned() } else { manager }
}

/// Checks the options that create, update and patch take in the query.
///
/// # Errors
/// 422 about `CreateOptions`, `UpdateOptions` or `PatchOptions`.
fn write_options(info: &RequestInfo, content_type: Option<&str>) -> Result<(FieldValidation, bool), Status> {
    let kind = match info.verb {
        Verb::Create => "CreateOptions",
        Verb::Update => "UpdateOptions",
        Verb::Patch => "PatchOptions",
        _ => return Ok((FieldValidation::Warn, false)),
    };
    let mut errors = FieldErrors::new();
    let dry_run: Vec<&str> = info.query.all("dryRun").collect();
    if dry_run.iter().any(|value| *value != "All") {
        errors.push(FieldError::not_supported("dryRun", json!(dry_run), &["All"]));
    }
    if let Some(manager) = info.query.get("fieldManager") {
        if manager.len() > FIELD_MANAGER_BYTES_MAX {
            errors.push(FieldError::too_long("fieldManager", FIELD_MANAGER_BYTES_MAX));
        }
        if manager.chars().any(char::is_control) {
            errors.push(FieldError::invalid(
                "fieldManager",
                manager,
                "should only contain printable characters",
            ));
        }
    }
    let field_validation = match info.query.get("fieldValidation") {
        None | Some("" | "Warn") => FieldValidation::Warn,
        Some("Ignore") => FieldValidation::Ignore,
        Some("Strict") => FieldValidation::Strict,
        Some(other) => {
            let supported = ["", "Ignore", "Strict", "Warn"];
            errors.push(FieldError::not_supported("fieldValidation", other, &supported));
            FieldValidation::Warn
        }
    };
    let is_apply = content_type.is_some_and(|t| t.starts_with("application/apply-patch"));
    if info.verb == Verb::Patch && is_apply && info.query.non_empty("fieldManager").is_none() {
        errors.push(FieldError::required("fieldManager", "is required for apply patch"));
    }
    if info.verb == Verb::Patch && !is_apply && info.query.get("force").is_some() {
        errors.push(FieldError::forbidden("force", "may not be specified for non-apply patch"));
    }
    if errors.is_empty() {
        return Ok((field_validation, !dry_run.is_empty()));
    }
    Err(Status::invalid("meta.k8s.io", kind, "", errors))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::BODY_BYTES_MAX;

    fn options(method: Method, query: &str) -> Result<bool, String> {
        let info = RequestInfo::parse(&method, "/api/v1/namespaces/n/configmaps/c", Some(query));
        write_options(&info, Some("application/merge-patch+json")).map(|(_, dry)| dry).map_err(|s| s.message)
    }

    #[test]
    fn validates_write_options() {
        assert_eq!(options(Method::PUT, ""), Ok(false));
        assert_eq!(options(Method::PUT, "dryRun=All&fieldValidation=Strict"), Ok(true));
        assert_eq!(options(Method::DELETE, "dryRun=x"), Ok(false), "DeleteOptions are validated separately");
        assert_eq!(
            options(Method::PATCH, "dryRun=None").unwrap_err(),
            "PatchOptions.meta.k8s.io \"\" is invalid: dryRun: Unsupported value: [\"None\"]: supported values: \"All\""
        );
        assert_eq!(
            options(Method::PUT, "fieldValidation=Loose").unwrap_err(),
            "UpdateOptions.meta.k8s.io \"\" is invalid: fieldValidation: Unsupported value: \"Loose\": \
             supported values: \"\", \"Ignore\", \"Strict\", \"Warn\""
        );
        assert_eq!(
            options(Method::PATCH, "force=false").unwrap_err(),
            "PatchOptions.meta.k8s.io \"\" is invalid: force: Forbidden: may not be specified for non-apply patch"
        );
        let long = format!("fieldManager={}", "x".repeat(FIELD_MANAGER_BYTES_MAX + 1));
        assert!(options(Method::PUT, &long).unwrap_err().contains("fieldManager: Too long"));
    }

    #[test]
    fn only_dry_runs_can_ignore_quota_usage() {
        for (query, has_extension, expected) in
            [("dryRun=All", true, true), ("dryRun=All", false, false), ("", true, false)]
        {
            let (mut parts, ()) = http::Request::new(()).into_parts();
            if has_extension {
                parts.extensions.insert(IgnoreQuotaUsage);
            }
            let info = RequestInfo::parse(&Method::POST, "/api/v1/namespaces/n/pods", Some(query));
            let call =
                build_call(&parts, &info, UserInfo::anonymous(), Bytes::new(), ObjectFormat::default());
            assert_eq!(call.unwrap().ignores_quota_usage, expected, "{query} {has_extension}");
        }
    }

    #[test]
    fn derives_field_manager_from_user_agent() {
        assert_eq!(default_field_manager("kubectl/v1.36 (linux/amd64)"), "kubectl");
        assert_eq!(default_field_manager(""), "unknown");
        assert_eq!(default_field_manager(&"é".repeat(100)).len(), FIELD_MANAGER_BYTES_MAX);
    }

    #[tokio::test]
    async fn bodies_are_bounded() {
        let parts = |method: Method| {
            let (parts, ()) = http::Request::builder().method(method).body(()).unwrap().into_parts();
            parts
        };
        let large = || Body::from(vec![b'x'; BODY_BYTES_MAX + 1]);
        assert_eq!(read_body(&parts(Method::POST), large(), BODY_BYTES_MAX).await.unwrap_err().code, 413);
        assert_eq!(read_body(&parts(Method::GET), large(), BODY_BYTES_MAX).await.unwrap(), Bytes::new());
        let streamed = futures::stream::iter(
            (0..2).map(|_| Ok::<_, std::io::Error>(Bytes::from(vec![0; BODY_BYTES_MAX]))),
        );
        assert_eq!(
            read_body(&parts(Method::POST), Body::from_stream(streamed), BODY_BYTES_MAX)
                .await
                .unwrap_err()
                .code,
            413
        );
        let count = DISCARDED_BYTES_MAX / BODY_BYTES_MAX + 4;
        let endless = futures::stream::iter(
            (0..count).map(|_| Ok::<_, std::io::Error>(Bytes::from(vec![0; BODY_BYTES_MAX]))),
        );
        assert_eq!(
            read_body(&parts(Method::POST), Body::from_stream(endless), BODY_BYTES_MAX)
                .await
                .unwrap_err()
                .code,
            413
        );
        let fits = Body::from(vec![b'x'; BODY_BYTES_MAX]);
        assert_eq!(
            read_body(&parts(Method::POST), fits, BODY_BYTES_MAX).await.unwrap().len(),
            BODY_BYTES_MAX
        );
    }
}
