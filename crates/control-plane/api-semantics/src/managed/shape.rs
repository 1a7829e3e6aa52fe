//! How a value merges, by its schema: as one value, field by field, or item by item.
//!
//! Unknown fields that a custom resource preserves have no schema. There, objects merge field by field and
//! everything else is atomic.

use std::borrow::Cow;
use std::collections::BTreeMap;

use coracle_api::schema::{Field, ListType, MapType, Schema, Type};
use serde_json::{Map, Value};

use super::element::PathElement;

/// Its `name` is a list key, although Go omits it when empty.
const REFERENCE: &str = "LocalObjectReference";

/// A volume's `claimRef` is the only field that overrides the atomicity of its type.
static CLAIM_REFERENCE: std::sync::LazyLock<Schema> = std::sync::LazyLock::new(|| {
    let reference =
        coracle_api::schema::builtin("io.k8s.api.core.v1.ObjectReference").cloned().unwrap_or_default();
    Schema { map_type: MapType::Granular, ..reference }
});
static EMPTY_STRING: Value = Value::String(String::new());
static EMPTY: std::sync::LazyLock<Value> = std::sync::LazyLock::new(|| Value::Object(Map::new()));
static NULL: Value = Value::Null;

/// Whether JSON maps keep insertion order. They do if any crate in the binary enables serde_json's
/// `preserve_order`, as tests that embed a cluster may; the map is then not a `BTreeMap`.
const KEEPS_ORDER: bool = size_of::<Map<String, Value>>() != size_of::<BTreeMap<String, Value>>();

/// Returns the value with all object keys sorted, which the traversals rely on.
pub(super) fn with_sorted_keys(value: &Value) -> Cow<'_, Value> {
    if !KEEPS_ORDER {
        return Cow::Borrowed(value);
    }
    let mut value = value.clone();
    value.sort_all_objects();
    Cow::Owned(value)
}

/// The type at a position in an object.
#[derive(Clone, Copy)]
pub(super) struct FieldContext<'a> {
    /// The schema; `None` where there is none.
    schema: Option<&'a Schema>,
    /// Whether it is inside of a custom resource.
    custom: bool,
}

/// How a value merges.
pub(super) enum MergeShape<'a> {
    /// Atomically.
    Leaf,
    /// Field by field.
    Fields(FieldContext<'a>),
    /// A list of items that are unique scalars.
    Set,
    /// A list of objects with keys.
    Items(&'a [Cow<'static, str>], &'a Schema, FieldContext<'a>),
}

impl<'a> FieldContext<'a> {
    /// The context of a whole object.
    pub(super) fn root(schema: &'a Schema) -> Self {
        Self { schema: Some(schema), custom: schema.from_crd }
    }

    /// How `value` merges here.
    pub(super) fn shape(self, value: &Value) -> MergeShape<'a> {
        let Some(schema) = self.schema else {
            return if value.is_object() { MergeShape::Fields(self) } else { MergeShape::Leaf };
        };
        match schema.ty {
            Type::Object if schema.map_type == MapType::Granular => MergeShape::Fields(self),
            Type::Array => match (&schema.list_type, schema.item()) {
                (ListType::Set, _) => MergeShape::Set,
                (ListType::Map(keys), Some(item)) => MergeShape::Items(keys, item, self.at(item)),
                _ => MergeShape::Leaf,
            },
            Type::Any if self.custom && value.is_object() => {
                MergeShape::Fields(Self { schema: None, custom: true })
            }
            _ => MergeShape::Leaf,
        }
    }

    fn at(self, schema: &'a Schema) -> Self {
        Self { schema: Some(schema), custom: self.custom || schema.from_crd }
    }

    /// The context of a field.
    pub(super) fn child(self, name: &str) -> Self {
        Member { parent: self, field: self.schema.and_then(|schema| schema.field(name)) }.context()
    }

    /// Returns a cursor over the fields of an object here.
    pub(super) fn cursor(self) -> FieldCursor<'a> {
        FieldCursor {
            parent: self,
            fields: self.schema.map(|schema| schema.fields.as_slice()).unwrap_or_default(),
        }
    }

    /// The context of a list's items.
    pub(super) fn item(self) -> Self {
        match self.schema.and_then(Schema::item) {
            Some(schema) => self.at(schema),
            None => Self { schema: None, custom: self.custom },
        }
    }

    /// Whether `name` is a declared field rather than a map entry.
    pub(super) fn declares(self, name: &str) -> bool {
        self.schema.is_some_and(|schema| schema.field(name).is_some())
    }

    /// The schema, where there is one.
    pub(super) fn schema(self) -> Option<&'a Schema> {
        self.schema
    }
}

/// Looks up an object's members in name order, so that one pass over the schema's fields finds them all.
pub(super) struct FieldCursor<'a> {
    parent: FieldContext<'a>,
    /// The fields that do not sort before the last name looked up.
    fields: &'a [Field],
}

impl<'a> FieldCursor<'a> {
    /// Fields scanned linearly before a binary search: a custom resource may have thousands, and each item of
    /// a long list may set only the last.
    const LINEAR_SCAN_MAX: usize = 8;

    /// Looks up `name`, which must sort after the previous one.
    pub(super) fn seek(&mut self, name: &str) -> Member<'a> {
        let is_before = |field: &Field| *field.name < *name;
        let mut skipped =
            self.fields.iter().take(Self::LINEAR_SCAN_MAX).take_while(|field| is_before(field)).count();
        if skipped == Self::LINEAR_SCAN_MAX {
            skipped += self.fields[skipped..].partition_point(is_before);
        }
        self.fields = &self.fields[skipped..];
        Member { parent: self.parent, field: self.fields.first().filter(|field| *field.name == *name) }
    }
}

/// A member of an object: a field, or a map entry.
#[derive(Clone, Copy)]
pub(super) struct Member<'a> {
    parent: FieldContext<'a>,
    /// The field, where the schema names it.
    field: Option<&'a Field>,
}

impl<'a> Member<'a> {
    /// The context of its value.
    pub(super) fn context(self) -> FieldContext<'a> {
        if self.field.is_some_and(|field| field.name == "claimRef") && !self.parent.custom {
            return self.parent.at(&CLAIM_REFERENCE);
        }
        let additional = || self.parent.schema.and_then(|schema| schema.additional.as_ref());
        match self.field.map(|field| &field.node).or_else(additional) {
            Some(node) => self.parent.at(node.schema()),
            None => FieldContext { schema: None, custom: self.parent.custom },
        }
    }

    /// The path element of this member, which is called `name`.
    pub(super) fn element(self, name: &str) -> PathElement {
        // Built-in field names are `'static`, so this does not allocate.
        PathElement::Field(self.field.map_or_else(|| name.to_owned().into(), |field| field.name.clone()))
    }

    /// The value that the member counts as when it is absent and the other side has `other`: Go has zero
    /// values where JSON omits a field.
    pub(super) fn implicit_value(self, other: &Value) -> Option<&'static Value> {
        if self.parent.custom {
            return None;
        }
        let field = self.field?;
        match field.schema().ty {
            // Go writes `null` for the same fields on both sides. Any other `null` came from an applier.
            _ if other.is_null() => (field.required || field.node.default.is_some()).then_some(&NULL),
            Type::Object if field.required && !field.schema().is_map() => Some(&EMPTY),
            Type::Array if field.required => Some(&NULL),
            Type::String | Type::Integer | Type::Boolean if field.required || is_always_serialized(field) => {
                zero(other)
            }
            _ => None,
        }
    }
}

/// Whether Go serializes the field even when it is zero, which is then its default.
fn is_always_serialized(field: &Field) -> bool {
    field.zero_is_absent && field.node.default.is_some()
}

fn zero(value: &Value) -> Option<&'static Value> {
    static ZEROS: std::sync::LazyLock<[Value; 3]> =
        std::sync::LazyLock::new(|| [Value::String(String::new()), 0.into(), false.into()]);
    ZEROS.iter().find(|zero| *zero == value)
}

/// Returns the path element of an item in a map list. A missing key takes its default; one without a default
/// may be missing if others are present.
///
/// # Errors
/// If the item is not an object or has none of the keys.
pub(super) fn item_element(
    item: &Value,
    keys: &[Cow<'static, str>],
    schema: &Schema,
) -> Result<PathElement, String> {
    let Some(map) = item.as_object() else {
        return Err(match item {
            Value::Null => "associative list with keys may not have a null element".to_owned(),
            _ => "associative list with keys may not have non-map elements".to_owned(),
        });
    };
    let mut found = Vec::with_capacity(keys.len());
    for key in keys {
        let default = || {
            let unnamed = (schema.short_definition() == REFERENCE).then_some(&EMPTY_STRING);
            schema.field(key).and_then(|field| field.node.default.as_deref()).or(unnamed)
        };
        let value = map.get(&**key).or_else(default);
        found.extend(value.map(|value| (key.clone(), value.clone())));
    }
    if found.is_empty() {
        let keys: Vec<String> = keys.iter().map(|key| format!("{key:?}")).collect();
        return Err(format!(
            "associative list with keys has an element that omits all key fields [{}] (and doesn't have default values for any key fields)",
            keys.join(" ")
        ));
    }
    found.sort_by(|a, b| a.0.cmp(&b.0));
    Ok(PathElement::Key(found))
}

/// The element of an item in a list of type set.
///
/// # Errors
/// If the item is `null`, a list or an object.
pub(super) fn value_element(item: &Value) -> Result<PathElement, String> {
    match item {
        Value::Object(_) => Err("associative list without keys has an element that's a map type".to_owned()),
        Value::Array(_) => Err("not supported: associative list with lists as elements".to_owned()),
        Value::Null => Err("associative list without keys has an element that's an explicit null".to_owned()),
        scalar => Ok(PathElement::Value(scalar.clone())),
    }
}

/// The items of a list of type map or set with their elements; those without one are left out.
pub(super) fn elements<'v>(list: Option<&'v Value>, shape: &MergeShape<'_>) -> Vec<(PathElement, &'v Value)> {
    let items = list.and_then(Value::as_array).map(Vec::as_slice).unwrap_or_default();
    let element_of = |item: &Value| match shape {
        MergeShape::Items(keys, schema, _) => item_element(item, keys, schema),
        _ => value_element(item),
    };
    items.iter().filter_map(|item| Some((element_of(item).ok()?, item))).collect()
}

/// Whether a value is absent, `null`, or an empty list or object.
pub(super) fn is_null_or_empty(value: Option<&Value>) -> bool {
    match value {
        None | Some(Value::Null) => true,
        Some(Value::Object(map)) => map.is_empty(),
        Some(Value::Array(items)) => items.is_empty(),
        Some(_) => false,
    }
}

/// The fields of an object; none for anything else.
pub(super) fn fields(value: Option<&Value>) -> Option<&Map<String, Value>> {
    value.and_then(Value::as_object)
}

#[cfg(test)]
mod tests {
    use super::*;
    use coracle_api::schema;

    #[test]
    fn cursor_finds_fields_at_any_distance() {
        let schema = schema::builtin("io.k8s.api.core.v1.PodSpec").unwrap();
        for step in 1..schema.fields.len() {
            let mut parts = FieldContext::root(schema).cursor();
            for field in schema.fields.iter().step_by(step) {
                assert_eq!(parts.seek(&field.name).field.map(|found| &found.name), Some(&field.name));
                assert!(parts.seek(&format!("{}-", field.name)).field.is_none());
            }
        }
    }
}
