//! Extends seeds with the fields that only the OpenAPI schema knows.
//!
//! Each field gets an example value, together with the required fields around it. The API server decides which of
//! these objects are valid. A type that several kinds share, such as `PodSpec`, is covered under the first seed.

use std::collections::HashSet;

use serde_json::{Map, Value, json};

/// A seed with one more field.
pub(super) struct Candidate {
    /// The field's type and name. Candidates that share it are alternatives.
    pub(super) field: String,
    pub(super) object: Value,
    /// The JSON pointer of the field.
    pub(super) site: String,
}

/// Collects candidates from one seed after another.
#[derive(Default)]
pub(super) struct Walker {
    pub(super) candidates: Vec<Candidate>,
    /// The schemas of the current seed's API group, by name.
    schemas: Value,
    /// The types that earlier seeds have covered.
    covered: HashSet<String>,
    visited: HashSet<String>,
}

impl Walker {
    /// Adds the candidates for `seed`, given the OpenAPI v3 document of its API group.
    pub(super) fn add(&mut self, seed: &Value, document: &Value) {
        self.schemas = document["components"]["schemas"].clone();
        let is_of_seed =
            |schema: &&Value| schema["x-kubernetes-group-version-kind"][0]["kind"] == seed["kind"];
        let schema = self.schemas.as_object().unwrap().values().find(is_of_seed).unwrap().clone();
        let mut object = seed.clone();
        object["metadata"]["name"] = "a".into();
        self.visit(&schema, &object, "");
        self.covered.extend(self.visited.drain());
    }

    /// Visits the value that `object` has at `pointer`.
    fn visit(&mut self, schema: &Value, object: &Value, pointer: &str) {
        let (name, schema) = self.resolve(schema);
        let Some(current) = object.pointer(pointer) else { return };
        if current.is_array() {
            return self.visit(&schema["items"], object, &format!("{pointer}/0"));
        }
        let name = name.unwrap_or_else(|| format!("{}{pointer}", object["kind"]));
        if !current.is_object() || self.covered.contains(&name) {
            return;
        }
        self.visited.insert(name.clone());
        // A field that excludes the seed's, such as another volume source, needs an object without them.
        let mut minimal = self.example(&schema);
        for (key, value) in minimal.as_object_mut().into_iter().flatten() {
            *value = current.get(key).unwrap_or(value).clone();
        }
        let is_item_or_nested = pointer.matches('/').count() > 2;
        let bases =
            [Some(current), Some(&minimal).filter(|minimal| is_item_or_nested && *minimal != current)];
        for (key, field) in schema["properties"].as_object().into_iter().flatten() {
            let site = format!("{pointer}/{key}");
            if current.get(key).is_some() {
                self.visit(field, object, &site);
            } else if site != "/status" {
                for base in bases.iter().flatten() {
                    let mut extended = object.clone();
                    let parent = extended.pointer_mut(pointer).unwrap();
                    parent.clone_from(base);
                    parent[key] = self.example(field);
                    self.add_field(&format!("{name}.{key}"), field, &extended, &site);
                }
            }
        }
    }

    /// Adds everything that can be inflated in a new field, and visits its own fields.
    fn add_field(&mut self, field: &str, schema: &Value, object: &Value, site: &str) {
        for inner in super::generate::sites(object.pointer(site).unwrap()) {
            let field = format!("{field}{inner}");
            let site = format!("{site}{inner}");
            self.candidates.push(Candidate { field, object: object.clone(), site });
        }
        self.visit(schema, object, site);
    }

    /// A small value in the notation of `seeds.yaml`. An object has only its required fields.
    fn example(&self, schema: &Value) -> Value {
        let (name, schema) = self.resolve(schema);
        match (name.as_deref().and_then(|name| name.rsplit('.').next()), schema["type"].as_str()) {
            _ if schema["enum"].is_array() => schema["enum"][0].clone(),
            (Some("Quantity"), _) => "1Mi".into(),
            (Some("Time"), _) => "2000-01-01T00:00:00Z".into(),
            (Some("MicroTime"), _) => "2000-01-01T00:00:00.000000Z".into(),
            (Some("IntOrString"), _) | (_, Some("integer" | "number")) => 1.into(),
            (_, Some("string")) if schema["format"] == "byte" => "YWFh".into(),
            (_, Some("string")) => "a#".into(),
            (_, Some("boolean")) => true.into(),
            (_, Some("array")) => json!([self.example(&schema["items"])]),
            _ if schema["additionalProperties"].is_object() => {
                json!({"k#": self.example(&schema["additionalProperties"])})
            }
            _ => {
                let required = schema["required"].as_array().into_iter().flatten().filter_map(Value::as_str);
                let member = |key: &str| (key.to_owned(), self.example(&schema["properties"][key]));
                required.map(member).collect::<Map<_, _>>().into()
            }
        }
    }

    /// Follows a reference. Also returns the name of the type, unless it is inline.
    fn resolve(&self, schema: &Value) -> (Option<String>, Value) {
        let reference = schema["$ref"].as_str().or_else(|| schema["allOf"][0]["$ref"].as_str());
        match reference.and_then(|path| path.rsplit('/').next()) {
            Some(name) => (Some(name.to_owned()), self.schemas[name].clone()),
            None => (None, schema.clone()),
        }
    }
}
