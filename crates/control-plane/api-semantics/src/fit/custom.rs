//! Prunes a custom resource. Types are left to validation, except those of the standard fields of resources.

use coracle_api::FieldPath;
use coracle_api::schema::{Field, Schema};
use serde_json::{Map, Value};

use super::{ValueContext, ValueError, Walk, go_json_type};

impl Walk<'_> {
    /// An object without a `schema` loses all its fields. `in_preserved_list` is whether an enclosing list preserves
    /// the unknown fields of its items.
    pub(super) fn custom(
        &mut self,
        value: &mut Value,
        schema: Option<&Schema>,
        in_preserved_list: bool,
        path: &FieldPath<'_>,
    ) -> Result<(), Box<ValueError>> {
        let preserves = in_preserved_list || schema.is_some_and(|schema| schema.preserve_unknown);
        match value {
            Value::Array(items) => {
                let of = schema.and_then(Schema::item);
                if let Some(node) = schema.and_then(|schema| schema.items.as_ref())
                    && (node.default.is_some() || node.schema().has_defaults)
                {
                    let grows = |item: &&Value| item.is_null() || item.as_object().is_some_and(Map::is_empty);
                    self.count_list_objects(items.iter().filter(grows).count())?;
                }
                for (index, item) in items.iter_mut().enumerate() {
                    self.custom(item, of, preserves, &path.index(index))?;
                }
                Ok(())
            }
            Value::Object(members) => self.custom_fields(members, schema, preserves, path),
            _ => Ok(()),
        }
    }

    fn custom_fields(
        &mut self,
        members: &mut Map<String, Value>,
        schema: Option<&Schema>,
        preserves: bool,
        path: &FieldPath<'_>,
    ) -> Result<(), Box<ValueError>> {
        let mut dropped = Vec::new();
        for (name, member) in members.iter_mut() {
            let path = path.child(name);
            let is_kept = match (schema, schema.and_then(|schema| schema.child(name))) {
                (Some(resource), Some(of)) if !of.from_crd && resource.field(name).is_some() => {
                    self.standard_field(name, member, of, &ValueContext { path, owner: resource })?
                }
                (_, Some(of)) => {
                    // `additionalProperties: true` allows any field, but has no schema for its value.
                    self.custom(member, of.from_crd.then_some(of), false, &path)?;
                    true
                }
                (_, None) if preserves => true,
                (_, None) => {
                    self.report_unknown(&path);
                    false
                }
            };
            if !is_kept {
                dropped.push(name.clone());
            }
        }
        for name in dropped {
            members.remove(&name);
        }
        Ok(())
    }

    /// Fits the `apiVersion`, `kind` or `metadata` of a resource. Returns whether the field is kept.
    fn standard_field(
        &mut self,
        name: &str,
        value: &mut Value,
        schema: &Schema,
        context: &ValueContext<'_>,
    ) -> Result<bool, Box<ValueError>> {
        let is_root = std::ptr::eq(context.owner, self.root);
        if value.is_null() {
            let is_pruned = |field: &Field| {
                field.schema().from_crd && !field.schema().nullable && field.node.default.is_none()
            };
            if is_root || context.owner.declared_field(name).is_some_and(is_pruned) {
                return Ok(false);
            }
            if name == "metadata" {
                *value = Value::Object(Map::new());
            }
        }

        let error = match self.value(value, schema, context) {
            Ok(()) if value.is_null() => context.type_error(value, schema),
            Ok(()) => return Ok(true),
            Err(error) => error,
        };
        match value {
            _ if self.drops_invalid && name != "metadata" => Ok(false),
            Value::Object(metadata) if self.drops_invalid => {
                for (name, field) in std::mem::take(metadata) {
                    let mut single = Map::from_iter([(name, field)]);
                    if self.object(&mut single, schema, context).is_ok() {
                        metadata.append(&mut single);
                    }
                }
                Ok(true)
            }
            _ if is_root => Err(error),
            // kube-apiserver fails to read such an object, and with it every list of its kind.
            _ if self.drops_invalid => Ok(false),
            _ => Err(Box::new(embedded_error(name, value, &context.path, &error))),
        }
    }
}

fn embedded_error(name: &str, value: &Value, path: &FieldPath<'_>, error: &ValueError) -> ValueError {
    let cause = match value {
        _ if name != "metadata" => "must be a string".to_owned(),
        Value::Object(_) => error.to_string(),
        _ => format!("json: cannot unmarshal {} into Go value of type v1.ObjectMeta", go_json_type(value)),
    };
    ValueError::Embedded { path: path.to_string(), value: value.to_string(), cause }
}
