//! The fields by which lists and watches select custom resources. Each version of a definition has its own
//! (`selectableFields`, KEP-4358).

use std::borrow::Cow;

use coracle_api::meta::{self, text};
use serde_json::Value;

use crate::resources::custom::value_at;
use crate::storage::SelectionAttributes;

/// One version's selectable fields: each selector name with its path.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct SelectableFields(Vec<(String, Vec<String>)>);

impl SelectableFields {
    /// Reads them from an entry of a CRD's `spec.versions`.
    pub(crate) fn of_version(version: &Value) -> Self {
        let fields = version.get("selectableFields").and_then(Value::as_array).into_iter().flatten();
        let names = fields.map(|field| text(field, "jsonPath").trim_start_matches('.').to_owned());
        Self(names.map(|name| (name.clone(), name.split('.').map(str::to_owned).collect())).collect())
    }

    /// The names.
    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|(name, _)| name.as_str())
    }

    /// Whether any of them is at or under the top-level field `name`.
    pub(crate) fn has_field_under(&self, name: &str) -> bool {
        self.0.iter().any(|(_, path)| path.first().is_some_and(|first| first == name))
    }

    /// The fields with their values as strings; empty for missing ones.
    pub(crate) fn values(&self, object: &Value) -> impl Iterator<Item = (Cow<'static, str>, String)> {
        self.0.iter().map(|(name, path)| {
            let value = match value_at(object, path) {
                Some(Value::String(text)) => text.clone(),
                Some(Value::Null) | None => String::new(),
                Some(other) => other.to_string(),
            };
            (Cow::Owned(name.clone()), value)
        })
    }

    /// Extracts an object's labels and selectable fields.
    pub(crate) fn attributes(&self, object: &Value) -> SelectionAttributes {
        SelectionAttributes::new(meta::labels(object), self.values(object).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn fields_are_compared_as_text() {
        let paths = [".host", ".spec.port", ".spec.on", ".spec.none.deep"];
        let paths = paths.map(|path| json!({"jsonPath": path}));
        let fields = SelectableFields::of_version(&json!({"selectableFields": paths}));
        assert_eq!(fields.names().collect::<Vec<_>>(), ["host", "spec.port", "spec.on", "spec.none.deep"]);
        let attributes =
            fields.attributes(&json!({"host": "a", "spec": {"port": 80, "on": false, "none": null}}));
        let rows = [("host", "a"), ("spec.port", "80"), ("spec.on", "false"), ("spec.none.deep", "")];
        for (name, value) in rows {
            assert_eq!(attributes.field(name), Some(value), "{name}");
        }
        assert_eq!(attributes.field("spec"), None);
        assert!(fields.has_field_under("spec") && !fields.has_field_under("port"));
        assert_eq!(SelectableFields::of_version(&json!({})), SelectableFields::default());
    }
}
