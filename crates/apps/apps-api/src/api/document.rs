//! The parts of the OpenAPI document that do not come from the handlers.

use aide::openapi::{Info, OpenApi};
use schemars::generate::SchemaSettings;
use serde_json::{Map, Value, json};

const DNS_LABEL: &str = "^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?$";

/// The name of each path parameter, its description, and whether it is a DNS label.
const PATH_PARAMETERS: [(&str, &str, bool); 9] = [
    ("namespace", "The namespace, such as default.", true),
    ("name", "The name of the application.", true),
    ("preview", "The suffix of the preview. Its application is named NAME--SUFFIX.", true),
    ("run", "The name of the run.", true),
    ("path", "The path of the file below /output.", false),
    ("token", "The name of the token.", true),
    ("store", "The name of the key-value store, such as default.", false),
    ("key", "The key.", false),
    ("backup", "The name of the backup.", false),
];

/// Prepares this thread's schema generator, and returns a document without paths.
pub(super) fn start() -> OpenApi {
    // A response always has the fields that serde does not skip, even if a client may omit them.
    let settings = SchemaSettings::draft2020_12().for_serialize();
    let settings = settings.with(|settings| settings.definitions_path = "#/components/schemas/".into());
    aide::generate::in_context(|context| context.schema = settings.into_generator());

    let info = Info {
        title: "Coracle applications API".to_owned(),
        description: Some("Deploys, runs and operates WebAssembly applications.".to_owned()),
        version: "v1".to_owned(),
        ..Info::default()
    };
    OpenApi { info, ..OpenApi::default() }
}

/// Adds the path parameters and the authentication scheme, and encodes the document.
pub(super) fn finish(document: &OpenApi) -> String {
    let mut document = json!(document);
    simplify(&mut document);
    document["security"] = json!([{"bearerToken": []}]);
    document["components"]["securitySchemes"] = json!({"bearerToken": {"type": "http", "scheme": "bearer"}});

    let routes = document["paths"].as_object().cloned().unwrap_or_default();
    let mut paths = Map::new();
    for (route, mut item) in routes {
        // axum marks a parameter that can contain slashes with an asterisk.
        let path = route.replace("{*", "{");
        let names = path.split('/').filter_map(|segment| segment.strip_prefix('{')?.strip_suffix('}'));
        item["parameters"] = names.map(path_parameter).collect();
        paths.insert(path, item);
    }
    document["paths"] = paths.into();
    format!("{document:#}\n")
}

fn path_parameter(name: &str) -> Value {
    let known = PATH_PARAMETERS.into_iter().find(|(known, ..)| *known == name);
    let (_, description, is_label) = known.unwrap_or_default();
    let schema = match is_label {
        true => json!({"type": "string", "pattern": DNS_LABEL}),
        false => json!({"type": "string", "minLength": 1}),
    };
    json!({"name": name, "in": "path", "required": true, "description": description, "schema": schema})
}

/// Rewrites all schemas in the forms for which client generators produce plain types.
fn simplify(value: &mut Value) {
    let node = match value {
        Value::Object(node) => node,
        Value::Array(items) => return items.iter_mut().for_each(simplify),
        _ => return,
    };
    merge_variants(node);
    if node.remove("x-kubernetes-int-or-string").is_some() {
        node.insert("type".to_owned(), "string".into());
    }
    // Some generators reject the schema `true`, which also means any value.
    if let Some(items @ Value::Bool(true)) = node.get_mut("items") {
        *items = json!({});
    }
    // Generated clients would send each default, and the server treats some of them as changes.
    if !node.keys().any(|key| key.parse::<u16>().is_ok()) {
        node.remove("default");
    }
    if let Some(Value::String(description)) = node.get_mut("description") {
        *description = description.split_whitespace().collect::<Vec<_>>().join(" ");
    }
    node.values_mut().for_each(simplify);
}

/// Replaces the alternatives that describe the variants of an enum with a list of their values.
fn merge_variants(node: &mut Map<String, Value>) {
    let Some(Value::Array(variants)) = node.get("oneOf") else { return };
    let Some(values) = variants.iter().map(|variant| variant["const"].as_str()).collect::<Option<Vec<_>>>()
    else {
        return;
    };

    let mut description = node.get("description").and_then(Value::as_str).unwrap_or_default().to_owned();
    for (value, variant) in values.iter().zip(variants) {
        description += &format!(" `{value}`: {}", variant["description"].as_str().unwrap_or_default());
    }
    let values = json!(values);
    node.remove("oneOf");
    node.insert("type".to_owned(), "string".into());
    node.insert("enum".to_owned(), values);
    node.insert("description".to_owned(), description.into());
}
