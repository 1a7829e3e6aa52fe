//! Reads the OpenAPI v3 document of an API group, to find the fields that a kind can have.

use anyhow::{Context as _, Result};
use serde_json::Value;

use super::items;

/// How often a type can contain itself in a path, as the schema in a CRD does.
const RECURSION_MAX: usize = 1;

pub struct Document(Value);

/// A step from a value to one that it contains.
#[derive(Clone, PartialEq, Eq)]
pub enum Segment {
    Field(String),
    /// Any item of a list.
    Item,
    /// Any entry of a map.
    Entry,
}

impl Document {
    pub fn new(document: Value) -> Self {
        Self(document)
    }

    /// The schema of the kind of `object`.
    pub fn root(&self, object: &Value) -> Result<&Value> {
        let version = object["apiVersion"].as_str().unwrap_or_default();
        let (group, version) = version.split_once('/').unwrap_or(("", version));
        let is_kind = |kind: &Value| {
            kind["group"] == group && kind["version"] == version && kind["kind"] == object["kind"]
        };

        let mut schemas =
            self.0["components"]["schemas"].as_object().into_iter().flat_map(|schemas| schemas.values());
        let found = schemas.find(|schema| items(&schema["x-kubernetes-group-version-kind"]).any(is_kind));
        found.with_context(|| format!("failed to find the schema of {}", object["kind"]))
    }

    /// Follows the reference in a schema, if it has one.
    pub fn resolve<'a>(&'a self, schema: &'a Value) -> &'a Value {
        type_name(schema).map_or(schema, |name| &self.0["components"]["schemas"][name])
    }

    /// The schema of a value within another. It is not resolved, because the reference has the field's description.
    pub fn child<'a>(&'a self, schema: &'a Value, segment: &Segment) -> &'a Value {
        let schema = self.resolve(schema);
        match segment {
            Segment::Field(name) => &schema["properties"][name],
            Segment::Item => &schema["items"],
            Segment::Entry => &schema["additionalProperties"],
        }
    }

    /// The steps that are possible from a value.
    pub fn segments(&self, schema: &Value) -> Vec<Segment> {
        let schema = self.resolve(schema);
        if let Some(properties) = schema["properties"].as_object() {
            properties.keys().cloned().map(Segment::Field).collect()
        } else if schema["items"].is_object() {
            vec![Segment::Item]
        } else if schema["additionalProperties"].is_object() {
            vec![Segment::Entry]
        } else {
            Vec::new()
        }
    }

    /// Returns the paths to all values below `schema`.
    pub fn paths(&self, schema: &Value) -> Vec<Vec<Segment>> {
        let mut paths = Vec::new();
        let mut pending = vec![(Vec::new(), schema, Vec::new())];
        while let Some((path, schema, types)) = pending.pop() {
            for segment in self.segments(schema) {
                let child = self.child(schema, &segment);
                let path = [path.as_slice(), &[segment]].concat();
                paths.push(path.clone());

                let name = type_name(child);
                if name.is_none() || types.iter().filter(|outer| **outer == name).count() <= RECURSION_MAX {
                    pending.push((path, child, [types.as_slice(), &[name]].concat()));
                }
            }
        }
        paths
    }
}

/// The name of the type that a schema refers to.
pub fn type_name(schema: &Value) -> Option<&str> {
    let reference = schema["$ref"].as_str().or(schema["allOf"][0]["$ref"].as_str())?;
    reference.rsplit('/').next()
}
