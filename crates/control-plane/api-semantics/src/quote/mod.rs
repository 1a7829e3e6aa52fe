//! Shows the objects in validation errors as kube-apiserver does.
//!
//! It serializes its internal Go structs, which have other names, another order, and every field that is unset. Kinds
//! therefore report plain values, and [`quote_objects`] rewrites them from a table of those structs.

mod diff;
mod types;

use std::io::Cursor;

use coracle_api::field::ErrorType;
use coracle_api::{FieldError, FieldErrors, Version};
use serde::ser::{Serialize, SerializeMap, Serializer};
use serde_json::Value;
use serde_json::ser::{CompactFormatter, Formatter, PrettyFormatter};

use self::types::{GoField, GoType};
use crate::check::LARGE_ERRORS_MAX;

/// Maximum size of a quoted object. Unset fields can make it a hundred times larger than in the request, so a larger one
/// is shown as it was sent.
const QUOTE_BYTES_MAX: usize = 256 * 1024;

/// Rewrites the values in the errors of `object`, a built-in object of this group and kind.
pub fn quote_objects(errors: &mut FieldErrors, object: &Value, group: &str, kind: &str, release: Version) {
    let Some(ty) = GoType::of_kind(group, kind, release) else { return };
    let root = Typed { ty, value: object, parent: &Value::Null };

    let is_scalar = |value: &Value| value.is_string() || value.is_number() || value.is_boolean();
    let quoting =
        errors.iter_mut().filter(|error| error.value.as_ref().is_some_and(|value| !is_scalar(value)));
    for error in quoting.take(LARGE_ERRORS_MAX) {
        let detail = match error.kind {
            ErrorType::Forbidden => describe_change(error, root),
            _ => describe_value(error, root),
        };
        if let Some(detail) = detail {
            error.detail = detail;
            error.value = None;
        }
    }
}

/// A `Forbidden` error that [`quote_objects`] follows with the difference between two values of the field at `path`.
pub(crate) fn forbidden_change(path: &str, detail: &str, old: Value, new: Value) -> FieldError {
    FieldError::new(path, ErrorType::Forbidden, Some(Value::Array(vec![old, new])), detail)
}

fn describe_change(error: &FieldError, root: Typed<'_>) -> Option<String> {
    let [old, new] = error.value.as_ref()?.as_array()?.as_slice() else { return None };
    let field = root.at_path(&error.path)?;
    let text = |value| Typed { value, ..field }.to_text(PrettyFormatter::with_indent(b" "));
    Some(format!("{}\n{}", error.detail, diff::unified(&text(old)?, &text(new)?)?))
}

fn describe_value(error: &FieldError, root: Typed<'_>) -> Option<String> {
    let value = error.value.as_ref()?;
    // Some errors have a path that does not exist, or show another value than the one there.
    let named = root.at_path(&error.path).filter(|field| field.value == value);
    let field = named.or_else(|| root.find(value))?;

    let text = field.to_text(CompactFormatter)?;
    Some(if error.detail.is_empty() { text } else { format!("{text}: {}", error.detail) })
}

/// A part of an object, with the Go type that holds it.
#[derive(Clone, Copy)]
struct Typed<'a> {
    ty: GoType,
    value: &'a Value,
    /// The object that has it as a field.
    parent: &'a Value,
}

impl<'a> Typed<'a> {
    /// Follows a path such as `spec.ports[0]`.
    fn at_path(self, path: &str) -> Option<Self> {
        path.split(['.', '[']).try_fold(self, |current, step| match step.strip_suffix(']') {
            Some(key) => {
                let value = match key.parse::<usize>() {
                    Ok(index) => current.value.get(index),
                    Err(_) => current.value.get(key),
                };
                Some(Self { ty: current.ty.element()?, value: value?, ..current })
            }
            None => current.named_field(step),
        })
    }

    fn named_field(self, name: &str) -> Option<Self> {
        self.ty.fields().find_map(|field| {
            let typed = self.field(field);
            if field.key.eq_ignore_ascii_case(name) {
                return Some(typed);
            }
            if field.is_embedded { typed.named_field(name) } else { None }
        })
    }

    /// Finds a part that equals `target`. An empty one could have any type.
    fn find(self, target: &Value) -> Option<Self> {
        let mut children: Box<dyn Iterator<Item = &Value>> = match self.value {
            Value::Array(items) if !items.is_empty() => Box::new(items.iter()),
            Value::Object(members) if !members.is_empty() => Box::new(members.values()),
            _ => return None,
        };
        if self.value == target {
            return Some(self);
        }
        match self.ty.element() {
            Some(ty) => children.find_map(|value| Self { ty, value, ..self }.find(target)),
            None => self.ty.fields().find_map(|field| self.field(field).find(target)),
        }
    }

    fn field(self, field: GoField) -> Self {
        if field.is_embedded && field.key != "metadata" {
            return Self { ty: field.ty, ..self };
        }
        let member = |object: &'a Value| {
            let mut members = object.as_object()?.iter();
            members.find(|(key, _)| key.eq_ignore_ascii_case(field.key)).map(|(_, value)| value)
        };
        let mut value = member(self.value);
        if self.ty.is("core.PodSecurityContext") {
            // Before Kubernetes 1.37, it also holds some fields of the pod spec, such as `hostNetwork`.
            value = value.or_else(|| member(self.parent));
        }
        Self { ty: field.ty, value: value.unwrap_or(&Value::Null), parent: self.value }
    }

    /// Serializes it like Go; `None` if it is too large.
    fn to_text(self, formatter: impl Formatter) -> Option<String> {
        let mut buffer = vec![0; QUOTE_BYTES_MAX];
        let mut cursor = Cursor::new(buffer.as_mut_slice());
        self.serialize(&mut serde_json::Serializer::with_formatter(&mut cursor, formatter)).ok()?;
        let length = usize::try_from(cursor.position()).ok()?;

        let text = str::from_utf8(buffer.get(..length)?).ok()?;
        Some(text.replace('<', "\\u003c").replace('>', "\\u003e").replace('&', "\\u0026"))
    }

    fn serialize_fields<M: SerializeMap>(self, map: &mut M) -> Result<(), M::Error> {
        for field in self.ty.fields() {
            let typed = self.field(field);
            if field.is_embedded {
                typed.serialize_fields(map)?;
            } else if !(field.is_omitted_if_empty && typed.value.is_null()) {
                map.serialize_entry(field.name, &typed)?;
            }
        }
        Ok(())
    }
}

impl Serialize for Typed<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match (self.value, self.ty.element()) {
            (Value::Array(items), Some(ty)) => {
                serializer.collect_seq(items.iter().map(|value| Self { ty, value, ..*self }))
            }
            (Value::Object(members), Some(ty)) => {
                serializer.collect_map(members.iter().map(|(key, value)| (key, Self { ty, value, ..*self })))
            }
            (Value::Null, _) if !self.ty.is_struct() || self.ty.is_pointer() => {
                self.ty.zero().serialize(serializer)
            }
            _ if self.ty.is_struct() => {
                let mut map = serializer.serialize_map(None)?;
                self.serialize_fields(&mut map)?;
                map.end()
            }
            (other, _) => other.serialize(serializer),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn quoted(group: &str, kind: &str, object: &Value, error: FieldError) -> String {
        let mut errors = vec![error];
        quote_objects(&mut errors, object, group, kind, Version::v1(34));
        errors[0].to_string()
    }

    #[test]
    fn shows_internal_structs() {
        let taint = json!({"key": "a", "effect": "NoExecute"});
        let node = json!({"spec": {"taints": [taint]}});
        let shown = r#"{"Key":"a","Value":"","Effect":"NoExecute","TimeAdded":null}"#;
        let rows = [
            ("spec.taints[0]", taint.clone(), shown),
            ("metadata.taints[0]", taint, shown),
            ("spec.providerID", Value::Null, r#""""#),
            ("spec", Value::Null, "null"),
            ("spec", json!({"b": 1}), r#"{"b":1}"#),
        ];
        for (path, value, expected) in rows {
            let error = FieldError::invalid(path, value, "no");
            assert_eq!(quoted("", "Node", &node, error), format!("{path}: Invalid value: {expected}: no"));
        }
    }

    #[test]
    fn shows_forbidden_changes_as_a_diff() {
        let error = forbidden_change("roleRef", "no", json!({"name": "a"}), json!({"name": "b"}));
        let expected = "roleRef: Forbidden: no\n@@ -1,5 +1,5 @@\n {\n  \"APIGroup\": \"\",\n  \"Kind\": \"\",\n\
            - \"Name\": \"a\"\n+ \"Name\": \"b\"\n }\n";
        assert_eq!(quoted("rbac.authorization.k8s.io", "RoleBinding", &json!({}), error), expected);
    }

    #[test]
    fn does_not_inflate_large_objects() {
        let volumes = Value::Array(vec![json!({}); 1000]);
        let pod = json!({"spec": {"volumes": volumes}});
        assert!(quoted("", "Pod", &pod, FieldError::invalid("spec.volumes", volumes, "no")).len() < 4000);
    }
}
