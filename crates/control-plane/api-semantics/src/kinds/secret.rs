//! `core/v1 Secret`: `stringData` is written over `data`, and some types demand keys.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use coracle_api::{FieldError, FieldErrors, FieldPath, names};
use serde_json::{Map, Value};

use super::config::{DATA_BYTES_MAX, decoded_bytes, validate_immutable};
use super::{Kind, ValidationStep, check};
use crate::view::{at, entries, object_mut, text};

/// `core/v1 Secret`.
pub(super) struct Secret;

impl Kind for Secret {
    fn default(&self, object: &mut Value) {
        let strings = object.as_object_mut().and_then(|o| o.remove("stringData"));
        let Some(Value::Object(strings)) = strings else { return };
        if strings.is_empty() {
            return;
        }
        let encoded: Map<String, Value> = strings
            .into_iter()
            .map(|(key, value)| (key, STANDARD.encode(value.as_str().unwrap_or_default()).into()))
            .collect();
        if let Some(data) = object_mut(object, "data") {
            data.extend(encoded);
        }
    }

    fn validate(&self, object: &Value, errors: &mut FieldErrors) {
        let path = FieldPath::new("data");
        let mut size = 0;
        for (key, value) in entries(object, "data") {
            check::report_invalid(key, names::config_map_key(key), &path.key(key), errors);
            size += decoded_bytes(value.as_str().unwrap_or_default());
        }
        if size > DATA_BYTES_MAX {
            errors.push(FieldError::too_long(path, DATA_BYTES_MAX));
        }
        type_requirements(object, &path, errors);
    }

    fn validate_update(&self, new: &Value, old: &Value, errors: &mut FieldErrors) {
        check::immutable(new, old, "type", errors);
        validate_immutable(new, old, &["data"], errors);
    }

    fn update_validation_steps(&self) -> &'static [ValidationStep] {
        &[
            ValidationStep::MetadataChanges,
            ValidationStep::Changes,
            ValidationStep::Metadata,
            ValidationStep::Fields,
        ]
    }

    fn field_names(&self) -> &'static [&'static str] {
        &["type"]
    }

    fn selectable_fields(&self, object: &Value) -> Vec<(&'static str, String)> {
        vec![("type", text(object, "type").to_owned())]
    }
}

/// Checks the keys and annotations that the built-in secret types require.
fn type_requirements(object: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let value = |key: &str| at(object, "data").get(key).and_then(Value::as_str);
    match text(object, "type") {
        "kubernetes.io/service-account-token" => {
            let account = coracle_api::meta::annotation(object, "kubernetes.io/service-account.name");
            if account.is_none_or(str::is_empty) {
                let path_text = "metadata.annotations[kubernetes.io/service-account.name]";
                errors.push(FieldError::required(path_text, ""));
            }
        }
        "kubernetes.io/basic-auth" if value("username").is_none() && value("password").is_none() => {
            errors.push(FieldError::required(path.key("username"), ""));
            errors.push(FieldError::required(path.key("password"), ""));
        }
        "kubernetes.io/ssh-auth" if value("ssh-privatekey").is_none_or(str::is_empty) => {
            errors.push(FieldError::required(path.key("ssh-privatekey"), ""));
        }
        "kubernetes.io/tls" => {
            for key in ["tls.crt", "tls.key"].into_iter().filter(|key| value(key).is_none()) {
                errors.push(FieldError::required(path.key(key), ""));
            }
        }
        "kubernetes.io/dockercfg" => docker_config(value(".dockercfg"), &path.key(".dockercfg"), errors),
        "kubernetes.io/dockerconfigjson" => {
            docker_config(value(".dockerconfigjson"), &path.key(".dockerconfigjson"), errors);
        }
        _ => {}
    }
}

/// Registry credentials must be a JSON object. The error does not include them.
fn docker_config(value: Option<&str>, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let Some(value) = value else {
        errors.push(FieldError::required(path, ""));
        return;
    };
    let bytes = STANDARD.decode(value).unwrap_or_default();
    let detail = match serde_json::from_slice::<Value>(&bytes) {
        Ok(Value::Object(_) | Value::Null) => return,
        Ok(_) => "json: cannot unmarshal into Go value of type map[string]interface {}".to_owned(),
        Err(error) if error.is_eof() => "unexpected end of JSON input".to_owned(),
        Err(_) => "invalid character in JSON".to_owned(),
    };
    errors.push(FieldError::invalid(path, "<secret contents redacted>", detail));
}
