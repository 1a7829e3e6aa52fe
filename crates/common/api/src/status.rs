//! `metav1.Status`, the response to every request that returns no object, with kube-apiserver's codes,
//! reasons and messages. All failures are converted to a status here, which [limits their size](crate::excerpt).

use std::collections::HashSet;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::excerpt::{
    CAUSE_BYTES_MAX, CAUSES_BYTES_MAX, CAUSES_MAX, MESSAGE_BYTES_MAX, NAME_BYTES_MAX, shorten,
};
use crate::field::FieldError;

/// A `metav1.Status`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "camelCase")]
#[error("{message}")]
pub struct Status {
    /// Always `Status`.
    pub kind: String,
    /// Always `v1`.
    pub api_version: String,
    /// List metadata; empty.
    #[serde(default)]
    pub metadata: Map<String, Value>,
    /// `Success` or `Failure`.
    pub status: String,
    /// A human-readable description.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub message: String,
    /// A machine-readable reason; empty on success.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub reason: String,
    /// The affected object and the causes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub details: Option<Box<Details>>,
    /// The HTTP status code; on success 0, which is left out.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub code: u16,
}

fn is_zero(code: &u16) -> bool {
    *code == 0
}

/// The object, causes and delay of a status.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Details {
    /// The object's name.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub name: String,
    /// The object's API group.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub group: String,
    /// The resource (plural), or the kind for `Invalid`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub kind: String,
    /// The object's uid.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub uid: String,
    /// The individual causes of the failure.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub causes: Vec<Cause>,
    /// The suggested retry delay; 0 if there is none.
    #[serde(default, skip_serializing_if = "is_zero_u32")]
    pub retry_after_seconds: u32,
}

fn is_zero_u32(value: &u32) -> bool {
    *value == 0
}

/// One cause of a failure.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Cause {
    /// A machine-readable reason.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub reason: String,
    /// A human-readable description.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub message: String,
    /// The path of the offending field.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub field: String,
}

impl Cause {
    /// A cause whose long texts are shortened.
    pub fn new(reason: &str, message: impl Into<String>, field: impl Into<String>) -> Self {
        let message: String = message.into();
        let field: String = field.into();
        Self {
            reason: reason.to_owned(),
            message: shorten(message, CAUSE_BYTES_MAX).into_owned(),
            field: shorten(field, NAME_BYTES_MAX).into_owned(),
        }
    }
}

/// Takes as many causes as a status may list.
fn limit_causes(causes: impl Iterator<Item = Cause>) -> Vec<Cause> {
    let mut listed = Vec::new();
    let mut bytes = 0;
    for cause in causes.take(CAUSES_MAX) {
        bytes += cause.message.len() + cause.field.len();
        listed.push(cause);
        if bytes > CAUSES_BYTES_MAX {
            break;
        }
    }
    listed
}

/// `plural.group`, or `plural` in the core group.
fn qualified(group: &str, name: &str) -> String {
    if group.is_empty() { name.to_owned() } else { format!("{name}.{group}") }
}

impl Status {
    /// A failure with a custom code and reason. The constructors below cover the usual ones.
    pub fn failure(code: u16, reason: &str, message: impl Into<String>) -> Self {
        let message: String = message.into();
        Self {
            kind: "Status".to_owned(),
            api_version: "v1".to_owned(),
            metadata: Map::new(),
            status: "Failure".to_owned(),
            message: shorten(message, MESSAGE_BYTES_MAX).into_owned(),
            reason: reason.to_owned(),
            details: None,
            code,
        }
    }

    /// A success status, for deletions that return no object.
    pub fn success(details: Option<Details>) -> Self {
        Self { status: "Success".to_owned(), details: details.map(Box::new), ..Self::failure(0, "", "") }
    }

    fn with_object(mut self, group: &str, kind: &str, name: &str) -> Self {
        let details = self.details.get_or_insert_default();
        details.group = shorten(group, NAME_BYTES_MAX).into_owned();
        details.kind = shorten(kind, NAME_BYTES_MAX).into_owned();
        details.name = shorten(name, NAME_BYTES_MAX).into_owned();
        self
    }

    /// Adds one cause.
    pub fn with_cause(mut self, reason: &str, message: impl Into<String>, field: impl Into<String>) -> Self {
        self.details.get_or_insert_default().causes.push(Cause::new(reason, message, field));
        self
    }

    /// Sets the causes, up to a size limit.
    pub fn with_causes(mut self, causes: impl Iterator<Item = Cause>) -> Self {
        self.details.get_or_insert_default().causes = limit_causes(causes);
        self
    }

    /// Sets when the client should try again.
    pub fn with_retry_after(mut self, seconds: u32) -> Self {
        self.details.get_or_insert_default().retry_after_seconds = seconds;
        self
    }

    /// The HTTP status code of the response.
    pub fn http_code(&self) -> u16 {
        if self.code == 0 { 200 } else { self.code }
    }

    /// 404: there is no such object.
    pub fn not_found(group: &str, plural: &str, name: &str) -> Self {
        let message = format!("{} {name:?} not found", qualified(group, plural));
        Self::failure(404, "NotFound", message).with_object(group, plural, name)
    }

    /// 404: no resource is served at this path.
    pub fn no_such_path() -> Self {
        let mut status = Self::failure(404, "NotFound", "the server could not find the requested resource");
        status.details = Some(Box::default());
        status
    }

    /// 409: an object with this name already exists.
    pub fn already_exists(group: &str, plural: &str, name: &str) -> Self {
        let message = format!("{} {name:?} already exists", qualified(group, plural));
        Self::failure(409, "AlreadyExists", message).with_object(group, plural, name)
    }

    /// 409: the write conflicts with the stored object.
    pub fn conflict(group: &str, plural: &str, name: &str, detail: impl std::fmt::Display) -> Self {
        let message =
            format!("Operation cannot be fulfilled on {} {name:?}: {detail}", qualified(group, plural));
        Self::failure(409, "Conflict", message).with_object(group, plural, name)
    }

    /// 409: the object's resourceVersion is not the stored one.
    pub fn modified(group: &str, plural: &str, name: &str) -> Self {
        let detail =
            "the object has been modified; please apply your changes to the latest version and try again";
        Self::conflict(group, plural, name, detail)
    }

    /// 422: validation failed. Lists all errors up to a size limit, and counts the others.
    pub fn invalid(group: &str, kind: &str, name: &str, errors: Vec<FieldError>) -> Self {
        let to_cause = |error: &FieldError| {
            Cause::new(error.kind.reason(), error.message_without_path(), error.path.as_str())
        };
        let causes = limit_causes(errors.iter().map(to_cause));

        let mut texts: Vec<String> = errors.iter().take(causes.len()).map(ToString::to_string).collect();
        let omitted = errors.len() - causes.len();
        if omitted > 0 {
            texts.push(format!("and {omitted} more"));
        }
        let mut seen = HashSet::new();
        let unique: Vec<&str> = texts.iter().map(String::as_str).filter(|text| seen.insert(*text)).collect();
        let all = if let [one] = unique[..] { one.to_owned() } else { format!("[{}]", unique.join(", ")) };

        let name = shorten(name, NAME_BYTES_MAX);
        let message = format!("{} {name:?} is invalid: {all}", qualified(group, kind));
        Self::failure(422, "Invalid", message).with_object(group, kind, &name).with_causes(causes.into_iter())
    }

    /// 400: the request is malformed.
    pub fn bad_request(message: impl Into<String>) -> Self {
        Self::failure(400, "BadRequest", message)
    }

    /// 403: the caller lacks permission, or the operation is not allowed at all.
    pub fn forbidden(group: &str, plural: &str, name: &str, detail: impl std::fmt::Display) -> Self {
        let resource = qualified(group, plural);
        let message = match (plural.is_empty(), name.is_empty()) {
            (true, _) => format!("forbidden: {detail}"),
            (false, true) => format!("{resource} is forbidden: {detail}"),
            (false, false) => format!("{resource} {name:?} is forbidden: {detail}"),
        };
        Self::failure(403, "Forbidden", message).with_object(group, plural, name)
    }

    /// 401: authentication failed.
    pub fn unauthorized() -> Self {
        Self::failure(401, "Unauthorized", "Unauthorized")
    }

    /// 405: the resource does not support `action`, a verb such as `update`.
    pub fn method_not_allowed(group: &str, plural: &str, action: &str) -> Self {
        let message =
            format!("{action} is not supported on resources of kind {:?}", qualified(group, plural));
        Self::failure(405, "MethodNotAllowed", message).with_object(group, plural, "")
    }

    /// 405: the HTTP method is not supported on this path.
    pub fn method_unknown() -> Self {
        let mut status = Self::failure(
            405,
            "MethodNotAllowed",
            "the server does not allow this method on the requested resource",
        );
        status.details = Some(Box::default());
        status
    }

    /// 406: the `Accept` header matches none of the `offered` media types.
    pub fn not_acceptable(offered: &[&str]) -> Self {
        let message = format!("only the following media types are accepted: {}", offered.join(", "));
        Self::failure(406, "NotAcceptable", message)
    }

    /// 415: the body's `Content-Type` is none of the `offered` media types.
    pub fn unsupported_media_type(offered: &[&str]) -> Self {
        let message = format!(
            "the body of the request was in an unknown format - accepted media types include: {}",
            offered.join(", ")
        );
        Self::failure(415, "UnsupportedMediaType", message)
    }

    /// 410: the revision or continue token is too old.
    pub fn expired(message: impl Into<String>) -> Self {
        Self::failure(410, "Expired", message)
    }

    /// 410: the requested item is no longer available.
    pub fn gone(message: impl Into<String>) -> Self {
        Self::failure(410, "Gone", message)
    }

    /// 413: the body or object is larger than allowed.
    pub fn too_large(message: impl std::fmt::Display) -> Self {
        Self::failure(413, "RequestEntityTooLarge", format!("Request entity too large: {message}"))
    }

    /// 504: the request timed out.
    pub fn timeout(message: impl std::fmt::Display, retry_after_seconds: u32) -> Self {
        Self::failure(504, "Timeout", format!("Timeout: {message}")).with_retry_after(retry_after_seconds)
    }

    /// 429: too many requests for now.
    pub fn too_many_requests(message: impl Into<String>, retry_after_seconds: u32) -> Self {
        Self::failure(429, "TooManyRequests", message).with_retry_after(retry_after_seconds)
    }

    /// 503: the server cannot serve this now.
    pub fn service_unavailable(message: impl Into<String>) -> Self {
        Self::failure(503, "ServiceUnavailable", message)
    }

    /// 500: an internal server error.
    pub fn internal(message: impl std::fmt::Display) -> Self {
        let text = message.to_string();
        Self::failure(500, "InternalError", format!("Internal error occurred: {text}"))
            .with_cause("", text, "")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn not_found_matches_upstream() {
        let status = Status::not_found("coordination.k8s.io", "leases", "zzz");
        assert_eq!(
            serde_json::to_value(&status).unwrap(),
            json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure", "reason": "NotFound",
                "message": "leases.coordination.k8s.io \"zzz\" not found", "code": 404,
                "details": {"name": "zzz", "group": "coordination.k8s.io", "kind": "leases"}})
        );
    }

    #[test]
    fn invalid_lists_all_causes_and_deduplicates_messages() {
        let errors = vec![
            FieldError::required("spec.a", ""),
            FieldError::required("spec.a", ""),
            FieldError::invalid("spec.b", 1, "no"),
        ];
        let status = Status::invalid("apps", "Deployment", "d", errors);
        assert_eq!(
            status.message,
            "Deployment.apps \"d\" is invalid: [spec.a: Required value, spec.b: Invalid value: 1: no]"
        );
        assert_eq!(status.details.unwrap().causes.len(), 3);
        assert_eq!(status.code, 422);
    }

    #[test]
    fn counts_omitted_causes() {
        let errors = (0..CAUSES_MAX + 7).map(|i| FieldError::required(format!("spec[{i}]"), "")).collect();
        let status = Status::invalid("apps", "Deployment", "d", errors);
        assert!(status.message.ends_with(", and 7 more]"));
        assert_eq!(status.details.unwrap().causes.len(), CAUSES_MAX);
    }

    #[test]
    fn size_does_not_depend_on_the_input() {
        let long = "x".repeat(1 << 20);
        let size = |status: &Status| serde_json::to_vec(status).unwrap().len();
        let error = FieldError::invalid(&long, json!([long]), "must be short");
        for status in [
            Status::bad_request(format!("invalid selector {long:?}")),
            Status::not_found("", "pods", &long),
            Status::internal(&long),
            Status::invalid("", "Pod", &long, vec![error.clone()]),
        ] {
            assert!(size(&status) < 2 * MESSAGE_BYTES_MAX, "{:.80}", status.message);
        }

        let many = Status::invalid("", "Pod", "p", vec![error; 20]);
        assert!(size(&many) < CAUSES_BYTES_MAX + 2 * MESSAGE_BYTES_MAX);
        assert!(many.message.contains("must be short"));
    }

    #[test]
    fn success_omits_code_and_responds_200() {
        let status = Status::success(None);
        assert_eq!(
            serde_json::to_value(&status).unwrap(),
            json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success"})
        );
        assert_eq!(status.http_code(), 200);
    }

    #[test]
    fn codes_match_reasons() {
        let rows = [
            (Status::already_exists("", "pods", "a"), 409, "AlreadyExists"),
            (Status::modified("", "pods", "a"), 409, "Conflict"),
            (Status::bad_request("x"), 400, "BadRequest"),
            (Status::forbidden("", "pods", "a", "no"), 403, "Forbidden"),
            (Status::unauthorized(), 401, "Unauthorized"),
            (Status::method_unknown(), 405, "MethodNotAllowed"),
            (Status::not_acceptable(&["application/json"]), 406, "NotAcceptable"),
            (Status::unsupported_media_type(&["application/json"]), 415, "UnsupportedMediaType"),
            (Status::expired("x"), 410, "Expired"),
            (Status::too_large("x"), 413, "RequestEntityTooLarge"),
            (Status::timeout("x", 1), 504, "Timeout"),
            (Status::too_many_requests("x", 1), 429, "TooManyRequests"),
            (Status::internal("x"), 500, "InternalError"),
        ];
        for (status, code, reason) in rows {
            assert_eq!((status.code, status.reason.as_str()), (code, reason));
        }
    }
}
