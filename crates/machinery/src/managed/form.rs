//! How a value merges, by its schema: as one value, field by field, or item by item.
//!
//! Where a custom resource keeps unknown fields there is no schema; a value there merges by what it
//! is: objects field by field, everything else as one value.

use std::borrow::Cow;
use std::collections::BTreeMap;

use coracle_api::schema::{Field, ListType, MapType, Schema, Type};
use serde_json::{Map, Value};

use super::element::PathElement;

/// Fields that are objects by value in Go, whatever the kind: never absent.
const STRUCT_FIELDS: &[&str] = &["metadata", "spec", "status"];
/// Further ones: the definition and the field.
const STRUCT_FIELDS_BY_TYPE: &[(&str, &str)] = &[
    ("Container", "resources"),
    ("ContainerStatus", "lastState"),
    ("ContainerStatus", "state"),
    ("DaemonSetSpec", "updateStrategy"),
    ("DeploymentSpec", "strategy"),
    ("Endpoint", "conditions"),
    ("EphemeralContainer", "resources"),
    ("Event", "deprecatedSource"),
    ("Event", "involvedObject"),
    ("Event", "regarding"),
    ("Event", "source"),
    ("IngressStatus", "loadBalancer"),
    ("NetworkPolicySpec", "podSelector"),
    ("NodeDaemonEndpoints", "kubeletEndpoint"),
    ("NodeStatus", "daemonEndpoints"),
    ("NodeStatus", "nodeInfo"),
    ("PersistentVolumeClaimSpec", "resources"),
    ("PodTemplate", "template"),
    ("ReplicaSetSpec", "template"),
    ("ResourceClaimSpec", "devices"),
    ("ServiceStatus", "loadBalancer"),
    ("StatefulSetSpec", "updateStrategy"),
];
/// Selectors are pointers in Go even where they are required.
const SELECTOR: &str = "LabelSelector";
/// Required lists that Go leaves out when they are empty; it writes `null` for the others.
const OMIT_EMPTY: &[(&str, &str)] = &[("ValidatingAdmissionPolicyBindingSpec", "validationActions")];

/// What refers to an object by a name that Go leaves out when it is empty, and that is a key all the same.
const REFERENCE: &str = "LocalObjectReference";

static EMPTY_STRING: Value = Value::String(String::new());
static EMPTY: std::sync::LazyLock<Value> = std::sync::LazyLock::new(|| Value::Object(Map::new()));
static NULL: Value = Value::Null;

/// Whether objects have their fields as they came. They do in a program of which any crate turns on
/// serde_json's `preserve_order`, as tests that embed a cluster may: then their map is no `BTreeMap`.
const KEEPS_ORDER: bool = size_of::<Map<String, Value>>() != size_of::<BTreeMap<String, Value>>();

/// A value whose objects have their fields in the order of their names, by which they are walked.
pub(super) fn sorted(value: &Value) -> Cow<'_, Value> {
    if !KEEPS_ORDER {
        return Cow::Borrowed(value);
    }
    let mut value = value.clone();
    value.sort_all_objects();
    Cow::Owned(value)
}

/// The type of a place.
#[derive(Clone, Copy)]
pub(super) struct FieldContext<'a> {
    /// The schema; `None` where there is none.
    schema: Option<&'a Schema>,
    /// Whether it is inside of a custom resource.
    custom: bool,
}

/// How a value merges.
pub(super) enum MergeShape<'a> {
    /// As one value.
    Leaf,
    /// Field by field.
    Fields(FieldContext<'a>),
    /// A list of items that are unique scalars.
    Set,
    /// A list of objects with keys.
    Items(&'a [Cow<'static, str>], &'a Schema, FieldContext<'a>),
}

impl<'a> FieldContext<'a> {
    /// The place of a whole object.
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

    /// The place of a field.
    pub(super) fn child(self, name: &str) -> Self {
        Member { parent: self, field: self.schema.and_then(|schema| schema.field(name)) }.context()
    }

    /// The parts of an object here.
    pub(super) fn cursor(self) -> FieldCursor<'a> {
        FieldCursor {
            parent: self,
            fields: self.schema.map(|schema| schema.fields.as_slice()).unwrap_or_default(),
        }
    }

    /// The place of a list's items.
    pub(super) fn item(self) -> Self {
        match self.schema.and_then(Schema::item) {
            Some(schema) => self.at(schema),
            None => Self { schema: None, custom: self.custom },
        }
    }

    /// Whether `name` is a field that the schema names, not an entry of a map.
    pub(super) fn declares(self, name: &str) -> bool {
        self.schema.is_some_and(|schema| schema.field(name).is_some())
    }

    /// The schema, where there is one.
    pub(super) fn schema(self) -> Option<&'a Schema> {
        self.schema
    }
}

/// The parts of an object, which are asked for in the order of their names, so that one walk over the
/// schema's fields finds them all.
pub(super) struct FieldCursor<'a> {
    parent: FieldContext<'a>,
    /// The fields that do not sort before the last name that was asked for.
    fields: &'a [Field],
}

impl<'a> FieldCursor<'a> {
    /// Fields that are passed one by one before the rest is searched: a custom resource may have
    /// thousands, of which each item of a long list names the last.
    const LINEAR_SCAN_MAX: usize = 8;

    /// The part called `name`, which sorts behind those before.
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

/// A part of an object: a field, or an entry of a map.
#[derive(Clone, Copy)]
pub(super) struct Member<'a> {
    parent: FieldContext<'a>,
    /// The field, where the schema names it.
    field: Option<&'a Field>,
}

impl<'a> Member<'a> {
    /// The place of its value.
    pub(super) fn context(self) -> FieldContext<'a> {
        let additional = || self.parent.schema.and_then(|schema| schema.additional.as_ref());
        match self.field.map(|field| &field.node).or_else(additional) {
            Some(node) => self.parent.at(node.schema()),
            None => FieldContext { schema: None, custom: self.parent.custom },
        }
    }

    /// The step of a path that leads to it; `name` is its name.
    pub(super) fn element(self, name: &str) -> PathElement {
        // The names of built-in fields are there as long as the program runs: nothing is copied.
        PathElement::Field(self.field.map_or_else(|| name.to_owned().into(), |field| field.name.clone()))
    }

    /// What it counts as where it is absent from an object that is there, and the other side has
    /// `other`: Go has values where JSON may leave a field out.
    pub(super) fn implicit_value(self, other: &Value) -> Option<&'static Value> {
        let schema = self.parent.schema.filter(|_| !self.parent.custom)?;
        let field = self.field?;
        let is_left_out = || OMIT_EMPTY.contains(&(schema.short_definition(), &*field.name));
        match field.schema().ty {
            // Go writes `null` for the same fields on both sides. Any other was stated by an applier.
            _ if other.is_null() => (field.required || field.node.default.is_some()).then_some(&NULL),
            Type::Object if is_struct_value(schema, field) => Some(&EMPTY),
            Type::Array if field.required && !is_left_out() => Some(&NULL),
            Type::String | Type::Integer | Type::Boolean if field.required || is_always_serialized(field) => {
                zero(other)
            }
            _ => None,
        }
    }
}

/// Whether Go has an object there even when it is empty.
fn is_struct_value(schema: &Schema, field: &Field) -> bool {
    !field.schema().is_map()
        && ((field.required && field.schema().short_definition() != SELECTOR)
            || STRUCT_FIELDS.contains(&&*field.name)
            || STRUCT_FIELDS_BY_TYPE.contains(&(schema.short_definition(), &*field.name)))
}

/// Whether Go writes the field even when it is zero, which is then what an absent one becomes.
fn is_always_serialized(field: &Field) -> bool {
    field.zero_is_absent && field.node.default.is_some()
}

fn zero(value: &Value) -> Option<&'static Value> {
    static ZEROS: std::sync::LazyLock<[Value; 3]> =
        std::sync::LazyLock::new(|| [Value::String(String::new()), 0.into(), false.into()]);
    ZEROS.iter().find(|zero| *zero == value)
}

/// The element of an item in a list of type map. A missing key has its default; one without a default
/// may be missing where others are there.
///
/// # Errors
/// Why the item has no element.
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
/// Why the item has no element.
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

/// Whether a value is nothing or an empty list or object.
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
    fn parts_are_found_however_far_apart_they_are() {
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
