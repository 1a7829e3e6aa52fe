//! Checks the JSON types in a webhook's response, as Go does when it decodes a review into a struct.
//!
//! A field of the wrong type makes the call fail, so that `failurePolicy` applies. Unknown fields are ignored.

use coracle_api::encoding::{Base64Error, decode_base64};
use coracle_api::meta;
use coracle_api_semantics::go_json_type;
use serde_json::Value;

use GoType::{Any, Bool, Bytes, Int32, List, Map, Struct, Text};

const STRING: GoType = Text("string");
const UID: GoType = Text("types.UID");
const STATUS: GoType = Struct(
    "v1.Status",
    &[
        ("code", Int32),
        ("details", Struct("v1.StatusDetails", &[("group", STRING), ("kind", STRING), ("name", STRING)])),
        ("message", STRING),
        ("metadata", Struct("v1.ListMeta", &[])),
        ("reason", Text("v1.StatusReason")),
        ("status", STRING),
    ],
);
const ADMISSION_RESPONSE: GoType = Struct(
    "AdmissionResponse",
    &[
        ("allowed", Bool),
        ("auditAnnotations", Map("map[string]string", &STRING)),
        ("patch", Bytes),
        ("patchType", Text("PatchType")),
        ("status", STATUS),
        ("uid", UID),
        ("warnings", List("[]string", &STRING)),
    ],
);
const CONVERSION_RESPONSE: GoType = Struct(
    "ConversionResponse",
    &[("convertedObjects", List("[]runtime.RawExtension", &Any)), ("result", STATUS), ("uid", UID)],
);

/// The type of a field, with its name in Go. A name without a package is in the package of the review's version.
enum GoType {
    Any,
    Bool,
    Int32,
    Text(&'static str),
    /// Base64, or a list of numbers.
    Bytes,
    List(&'static str, &'static GoType),
    Map(&'static str, &'static GoType),
    Struct(&'static str, &'static [(&'static str, GoType)]),
}

/// A kind of review.
pub(crate) struct ReviewKind {
    group: &'static str,
    fields: GoType,
}

/// Why a response is not a review.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReviewError {
    #[error("couldn't get version/kind; json parse error: json: cannot unmarshal {found} into Go {target}")]
    TypeMeta { found: &'static str, target: String },
    #[error("json: cannot unmarshal {found} into Go struct field {field} of type {expected}")]
    Field { found: &'static str, field: String, expected: String },
    #[error(transparent)]
    Base64(Base64Error),
    #[error(
        "no kind {kind:?} is registered for version {api_version:?} in scheme \"pkg/runtime/scheme.go:110\""
    )]
    Kind { kind: String, api_version: String },
}

impl ReviewKind {
    pub(crate) const ADMISSION: Self = Self {
        group: "admission.k8s.io",
        fields: Struct(
            "AdmissionReview",
            &[("request", Struct("AdmissionRequest", &[])), ("response", ADMISSION_RESPONSE)],
        ),
    };
    pub(crate) const CONVERSION: Self = Self {
        group: "apiextensions.k8s.io",
        fields: Struct(
            "ConversionReview",
            &[("request", Struct("ConversionRequest", &[])), ("response", CONVERSION_RESPONSE)],
        ),
    };

    /// Checks that `body` can be decoded as this kind in `version`. It may omit `apiVersion` and `kind`.
    ///
    /// # Errors
    /// The first mismatch, worded as by Go's decoder.
    pub(crate) fn check(&self, body: &Value, version: &str) -> Result<(), ReviewError> {
        if !body.is_object() && !body.is_null() {
            let target = r#"value of type struct { APIVersion string "json:\"apiVersion,omitempty\""; Kind string "json:\"kind,omitempty\"" }"#;
            return Err(ReviewError::TypeMeta { found: go_json_type(body), target: target.to_owned() });
        }
        for name in ["apiVersion", "kind"] {
            if !body[name].is_string() && !body[name].is_null() {
                let target = format!("struct field .{name} of type string");
                return Err(ReviewError::TypeMeta { found: go_json_type(&body[name]), target });
            }
        }

        let expected_version = format!("{}/{version}", self.group);
        let or_default =
            |found: &str, expected: &str| if found.is_empty() { expected } else { found }.to_owned();
        let kind = or_default(meta::kind(body), self.fields.name());
        let api_version = or_default(meta::api_version(body), &expected_version);
        if kind != self.fields.name() || api_version != expected_version {
            return Err(ReviewError::Kind { kind, api_version });
        }
        self.fields.check(body, "", "", version)
    }

    /// Returns the type that `body` must declare and the one that it does, if they differ. Only `v1` requires that.
    pub(crate) fn undeclared_type(&self, body: &Value, version: &str) -> Option<(String, String)> {
        let expected = format!("{}/v1, Kind={}", self.group, self.fields.name());
        let api_version = Some(meta::api_version(body)).filter(|text| !text.is_empty()).unwrap_or("/");
        let found = format!("{api_version}, Kind={}", meta::kind(body));
        (version == "v1" && found != expected).then_some((expected, found))
    }
}

impl GoType {
    /// Checks the value at `path`, which is in a field of the struct `owner`.
    fn check(&self, value: &Value, owner: &str, path: &str, version: &str) -> Result<(), ReviewError> {
        let mismatch = |value: &Value, name: &str| {
            let is_local = name.starts_with(char::is_uppercase);
            let expected = if is_local { format!("{version}.{name}") } else { name.to_owned() };
            ReviewError::Field { found: go_json_type(value), field: format!("{owner}{path}"), expected }
        };
        match (self, value) {
            (Any, _) | (_, Value::Null) | (Bool, Value::Bool(_)) | (Text(_), Value::String(_)) => Ok(()),
            (Int32, _) if value.as_i64().is_some_and(|number| i32::try_from(number).is_ok()) => Ok(()),
            (Bytes, Value::String(text)) => decode_base64(text).map(drop).map_err(ReviewError::Base64),
            (Bytes, Value::Array(items)) => {
                let other =
                    items.iter().find(|item| item.as_u64().is_none_or(|number| number > u8::MAX.into()));
                other.map_or(Ok(()), |item| Err(mismatch(item, "uint8")))
            }
            (List(_, item), Value::Array(items)) => {
                items.iter().try_for_each(|value| item.check(value, owner, path, version))
            }
            (Map(_, item), Value::Object(entries)) => {
                entries.values().try_for_each(|value| item.check(value, owner, path, version))
            }
            (Struct(name, fields), Value::Object(_)) => fields.iter().try_for_each(|(field, of)| {
                of.check(&value[field], name.trim_start_matches("v1."), &format!("{path}.{field}"), version)
            }),
            _ => Err(mismatch(value, self.name())),
        }
    }

    fn name(&self) -> &'static str {
        match self {
            Any => "any",
            Bool => "bool",
            Int32 => "int32",
            Bytes => "[]uint8",
            Text(name) | List(name, _) | Map(name, _) | Struct(name, _) => name,
        }
    }
}
