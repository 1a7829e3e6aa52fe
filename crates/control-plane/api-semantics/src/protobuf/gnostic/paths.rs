//! The paths of a Swagger 2.0 document as protobuf, with their operations and parameters.

use serde_json::Value;

use super::{extension, nested, put_text, schema};
use crate::protobuf::wire::{put_bytes, put_varint_field};

/// The operations of a path, and their numbers.
const METHODS: [(&str, u32); 5] = [("get", 2), ("put", 3), ("post", 4), ("delete", 5), ("patch", 8)];

/// Writes every path, as pairs.
pub(super) fn write(out: &mut Vec<u8>, paths: &Value) {
    for (path, item) in paths.as_object().into_iter().flatten() {
        nested(out, 2, |out| {
            put_bytes(out, 1, path.as_bytes());
            nested(out, 2, |out| {
                for (method, number) in METHODS {
                    if let Some(value) = item.get(method) {
                        nested(out, number, |out| operation(out, value));
                    }
                }
                parameters(out, 9, &item["parameters"]);
            });
        });
    }
}

fn operation(out: &mut Vec<u8>, operation: &Value) {
    put_text(out, 5, operation.get("operationId"));
    for (name, number) in [("produces", 6), ("consumes", 7)] {
        let types = operation[name].as_array().into_iter().flatten();
        types.for_each(|media_type| put_text(out, number, Some(media_type)));
    }
    parameters(out, 8, &operation["parameters"]);
    nested(out, 9, |out| {
        for (code, value) in operation["responses"].as_object().into_iter().flatten() {
            nested(out, 1, |out| {
                put_bytes(out, 1, code.as_bytes());
                nested(out, 2, |out| nested(out, 1, |out| response(out, value)));
            });
        }
    });
    for (name, value) in operation.as_object().into_iter().flatten() {
        if name.starts_with("x-") {
            extension(out, 13, name, value);
        }
    }
}

fn response(out: &mut Vec<u8>, response: &Value) {
    put_text(out, 1, response.get("description"));
    nested(out, 2, |out| nested(out, 1, |out| schema(out, &response["schema"])));
}

fn parameters(out: &mut Vec<u8>, number: u32, parameters: &Value) {
    for value in parameters.as_array().into_iter().flatten() {
        nested(out, number, |out| nested(out, 1, |out| parameter(out, value)));
    }
}

/// A body parameter has its own message; the others differ only in their field numbers.
fn parameter(out: &mut Vec<u8>, parameter: &Value) {
    let required = u64::from(parameter["required"] == true);
    let (variant, kind, unique) = match parameter["in"].as_str() {
        Some("body") => {
            return nested(out, 1, |out| {
                put_text(out, 2, parameter.get("name"));
                put_text(out, 3, parameter.get("in"));
                put_varint_field(out, 4, required);
                nested(out, 5, |out| schema(out, &parameter["schema"]));
            });
        }
        Some("path") => (4, 5, 19),
        _ => (3, 6, 20),
    };
    nested(out, 2, |out| {
        nested(out, variant, |out| {
            put_varint_field(out, 1, required);
            put_text(out, 2, parameter.get("in"));
            put_text(out, 4, parameter.get("name"));
            put_text(out, kind, parameter.get("type"));
            put_varint_field(out, unique, u64::from(parameter["uniqueItems"] == true));
        });
    });
}
