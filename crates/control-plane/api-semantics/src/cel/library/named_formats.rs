//! The functions that validate a string against a named format, as the API server validates its own fields.

use coracle_api::names;

use super::NO_OVERLOAD;
use crate::cel::value::{Opaque, Outcome, Value};
use crate::formats;
use crate::url::Url;

/// Returns the reasons why a text is invalid.
type Validator = fn(&str) -> Vec<String>;

const FORMATS: [(&str, Validator); 13] = [
    ("dns1123Label", names::dns1123_label),
    ("dns1123Subdomain", names::dns1123_subdomain),
    ("dns1035Label", names::dns1035_label),
    ("qualifiedName", names::qualified_name),
    ("dns1123LabelPrefix", |text| names::dns1123_label(&complete_prefix(text))),
    ("dns1123SubdomainPrefix", |text| names::dns1123_subdomain(&complete_prefix(text))),
    ("dns1035LabelPrefix", |text| names::dns1035_label(&complete_prefix(text))),
    ("labelValue", names::label_value),
    ("uri", |text| Url::parse_request(text).err().into_iter().collect()),
    ("uuid", |text| openapi("uuid", text, "does not match the UUID format")),
    ("byte", |text| openapi("byte", text, "invalid base64")),
    ("date", |text| openapi("date", text, "invalid date")),
    ("datetime", |text| openapi("datetime", text, "invalid datetime")),
];

pub(super) fn call(name: &str, arguments: &[Value]) -> Outcome {
    let find = |name: &str| FORMATS.into_iter().find(|(known, _)| *known == name);
    let named = |name: &str| find(name).map(|(name, _)| Value::from(Opaque::Format(name)));
    match (name, arguments) {
        ("format.named", [Value::String(name)]) => Ok(named(name).into()),
        ("validate", [format, Value::String(text)]) => {
            let Some(Opaque::Format(name)) = format.as_opaque() else { return NO_OVERLOAD };
            let reasons = find(name).map(|(_, validate)| validate(text)).unwrap_or_default();
            Ok((!reasons.is_empty()).then(|| reasons.into_iter().collect::<Value>()).into())
        }
        (_, []) => name.strip_prefix("format.").and_then(named).map_or(NO_OVERLOAD, Ok),
        _ => NO_OVERLOAD,
    }
}

/// A prefix may end with a dash. Kubernetes replaces it, and the character before it, with a letter.
fn complete_prefix(text: &str) -> String {
    let mut rest = text.strip_suffix('-').unwrap_or_default().chars();
    if rest.next_back().is_some() { format!("{}a", rest.as_str()) } else { text.to_owned() }
}

fn openapi(format: &str, text: &str, reason: &str) -> Vec<String> {
    if formats::check(format, text) == Some(true) { Vec::new() } else { vec![reason.to_owned()] }
}
