//! The source of /openapi/v3: full definitions with descriptions, defaults and `x-kubernetes-*` extensions.
//! They are inflated on each call and not cached, because the server builds each document once and caches its
//! bytes.

use std::collections::BTreeSet;

use flate2::read::DeflateDecoder;
use serde_json::{Map, Value, json};

use crate::resource::Resource;

static BLOB: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/openapi.bin"));

/// Every built-in definition by name; references are `#/components/schemas/<name>`.
pub fn definitions() -> Map<String, Value> {
    serde_json::from_reader(DeflateDecoder::new(BLOB)).unwrap_or_default()
}

/// `roots` and everything that they refer to, out of `definitions`.
pub fn reachable_definitions(definitions: &Map<String, Value>, roots: &[&str]) -> Map<String, Value> {
    let mut out = Map::new();
    let mut pending: BTreeSet<String> = roots.iter().map(|r| (*r).to_owned()).collect();
    while let Some(name) = pending.pop_first() {
        let Some(definition) = definitions.get(&name) else { continue };
        references(definition, &mut |target: &str| {
            if target != name && !out.contains_key(target) {
                pending.insert(target.to_owned());
            }
        });
        out.insert(name, definition.clone());
    }
    out
}

/// Builds the definition of a kind's list type, since `k8s-openapi` has only a generic list.
pub fn list_definition(definition: &str, row: &Resource) -> Value {
    let group = &row.group;
    let version = &row.version;
    let kind = &row.list_kind;
    let text = |about: &str| json!({"type": "string", "description": about});
    json!({
        "description": format!("{kind} is a list of {}", row.kind),
        "type": "object",
        "required": ["items"],
        "properties": {
            "apiVersion": text("The group and version of the list's schema."),
            "kind": text("The kind of the list."),
            "metadata": {
                "description": "Standard list metadata, such as the resource version and the token for the next page.",
                "allOf": [{"$ref": "#/components/schemas/io.k8s.apimachinery.pkg.apis.meta.v1.ListMeta"}],
                "default": {},
            },
            "items": {
                "description": format!("List of {}.", row.plural),
                "type": "array",
                "items": {"allOf": [{"$ref": format!("#/components/schemas/{definition}")}], "default": {}},
            },
        },
        "x-kubernetes-group-version-kind": [{"group": group, "version": version, "kind": kind}],
    })
}

fn references(schema: &Value, found: &mut impl FnMut(&str)) {
    match schema {
        Value::Object(object) => {
            for (key, value) in object {
                match value.as_str() {
                    Some(text) if key == "$ref" => {
                        if let Some(name) = text.strip_prefix("#/components/schemas/") {
                            found(name);
                        }
                    }
                    _ => references(value, found),
                }
            }
        }
        Value::Array(items) => items.iter().for_each(|item| references(item, found)),
        _ => {}
    }
}
