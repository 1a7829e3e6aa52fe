//! The last-applied annotation of client-side `kubectl apply`. A server-side apply by kubectl takes over its
//! fields without conflict, and keeps it up to date.

use coracle_api::meta;
use coracle_api::schema::Schema;
use serde_json::Value;

use super::compare::compare;
use super::owned::field_set;
use super::set::FieldSet;
use super::shape::FieldContext;

/// The annotation.
const ANNOTATION: &str = "kubectl.kubernetes.io/last-applied-configuration";
/// Maximum total size of an object's annotations.
const ANNOTATIONS_BYTES_MAX: usize = 256 * 1024;

/// The annotation's fields that are unchanged in `live`; `None` without an annotation in `api_version`.
pub(super) fn owned_by_annotation(live: &Value, schema: &Schema, api_version: &str) -> Option<FieldSet> {
    let last: Value = serde_json::from_str(meta::annotation(live, ANNOTATION)?).ok()?;
    if !last.is_object() || meta::api_version(&last) != api_version {
        return None;
    }
    let context = FieldContext::root(schema);
    let changes = compare(&last, live, context);
    Some(field_set(&last, context).difference(&changes.changed).difference(&changes.removed))
}

/// Updates an existing annotation to `applied`. Removes it if the annotations would be too large.
pub(super) fn refresh(object: &mut Value, applied: &Value) {
    if meta::annotation(object, ANNOTATION).is_none() {
        return;
    }
    let mut applied = applied.clone();
    let metadata = applied.get_mut("metadata").and_then(Value::as_object_mut);
    if let Some(annotations) = metadata.and_then(|m| m.get_mut("annotations")).and_then(Value::as_object_mut)
    {
        annotations.remove(ANNOTATION);
    }
    let text = escape_html(&format!("{applied}\n"));
    let Some(annotations) = object.pointer_mut("/metadata/annotations").and_then(Value::as_object_mut) else {
        return;
    };
    annotations.insert(ANNOTATION.to_owned(), text.into());
    let bytes: usize = annotations.iter().map(|(k, v)| k.len() + v.as_str().map_or(0, str::len)).sum();
    if bytes > ANNOTATIONS_BYTES_MAX {
        annotations.remove(ANNOTATION);
    }
}

/// Escapes JSON for HTML and scripts, as Go's encoder does.
fn escape_html(json: &str) -> String {
    let mut out = String::with_capacity(json.len());
    for c in json.chars() {
        match c {
            '<' | '>' | '&' | '\u{2028}' | '\u{2029}' => out.push_str(&format!("\\u{:04x}", u32::from(c))),
            _ => out.push(c),
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn escapes_html_characters() {
        let mut object = json!({"metadata": {"annotations": {ANNOTATION: "{}"}}});
        refresh(&mut object, &json!({"data": {"a": "1<2&3"}}));
        assert_eq!(
            meta::annotation(&object, ANNOTATION).unwrap(),
            "{\"data\":{\"a\":\"1\\u003c2\\u00263\"}}\n"
        );
    }
}
