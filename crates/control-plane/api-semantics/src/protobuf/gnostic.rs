//! Swagger 2.0 documents as protobuf (`openapi.v2.Document` of gnostic), which client-go reads
//! `/openapi/v2` in.
//!
//! Only what our documents contain is encoded: the version, the title, the paths with their operations, and
//! the definitions, with their extensions.

mod paths;

use std::convert::Infallible;

use serde_json::{Map, Value};

use super::wire::{put_bytes, put_fixed64, put_nested, put_varint_field};

/// The media type that clients request.
pub const ACCEPT_MEDIA_TYPE: &str = "application/com.github.proto-openapi.spec.v2@v1.0+protobuf";
/// The media type of the response; clients may request it too.
pub const RESPONSE_MEDIA_TYPE: &str = "application/com.github.proto-openapi.spec.v2.v1.0+protobuf";

/// String keywords of a schema, and their field numbers.
const TEXTS: [(&str, u32); 5] =
    [("$ref", 1), ("format", 2), ("title", 3), ("description", 4), ("pattern", 13)];
/// Floating-point keywords.
const NUMBERS: [(&str, u32); 3] = [("multipleOf", 6), ("maximum", 7), ("minimum", 9)];
/// Integer keywords.
const COUNTS: [(&str, u32); 6] = [
    ("maxLength", 11),
    ("minLength", 12),
    ("maxItems", 14),
    ("minItems", 15),
    ("maxProperties", 17),
    ("minProperties", 18),
];
/// Keywords that are booleans.
const FLAGS: [(&str, u32); 4] =
    [("exclusiveMaximum", 8), ("exclusiveMinimum", 10), ("uniqueItems", 16), ("readOnly", 27)];

/// A Swagger document as protobuf. Keywords that Swagger 2.0 lacks are left out.
pub fn swagger(document: &Value) -> Vec<u8> {
    let mut out = Vec::new();
    put_text(&mut out, 1, document.get("swagger"));
    let info = document.get("info").unwrap_or(&Value::Null);
    nested(&mut out, 2, |out| {
        put_text(out, 1, info.get("title"));
        put_text(out, 2, info.get("version"));
    });
    nested(&mut out, 8, |out| paths::write(out, document.get("paths").unwrap_or(&Value::Null)));
    if let Some(Value::Object(definitions)) = document.get("definitions") {
        nested(&mut out, 9, |out| named_schemas(out, definitions));
    }
    out
}

/// Writes schemas as pairs of name and value.
fn named_schemas(out: &mut Vec<u8>, schemas: &Map<String, Value>) {
    for (name, value) in schemas {
        nested(out, 1, |out| {
            put_bytes(out, 1, name.as_bytes());
            nested(out, 2, |out| schema(out, value));
        });
    }
}

fn schema(out: &mut Vec<u8>, schema: &Value) {
    let Value::Object(keywords) = schema else { return };
    for (keyword, number) in TEXTS {
        put_text(out, number, keywords.get(keyword));
    }
    for (keyword, number) in NUMBERS {
        if let Some(value) = keywords.get(keyword).and_then(Value::as_f64) {
            put_fixed64(out, number, value.to_bits());
        }
    }
    for (keyword, number) in COUNTS {
        if let Some(value) = keywords.get(keyword).and_then(Value::as_i64) {
            put_varint_field(out, number, value as u64);
        }
    }
    for (keyword, number) in FLAGS {
        if let Some(value) = keywords.get(keyword).and_then(Value::as_bool) {
            put_varint_field(out, number, value.into());
        }
    }
    composite(out, keywords);
}

/// Writes the keywords whose values are lists, schemas or arbitrary JSON.
fn composite(out: &mut Vec<u8>, keywords: &Map<String, Value>) {
    for (keyword, value) in keywords {
        match (keyword.as_str(), value) {
            ("default", value) => nested(out, 5, |out| any_value(out, value)),
            ("required", Value::Array(names)) => {
                names.iter().for_each(|name| put_text(out, 19, Some(name)));
            }
            ("enum", Value::Array(values)) => {
                values.iter().for_each(|value| nested(out, 20, |out| any_value(out, value)));
            }
            ("additionalProperties", Value::Bool(flag)) => {
                nested(out, 21, |out| put_varint_field(out, 2, (*flag).into()));
            }
            ("additionalProperties", inner) => {
                nested(out, 21, |out| nested(out, 1, |out| schema(out, inner)));
            }
            ("type", Value::String(name)) => nested(out, 22, |out| put_bytes(out, 1, name.as_bytes())),
            ("items", inner @ Value::Object(_)) => {
                nested(out, 23, |out| nested(out, 1, |out| schema(out, inner)));
            }
            ("allOf", Value::Array(all)) => {
                all.iter().for_each(|inner| nested(out, 24, |out| schema(out, inner)));
            }
            ("properties", Value::Object(properties)) => {
                nested(out, 25, |out| named_schemas(out, properties))
            }
            ("example", value) => nested(out, 30, |out| any_value(out, value)),
            (name, value) if name.starts_with("x-") => extension(out, 31, name, value),
            _ => {}
        }
    }
}

fn extension(out: &mut Vec<u8>, number: u32, name: &str, value: &Value) {
    nested(out, number, |out| {
        put_bytes(out, 1, name.as_bytes());
        nested(out, 2, |out| any_value(out, value));
    });
}

/// Any value, as the text of a YAML document; JSON is YAML.
fn any_value(out: &mut Vec<u8>, value: &Value) {
    put_bytes(out, 2, format!("{value}\n").as_bytes());
}

fn put_text(out: &mut Vec<u8>, number: u32, value: Option<&Value>) {
    if let Some(Value::String(text)) = value {
        put_bytes(out, number, text.as_bytes());
    }
}

fn nested(out: &mut Vec<u8>, number: u32, write: impl FnOnce(&mut Vec<u8>)) {
    let written: Result<(), Infallible> = put_nested(out, number, |out| {
        write(out);
        Ok(())
    });
    match written {
        Ok(()) => {}
        Err(never) => match never {},
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protobuf::wire::{Reader, Wire};
    use serde_json::json;

    /// Returns the nested message at a path of field numbers.
    fn under<'a>(mut bytes: &'a [u8], path: &[u32]) -> &'a [u8] {
        for desired in path {
            let mut reader = Reader::new(bytes, "Document");
            bytes = loop {
                match reader.next().unwrap() {
                    Some((number, Wire::Bytes(inner))) if number == *desired => break inner,
                    Some(_) => {}
                    None => panic!("no {desired} of {path:?}"),
                }
            };
        }
        bytes
    }

    #[test]
    fn encodes_definition_fields_used_by_clients() {
        let document = json!({"swagger": "2.0", "info": {"title": "Kubernetes", "version": "v1"}, "paths": {},
            "definitions": {"io.k8s.api.core.v1.Lamp": {
                "description": "A lamp.", "type": "object", "required": ["oil"],
                "properties": {"oil": {"items": {"$ref": "#/definitions/Oil"}, "type": "array", "default": []}},
                "additionalProperties": {"type": "string"},
                "x-kubernetes-group-version-kind": [{"group": "", "kind": "Lamp", "version": "v1"}]}}});
        let bytes = swagger(&document);
        assert_eq!(under(&bytes, &[1]), b"2.0");
        assert_eq!(under(&bytes, &[2, 1]), b"Kubernetes");
        assert_eq!(under(&bytes, &[8]), b"");
        assert_eq!(under(&bytes, &[9, 1, 1]), b"io.k8s.api.core.v1.Lamp");
        let lamp = under(&bytes, &[9, 1, 2]);
        assert_eq!(under(lamp, &[4]), b"A lamp.");
        assert_eq!(under(lamp, &[19]), b"oil");
        assert_eq!(under(lamp, &[22, 1]), b"object");
        assert_eq!(under(lamp, &[21, 1, 22, 1]), b"string");
        assert_eq!(under(lamp, &[25, 1, 1]), b"oil");
        let oil = under(lamp, &[25, 1, 2]);
        assert_eq!(under(oil, &[23, 1, 1]), b"#/definitions/Oil");
        assert_eq!(under(oil, &[5, 2]), b"[]\n");
        assert_eq!(under(lamp, &[31, 1]), b"x-kubernetes-group-version-kind");
        assert_eq!(under(lamp, &[31, 2, 2]), b"[{\"group\":\"\",\"kind\":\"Lamp\",\"version\":\"v1\"}]\n");
    }

    #[test]
    fn operations_are_written_with_their_kind_and_parameters() {
        let lamp = json!({"$ref": "#/definitions/Lamp"});
        let document = json!({"paths": {"/lamps/{name}": {
            "parameters": [{"name": "name", "in": "path", "required": true, "type": "string"}],
            "patch": {
                "operationId": "patchLamp",
                "consumes": ["application/merge-patch+json"],
                "parameters": [
                    {"name": "dryRun", "in": "query", "type": "string", "uniqueItems": true},
                    {"name": "body", "in": "body", "required": true, "schema": lamp}],
                "responses": {"200": {"description": "OK", "schema": lamp}},
                "x-kubernetes-group-version-kind": {"kind": "Lamp"}}}}});
        let bytes = swagger(&document);
        assert_eq!(under(&bytes, &[8, 2, 1]), b"/lamps/{name}");
        let item = under(&bytes, &[8, 2, 2]);
        assert_eq!(under(item, &[9, 1, 2, 4, 4]), b"name");
        let patch = under(item, &[8]);
        assert_eq!(under(patch, &[5]), b"patchLamp");
        assert_eq!(under(patch, &[7]), b"application/merge-patch+json");
        assert_eq!(under(patch, &[8, 1, 2, 3, 4]), b"dryRun");
        assert_eq!(under(patch, &[8, 1, 2, 3, 6]), b"string");
        assert_eq!(under(patch, &[9, 1, 1]), b"200");
        assert_eq!(under(patch, &[9, 1, 2, 1, 2, 1, 1]), b"#/definitions/Lamp");
        assert_eq!(under(patch, &[13, 1]), b"x-kubernetes-group-version-kind");
        assert_eq!(under(patch, &[13, 2, 2]), b"{\"kind\":\"Lamp\"}\n");
    }
}
