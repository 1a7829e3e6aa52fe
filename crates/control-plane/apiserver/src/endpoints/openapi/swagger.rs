//! Converts OpenAPI 3.0 paths and schemas to Swagger 2.0, where parameters carry their type inline, the body
//! is a parameter, and there is no `oneOf` or `anyOf`.

use serde_json::{Map, Value, json};

/// Converts a path item: its operations and shared parameters.
pub(super) fn path_item(item: &Value) -> Value {
    let mut converted = Map::new();
    for (name, value) in item.as_object().into_iter().flatten() {
        let value = if name == "parameters" { Value::Array(parameters(value)) } else { operation(value) };
        converted.insert(name.clone(), value);
    }
    Value::Object(converted)
}

fn operation(operation: &Value) -> Value {
    let mut converted = Map::new();
    let mut params = parameters(&operation["parameters"]);
    if let Some(body) = operation.get("requestBody") {
        let (types, schema) = content(body);
        converted.insert("consumes".to_owned(), types);
        params.push(json!({ "name": "body", "in": "body", "required": body["required"], "schema": schema }));
    }
    converted.insert("parameters".to_owned(), params.into());
    let mut responses = Map::new();
    for (code, response) in operation["responses"].as_object().into_iter().flatten() {
        let (types, schema) = content(response);
        converted.insert("produces".to_owned(), types);
        responses.insert(code.clone(), json!({ "description": response["description"], "schema": schema }));
    }
    converted.insert("responses".to_owned(), responses.into());
    for (name, value) in operation.as_object().into_iter().flatten() {
        if name == "operationId" || name.starts_with("x-") {
            converted.insert(name.clone(), value.clone());
        }
    }
    Value::Object(converted)
}

fn parameters(parameters: &Value) -> Vec<Value> {
    let parameters = parameters.as_array().into_iter().flatten();
    let flat = parameters.map(|parameter| {
        let mut converted = parameter["schema"].clone();
        for name in ["name", "in", "required"] {
            if let Some(value) = parameter.get(name) {
                converted[name] = value.clone();
            }
        }
        converted
    });
    flat.collect()
}

/// A body's media types and their schema, which in our documents is the same for all.
fn content(body: &Value) -> (Value, Value) {
    let content = body["content"].as_object();
    let types = content.into_iter().flatten().map(|(name, _)| Value::from(name.as_str())).collect();
    let schema = content.and_then(|content| content.values().next()).map(|media| media["schema"].clone());
    (types, schema.unwrap_or_default())
}

/// Whether a schema sets `x-kubernetes-preserve-unknown-fields`.
pub(super) fn preserves_unknown_fields(schema: &Value) -> bool {
    schema.get("x-kubernetes-preserve-unknown-fields") == Some(&Value::Bool(true))
}

fn is_nullable(schema: &Value) -> bool {
    schema.get("nullable") == Some(&Value::Bool(true))
}

/// Removes what Swagger 2.0 cannot express from a CRD schema, as kube-apiserver does. Nullable schemas and
/// those that preserve unknown fields lose their type and properties, or client-side validation would reject
/// valid objects.
pub(super) fn strip_unsupported(schema: &mut Value) {
    let is_nullable = is_nullable(schema);
    let is_open = preserves_unknown_fields(schema);
    let Value::Object(keywords) = schema else { return };
    for unknown in ["allOf", "anyOf", "oneOf", "not", "nullable"] {
        keywords.remove(unknown);
    }
    if is_nullable || is_open {
        keywords.remove("items");
        keywords.remove("properties");
    }
    let has_type = |ty: &str| keywords.get("type").is_some_and(|value| value == ty);
    if is_nullable
        || (is_open && has_type("object"))
        || (has_type("array") && !keywords.contains_key("items"))
    {
        keywords.remove("type");
    }
    make_nullable_optional(keywords);
    for keyword in ["items", "additionalProperties"] {
        keywords.get_mut(keyword).into_iter().for_each(strip_unsupported);
    }
    if let Some(Value::Object(properties)) = keywords.get_mut("properties") {
        properties.values_mut().for_each(strip_unsupported);
    }
}

/// Removes nullable properties from `required`, since such clients treat null as missing.
fn make_nullable_optional(keywords: &mut Map<String, Value>) {
    let Some(Value::Array(mut required)) = keywords.remove("required") else { return };
    let is_nullable = |schema: Option<&Value>| schema.is_some_and(is_nullable);
    let properties = keywords.get("properties");
    required.retain(|name| !is_nullable(name.as_str().and_then(|name| properties?.get(name))));
    if !required.is_empty() && !is_nullable(keywords.get("additionalProperties")) {
        keywords.insert("required".to_owned(), required.into());
    }
}

/// Removes defaults, which Kubernetes' Swagger documents omit.
pub(super) fn prune_defaults(schema: &mut Value) {
    let Value::Object(keywords) = schema else { return };
    keywords.remove("default");
    for keyword in ["items", "additionalProperties"] {
        keywords.get_mut(keyword).into_iter().for_each(prune_defaults);
    }
    if let Some(Value::Object(properties)) = keywords.get_mut("properties") {
        properties.values_mut().for_each(prune_defaults);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strips_keywords_unsupported_in_v2() {
        let rows = [
            (json!({"type": "string", "enum": ["a"]}), json!({"type": "string", "enum": ["a"]})),
            (json!({"type": "string", "nullable": true}), json!({})),
            (
                json!({"x-kubernetes-int-or-string": true, "anyOf": []}),
                json!({"x-kubernetes-int-or-string": true}),
            ),
            (
                json!({"type": "object", "properties": {"a": {"type": "string"}}, "required": ["a"],
                    "x-kubernetes-preserve-unknown-fields": true}),
                json!({"required": ["a"], "x-kubernetes-preserve-unknown-fields": true}),
            ),
            (
                json!({"type": "object", "required": ["a", "b"], "properties": {"a": {"type": "array",
                    "items": {}, "nullable": true}, "b": {"type": "array", "items": {"type": "string"},
                    "x-kubernetes-preserve-unknown-fields": true}}}),
                json!({"type": "object", "required": ["b"], "properties": {"a": {},
                    "b": {"x-kubernetes-preserve-unknown-fields": true}}}),
            ),
            (
                json!({"type": "array", "items": {"type": "object", "properties": {"a": {"not": {}}}}}),
                json!({"type": "array", "items": {"type": "object", "properties": {"a": {}}}}),
            ),
        ];
        for (mut schema, want) in rows {
            strip_unsupported(&mut schema);
            assert_eq!(schema, want);
        }
    }

    #[test]
    fn strips_defaults_but_not_properties_named_default() {
        let mut schema =
            json!({"properties": {"default": {"type": "string", "default": "x"}}, "default": {}});
        prune_defaults(&mut schema);
        assert_eq!(schema, json!({"properties": {"default": {"type": "string"}}}));
    }
}
