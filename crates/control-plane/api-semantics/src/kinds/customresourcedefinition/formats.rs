//! Unrecognized schema formats, which are stored but have no effect.

use std::collections::HashSet;

use serde_json::Value;

use super::schema::subschemas;
use super::versions;
use crate::custom;
use crate::view::{at, text};

/// The unknown formats in the schemas of a definition, each once.
pub(super) fn unknown(definition: &Value) -> Vec<&str> {
    let mut found = Vec::new();
    for version in versions(definition) {
        collect(at(version, "schema.openAPIV3Schema"), &mut found);
    }
    let mut seen = HashSet::new();
    found.retain(|format| seen.insert(*format));
    found
}

fn collect<'a>(schema: &'a Value, found: &mut Vec<&'a str>) {
    let format = text(schema, "format");
    if !format.is_empty() && !is_known(format, text(schema, "type")) {
        found.push(format);
    }
    subschemas(schema).into_iter().for_each(|one| collect(one, found));
}

/// Whether a format is recognized for a type. Lists, objects and booleans have none.
fn is_known(format: &str, ty: &str) -> bool {
    match (ty, format) {
        ("integer", "int32" | "int64") | ("number", "float" | "double") => true,
        (_, "int32" | "int64" | "float" | "double") => false,
        ("" | "string", _) => custom::is_known_format(format),
        _ => false,
    }
}
