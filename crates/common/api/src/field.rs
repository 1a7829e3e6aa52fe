//! Field validation errors, with the messages and reasons that kube-apiserver reports in the causes of an
//! `Invalid` status.

use std::fmt;
use std::ops::Range;

use serde_json::Value;

use crate::Version;
use crate::excerpt::{
    CAUSE_BYTES_MAX, CAUSES_BYTES_MAX, CAUSES_MAX, NAME_BYTES_MAX, VALUE_BYTES_MAX, shorten,
};

/// The errors of one object, in validation order.
pub type FieldErrors = Vec<FieldError>;

/// Whether a status has no space for further errors in any release, so that expensive checks can be skipped.
pub fn is_full(errors: &[FieldError]) -> bool {
    let mut count = 0;
    let mut bytes = 0;
    for error in errors.iter().filter(|error| error.releases == Version::ALL) {
        count += 1;
        bytes += error.detail.len() + error.value.as_ref().and_then(Value::as_str).map_or(0, str::len);
        if count > CAUSES_MAX || bytes > CAUSES_BYTES_MAX {
            return true;
        }
    }
    false
}

/// The type of a field error (upstream's `field.ErrorType`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorType {
    /// A required field is missing.
    Required,
    /// The value breaks a rule.
    Invalid,
    /// The value is not one of the supported values.
    NotSupported,
    /// The field may not be set, or not be changed, here.
    Forbidden,
    /// A value that must be unique is repeated.
    Duplicate,
    /// The value is too long.
    TooLong,
    /// There are too many items.
    TooMany,
    /// The value names something that does not exist.
    NotFound,
    /// The value has the wrong type.
    TypeInvalid,
    /// The rule could not be evaluated.
    InternalError,
}

impl ErrorType {
    /// The machine-readable reason of a status cause.
    pub fn reason(self) -> &'static str {
        match self {
            Self::Required => "FieldValueRequired",
            Self::Invalid => "FieldValueInvalid",
            Self::NotSupported => "FieldValueNotSupported",
            Self::Forbidden => "FieldValueForbidden",
            Self::Duplicate => "FieldValueDuplicate",
            Self::TooLong => "FieldValueTooLong",
            Self::TooMany => "FieldValueTooMany",
            Self::NotFound => "FieldValueNotFound",
            Self::TypeInvalid => "FieldValueTypeInvalid",
            Self::InternalError => "InternalError",
        }
    }

    fn text(self) -> &'static str {
        match self {
            Self::Required => "Required value",
            Self::Invalid | Self::TypeInvalid => "Invalid value",
            Self::NotSupported => "Unsupported value",
            Self::Forbidden => "Forbidden",
            Self::Duplicate => "Duplicate value",
            Self::TooLong => "Too long",
            Self::TooMany => "Too many",
            Self::NotFound => "Not found",
            Self::InternalError => "Internal error",
        }
    }
}

/// A validation error of one field (upstream's `field.Error`).
#[derive(Clone, Debug, PartialEq)]
pub struct FieldError {
    /// The field's path, such as `spec.containers[0].name`.
    pub path: String,
    /// The error type.
    pub kind: ErrorType,
    /// The offending value, for the types that show it.
    pub value: Option<Value>,
    /// The explanation; may be empty.
    pub detail: String,
    /// The Kubernetes releases that have the rule. Validation drops the error if it emulates another one.
    pub releases: Range<Version>,
}

impl FieldError {
    /// An error that every release reports. Long texts are [shortened](crate::excerpt).
    pub fn new(
        path: impl fmt::Display,
        kind: ErrorType,
        value: Option<Value>,
        detail: impl Into<String>,
    ) -> Self {
        let path = shorten(path.to_string(), NAME_BYTES_MAX).into_owned();
        let value = value.map(|value| match value {
            Value::String(text) => Value::String(shorten(text, VALUE_BYTES_MAX).into_owned()),
            other => other,
        });
        let detail: String = detail.into();
        let detail = shorten(detail, CAUSE_BYTES_MAX).into_owned();
        Self { path, kind, value, detail, releases: Version::ALL }
    }

    /// Limits the rule to Kubernetes 1.`minor` and later.
    #[must_use]
    pub fn since(mut self, minor: u8) -> Self {
        self.releases.start = Version::v1(minor);
        self
    }

    /// Limits the rule to the releases before Kubernetes 1.`minor`.
    #[must_use]
    pub fn before(mut self, minor: u8) -> Self {
        self.releases.end = Version::v1(minor);
        self
    }

    /// A required field is missing.
    pub fn required(path: impl fmt::Display, detail: impl Into<String>) -> Self {
        Self::new(path, ErrorType::Required, None, detail)
    }

    /// `value` breaks a rule.
    pub fn invalid(path: impl fmt::Display, value: impl Into<Value>, detail: impl Into<String>) -> Self {
        Self::new(path, ErrorType::Invalid, Some(value.into()), detail)
    }

    /// An `Invalid` error that shows no value, for rules that involve several fields.
    pub fn invalid_without_value(path: impl fmt::Display, detail: impl Into<String>) -> Self {
        Self::new(path, ErrorType::Invalid, None, detail)
    }

    /// `value` is not one of `supported`.
    pub fn not_supported<S: fmt::Debug>(
        path: impl fmt::Display,
        value: impl Into<Value>,
        supported: &[S],
    ) -> Self {
        let mut detail = String::new();
        for (i, one) in supported.iter().enumerate() {
            detail.push_str(if i == 0 { "supported values: " } else { ", " });
            detail.push_str(&format!("{one:?}"));
        }
        Self::new(path, ErrorType::NotSupported, Some(value.into()), detail)
    }

    /// The field may not be set or changed.
    pub fn forbidden(path: impl fmt::Display, detail: impl Into<String>) -> Self {
        Self::new(path, ErrorType::Forbidden, None, detail)
    }

    /// `value` occurs twice.
    pub fn duplicate(path: impl fmt::Display, value: impl Into<Value>) -> Self {
        Self::new(path, ErrorType::Duplicate, Some(value.into()), "")
    }

    /// The value is longer than `max` bytes.
    pub fn too_long(path: impl fmt::Display, max: usize) -> Self {
        Self::new(path, ErrorType::TooLong, None, format!("may not be more than {max} bytes"))
    }

    /// There are `actual` items where `max` are allowed.
    pub fn too_many(path: impl fmt::Display, actual: usize, max: usize) -> Self {
        let unit = if max == 1 { "item" } else { "items" };
        Self::new(path, ErrorType::TooMany, Some(actual.into()), format!("must have at most {max} {unit}"))
    }

    /// `value` names something that does not exist.
    pub fn not_found(path: impl fmt::Display, value: impl Into<Value>) -> Self {
        Self::new(path, ErrorType::NotFound, Some(value.into()), "")
    }

    /// `value` has the wrong type.
    pub fn type_invalid(path: impl fmt::Display, value: impl Into<Value>, detail: impl Into<String>) -> Self {
        Self::new(path, ErrorType::TypeInvalid, Some(value.into()), detail)
    }

    /// The rule could not be evaluated.
    pub fn internal(path: impl fmt::Display, detail: impl Into<String>) -> Self {
        Self::new(path, ErrorType::InternalError, None, detail)
    }

    /// The error without its path: the message of a status cause.
    pub fn message_without_path(&self) -> String {
        let mut text = self.kind.text().to_owned();
        let shows_value = !matches!(
            self.kind,
            ErrorType::Required | ErrorType::Forbidden | ErrorType::TooLong | ErrorType::InternalError
        );
        if let (true, Some(value)) = (shows_value, &self.value) {
            text.push_str(": ");
            match value {
                Value::String(s) => text.push_str(&format!("{s:?}")),
                other => text.push_str(&go_json(other)),
            }
        }
        if !self.detail.is_empty() {
            text.push_str(": ");
            text.push_str(&self.detail);
        }
        shorten(text, CAUSE_BYTES_MAX).into_owned()
    }
}

/// Serializes a value with the HTML escaping of Go's JSON encoder.
fn go_json(value: &Value) -> String {
    let text = value.to_string();
    if !text.contains(['<', '>', '&']) {
        return text;
    }
    text.replace('<', "\\u003c").replace('>', "\\u003e").replace('&', "\\u0026")
}

impl fmt::Display for FieldError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}: {}",
            if self.path.is_empty() { "<nil>" } else { &self.path },
            self.message_without_path()
        )
    }
}

/// A field path as a linked list on the caller's stack. It allocates nothing until it is formatted, which
/// shortens long names.
#[derive(Clone, Copy, Debug)]
pub struct FieldPath<'a> {
    parent: Option<&'a FieldPath<'a>>,
    segment: Segment<'a>,
}

#[derive(Clone, Copy, Debug)]
enum Segment<'a> {
    Root,
    Field(&'a str),
    Index(usize),
    Key(&'a str),
}

impl<'a> FieldPath<'a> {
    /// The path of the whole object.
    pub const ROOT: FieldPath<'static> = FieldPath { parent: None, segment: Segment::Root };

    /// A path that begins with the field `name`.
    pub const fn new(name: &'a str) -> Self {
        Self { parent: None, segment: Segment::Field(name) }
    }

    /// The child field `name`.
    pub const fn child(&'a self, name: &'a str) -> FieldPath<'a> {
        FieldPath { parent: Some(self), segment: Segment::Field(name) }
    }

    /// The item `index` of this list.
    pub const fn index(&'a self, index: usize) -> FieldPath<'a> {
        FieldPath { parent: Some(self), segment: Segment::Index(index) }
    }

    /// The entry `key` of this map.
    pub const fn key(&'a self, key: &'a str) -> FieldPath<'a> {
        FieldPath { parent: Some(self), segment: Segment::Key(key) }
    }

    /// The path as in Go's JSON decoding errors: field names only, without list indexes or map keys.
    pub fn without_subscripts(&self) -> String {
        let mut out = self.parent.map(FieldPath::without_subscripts).unwrap_or_default();
        if let Segment::Field(name) = self.segment {
            if !out.is_empty() {
                out.push('.');
            }
            out.push_str(&shorten(name, NAME_BYTES_MAX));
        }
        out
    }

    /// The path as in strict decoding errors, where map keys are written like fields.
    pub fn with_dotted_keys(&self) -> String {
        let mut out = self.parent.map(FieldPath::with_dotted_keys).unwrap_or_default();
        match self.segment {
            Segment::Root => {}
            Segment::Field(name) | Segment::Key(name) => {
                if !out.is_empty() {
                    out.push('.');
                }
                out.push_str(&shorten(name, NAME_BYTES_MAX));
            }
            Segment::Index(index) => out.push_str(&format!("[{index}]")),
        }
        out
    }

    fn is_root(&self) -> bool {
        matches!(self.segment, Segment::Root) && self.parent.is_none()
    }
}

impl fmt::Display for FieldPath<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(parent) = self.parent {
            parent.fmt(f)?;
        }
        match self.segment {
            Segment::Root => Ok(()),
            Segment::Field(name) if self.parent.is_none_or(FieldPath::is_root) => {
                f.write_str(&shorten(name, NAME_BYTES_MAX))
            }
            Segment::Field(name) => write!(f, ".{}", shorten(name, NAME_BYTES_MAX)),
            Segment::Index(index) => write!(f, "[{index}]"),
            Segment::Key(key) => write!(f, "[{}]", shorten(key, NAME_BYTES_MAX)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_format_matches_upstream() {
        let spec = FieldPath::new("spec");
        let list = spec.child("containers");
        let item = list.index(2);
        assert_eq!(item.child("name").to_string(), "spec.containers[2].name");
        assert_eq!(item.child("name").without_subscripts(), "spec.containers.name");
        let labels = FieldPath::ROOT;
        let meta = labels.child("metadata");
        assert_eq!(meta.key("a/b").to_string(), "metadata[a/b]");
    }

    #[test]
    fn errors_do_not_retain_long_input() {
        let long = "x".repeat(1 << 20);
        let labels = FieldPath::new("labels");
        assert!(labels.key(&long).to_string().len() < 2 * NAME_BYTES_MAX);

        let error = FieldError::invalid(labels.key(&long), long.as_str(), format!("{long} is invalid"));
        assert!(format!("{error:?}").len() < 2 * CAUSE_BYTES_MAX);
        assert!(error.to_string().ends_with("x is invalid"));

        let mut errors = vec![error.clone().since(99); 100];
        assert!(!is_full(&errors));
        errors.extend(vec![error; 100]);
        assert!(is_full(&errors));
    }

    #[test]
    fn error_format_matches_upstream() {
        let rows = [
            (FieldError::required("a", ""), "a: Required value"),
            (FieldError::required("a", "why"), "a: Required value: why"),
            (FieldError::invalid("a", "x\"y", "no"), "a: Invalid value: \"x\\\"y\": no"),
            (FieldError::invalid("a", -1, "no"), "a: Invalid value: -1: no"),
            (FieldError::invalid("a", serde_json::json!(["<"]), "no"), "a: Invalid value: [\"\\u003c\"]: no"),
            (FieldError::invalid_without_value("a", "no"), "a: Invalid value: no"),
            (
                FieldError::not_supported("a", "X", &["A", "B"]),
                "a: Unsupported value: \"X\": supported values: \"A\", \"B\"",
            ),
            (FieldError::forbidden("a", "no"), "a: Forbidden: no"),
            (FieldError::duplicate("a", "x"), "a: Duplicate value: \"x\""),
            (FieldError::too_long("a", 5), "a: Too long: may not be more than 5 bytes"),
            (FieldError::too_many("a", 3, 2), "a: Too many: 3: must have at most 2 items"),
        ];
        for (error, text) in rows {
            assert_eq!(error.to_string(), text);
        }
    }
}
