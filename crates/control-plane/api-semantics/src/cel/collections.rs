//! Equality and concatenation of values that contain lists of the type `set` or `map`.
//!
//! The order of such lists does not matter, and `+` merges them. The evaluator has only plain lists, so these operators
//! are lowered to functions that also get the [`Layout`] of their left operand.

use std::collections::HashMap;
use std::sync::Arc;

use cel::objects::{Key, Opaque, OptionalValue};
use cel::{Context, ExecutionError, ResolveResult, Value};
use coracle_api::schema::{ListType, Schema};

use super::types::escape;

/// Where a value has unordered lists. The default has none.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Layout {
    list_type: ListType,
    /// By escaped name.
    fields: HashMap<String, Layout>,
    /// The items of a list, or the values of a map.
    elements: Option<Box<Layout>>,
}

impl Layout {
    /// Returns `None` if all lists in values of `schema` are ordered.
    pub(super) fn of(schema: &Schema) -> Option<Self> {
        let fields = schema.fields.iter().filter(|field| field.schema().from_crd);
        let fields = fields.filter_map(|field| Some((escape(&field.name), Self::of(field.schema())?)));
        let elements = schema.items.as_ref().or(schema.additional.as_ref());
        let layout = Self {
            list_type: schema.list_type.clone(),
            fields: fields.collect(),
            elements: elements.and_then(|node| Self::of(node.schema())).map(Box::new),
        };
        (layout != Self::default()).then_some(layout)
    }
}

impl Opaque for Layout {
    fn runtime_type_name(&self) -> &str {
        "@layout"
    }
}

pub(super) fn register(context: &mut Context<'_>) {
    context.add_function("@equalsAs", |one: Value, other: Value, layout: Value| {
        fingerprint(&one, layout_in(&layout)) == fingerprint(&other, layout_in(&layout))
    });
    context.add_function("@addAs", merge);
}

fn layout_in(value: &Value) -> Option<&Layout> {
    match value {
        Value::Opaque(layout) => layout.downcast_ref(),
        _ => None,
    }
}

/// Appends the items with new keys. In a map list, the others replace the items that have their keys.
fn merge(one: Value, other: Value, layout: Value) -> ResolveResult {
    let (Value::List(one), Value::List(other), Some(layout)) = (&one, &other, layout_in(&layout)) else {
        return Err(ExecutionError::NoSuchOverload);
    };
    let key_of = |item: &Value| match (&layout.list_type, item) {
        (ListType::Map(keys), Value::Map(fields)) => {
            let values = keys.iter().map(|key| fields.map.get(&Key::from(escape(key))));
            format!("{:?}", values.map(|value| Some(fingerprint(value?, None))).collect::<Vec<_>>())
        }
        _ => fingerprint(item, None),
    };

    let mut merged = one.to_vec();
    let positions: HashMap<String, usize> = one.iter().map(key_of).zip(0..).collect();
    for item in other.iter() {
        match positions.get(&key_of(item)) {
            Some(position) if layout.list_type != ListType::Atomic => merged[*position] = item.clone(),
            _ => merged.push(item.clone()),
        }
    }
    Ok(Value::List(Arc::new(merged)))
}

/// Returns a text that is equal for equal values. Sorting these avoids a quadratic comparison.
fn fingerprint(value: &Value, layout: Option<&Layout>) -> String {
    let elements = layout.and_then(|layout| layout.elements.as_deref());
    match value {
        Value::List(items) => {
            let mut items: Vec<String> = items.iter().map(|item| fingerprint(item, elements)).collect();
            if layout.is_some_and(|layout| layout.list_type != ListType::Atomic) {
                items.sort_unstable();
            }
            format!("[{}]", items.join(","))
        }
        Value::Map(map) => {
            let entries = map.map.iter().map(|(key, value)| {
                let field = layout.and_then(|layout| layout.fields.get(&key.to_string()));
                format!("{key:?}:{}", fingerprint(value, field.or(elements)))
            });
            let mut entries: Vec<String> = entries.collect();
            entries.sort_unstable();
            format!("{{{}}}", entries.join(","))
        }
        Value::Int(number) => number.to_string(),
        Value::UInt(number) => number.to_string(),
        // The sum turns -0 into 0.
        Value::Float(number) => (number + 0.0).to_string(),
        Value::Timestamp(moment) => format!("{:?}", moment.to_utc()),
        other => match <&OptionalValue>::try_from(other) {
            Ok(optional) => {
                format!("?({})", optional.value().map(|value| fingerprint(value, layout)).unwrap_or_default())
            }
            Err(_) => format!("{other:?}"),
        },
    }
}
