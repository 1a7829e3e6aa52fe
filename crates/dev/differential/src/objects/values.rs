//! Generates values for a field: plausible ones, those at the boundaries of common rules, and wrongly typed ones.

use std::collections::BTreeMap;

use rand::prelude::*;
use serde_json::{Map, Value, json};

use super::items;
use super::schema::{Document, Segment, type_name};

/// How deeply optional fields are filled.
const OPTIONAL_DEPTH_MAX: usize = 2;

#[rustfmt::skip]
const STRINGS: &[&str] = &[
    "", "", "a", "b", "A", "a-b", "a.b", "a_b", "-a", "a-", "a b", " a", "a ", "a/b", "a/b/c", "a:b", "a=b", "a,b", "é", "a\n",
    "*", "*.example.com", "*/*", "example.com", "example.com.", "example.com/a", "kubernetes.io/a", "k8s.io/a", "system:a",
    "0", "1", "-1", "80", "1-2", "50%", "true", "None", "default", "kube-system", "v1", "apps/v1", "v1beta1",
    ".", "..", "..a", "../a", "a/../b", "/", "/a", "/a/", "//a", "/a/../b", "%", "$(a)", "{}",
    "192.0.2.1", "192.0.2.01", "0.0.0.0", "127.0.0.1", "169.254.0.1", "224.0.0.1", "2001:db8::1", "2001:DB8:0::1",
    "::ffff:192.0.2.1", "192.0.2.0/24", "192.0.2.1/24", "2001:db8::/64", "192.0.2.1:80",
    "https://example.com", "http://example.com", "https://a:b@example.com/c?d#e",
];
#[rustfmt::skip]
const KEYS: &[&str] = &[
    "a", "b", "A", "", "a b", "a/b", "a/b/c", "..", "example.com/a", "kubernetes.io/a", "cpu", "memory", "storage", "pods",
    "ephemeral-storage", "hugepages-2Mi", "hugepages-a", "requests.cpu", "requests.example.com/a", "count/pods",
];
#[rustfmt::skip]
const INTEGERS: &[i64] = &[
    0, 0, 0, 1, 1, 2, 3, -1, -1, 10, 80, 100, 101, 511, 512, 600, 1000, 3601, 65_535, 65_536, 86_401, 100_001, 1_000_000_001,
    2_147_483_647, 2_147_483_648, -2_147_483_648, 4_294_967_297,
];
#[rustfmt::skip]
const QUANTITIES: &[&str] = &[
    "0", "1", "2", "-1", "100m", "0.5", "1500m", "0.0001", "1n", "1Ki", "2Mi", "1.5Gi", "1024Mi", "1e3", "1k", "1E", "9Ei", "1K", "",
];
const INTEGERS_OR_STRINGS: [&str; 10] = ["0%", "1%", "100%", "101%", "-1%", "1", "http", "HTTP", "a--b", ""];
const TIMES: [&str; 5] = [
    "2020-01-02T03:04:05Z",
    "2010-01-01T00:00:00+02:00",
    "2020-01-02T03:04:05.678901Z",
    "0001-01-01T00:00:00Z",
    "2020-01-02",
];
/// Lengths at which the rules for names, labels and messages change.
const LENGTHS: [usize; 12] = [15, 16, 52, 53, 63, 64, 128, 129, 253, 254, 257, 1025];

/// The scalars and map keys in the examples, by the name of their field.
#[derive(Default)]
pub struct Vocabulary {
    values: BTreeMap<String, Vec<Value>>,
    keys: BTreeMap<String, Vec<String>>,
}

pub struct Generator<'a> {
    pub document: &'a Document,
    pub vocabulary: &'a Vocabulary,
    pub rng: StdRng,
}

impl Vocabulary {
    pub fn of(objects: impl Iterator<Item = Value>) -> Self {
        let mut vocabulary = Self::default();
        objects.for_each(|object| vocabulary.add("", &object));
        vocabulary
    }

    fn add(&mut self, field: &str, value: &Value) {
        match value {
            Value::Array(items) => items.iter().for_each(|item| self.add(field, item)),
            Value::Object(fields) => {
                for (name, value) in fields {
                    self.keys.entry(field.to_owned()).or_default().push(name.clone());
                    self.add(name, value);
                }
            }
            scalar => self.values.entry(field.to_owned()).or_default().push(scalar.clone()),
        }
    }
}

impl Generator<'_> {
    /// Returns a plausible value that has an arbitrary one at `path`.
    pub fn along(&mut self, schema: &Value, field: &str, path: &[Segment]) -> Value {
        let Some((segment, rest)) = path.split_first() else { return self.any(schema, field) };
        let child = self.document.child(schema, segment);
        match segment {
            Segment::Field(name) => {
                let mut object = self.object(schema, OPTIONAL_DEPTH_MAX);
                object.insert(name.clone(), self.along(child, name, rest));
                object.into()
            }
            Segment::Item => json!([self.along(child, field, rest)]),
            Segment::Entry => json!({self.key(field): self.along(child, field, rest)}),
        }
    }

    /// Returns a value that is often invalid.
    pub fn any(&mut self, schema: &Value, field: &str) -> Value {
        if self.rng.random_bool(0.02) {
            return self.pick(&[
                json!("a"),
                json!(1),
                json!(1.5),
                json!(true),
                json!([]),
                json!({}),
                json!([null]),
            ]);
        }
        if self.rng.random_bool(0.35) {
            return self.plausible(schema, field, 0);
        }

        let resolved = self.document.resolve(schema);
        match type_of(schema, resolved) {
            "Quantity" => self.pick(QUANTITIES).into(),
            "Time" | "MicroTime" => self.pick(&TIMES).into(),
            "IntOrString" if self.rng.random() => self.pick(&INTEGERS_OR_STRINGS).into(),
            "IntOrString" | "integer" | "number" => self.pick(INTEGERS).into(),
            "string" if self.rng.random_bool(0.15) => "a".repeat(self.pick(&LENGTHS)).into(),
            "string" => self.pick(STRINGS).into(),
            "array" => {
                let count = self.pick(&[0, 0, 1, 2, 2]);
                (0..count).map(|_| self.any(&resolved["items"], field)).collect()
            }
            "object" if self.rng.random() => json!({}),
            _ => self.plausible(schema, field, 0),
        }
    }

    /// Returns a key for the map in `field`.
    pub fn key(&mut self, field: &str) -> String {
        match self.vocabulary.keys.get(field) {
            Some(keys) if self.rng.random() => self.pick(keys),
            _ if self.rng.random_bool(0.05) => "a".repeat(self.pick(&LENGTHS)),
            _ => self.pick(KEYS).to_owned(),
        }
    }

    fn plausible(&mut self, schema: &Value, field: &str, depth: usize) -> Value {
        let resolved = self.document.resolve(schema);
        match type_of(schema, resolved) {
            "Quantity" => self.pick(&["1", "2", "4Mi"]).into(),
            "Time" => TIMES[0].into(),
            "MicroTime" => TIMES[2].into(),
            "IntOrString" | "integer" | "number" => self.pick(&[1, 2, 80]).into(),
            "boolean" => self.rng.random::<bool>().into(),
            "string" if resolved["format"] == "byte" => "YQ==".into(),
            "string" => self.plausible_string(schema, field),
            "array" => json!([self.plausible(&resolved["items"], field, depth)]),
            _ if resolved["additionalProperties"].is_object() => {
                json!({self.key(field): self.plausible(&resolved["additionalProperties"], field, depth + 1)})
            }
            _ => self.object(schema, depth).into(),
        }
    }

    /// Uses the constants that the schema lists or its description quotes, and the values of the examples.
    fn plausible_string(&mut self, schema: &Value, field: &str) -> Value {
        let constants: Vec<_> = items(&schema["enum"]).collect();
        if !constants.is_empty() {
            return self.pick(&constants).clone();
        }
        let description = schema["description"].as_str().unwrap_or_default();
        let quoted = description.split(['"', '`']).skip(1).step_by(2);
        let quoted: Vec<_> = quoted.filter(|text| !text.contains(' ')).collect();
        let known: Vec<_> = self
            .vocabulary
            .values
            .get(field)
            .into_iter()
            .flatten()
            .filter(|value| value.is_string())
            .collect();

        if !quoted.is_empty() && (known.is_empty() || self.rng.random()) {
            self.pick(&quoted).into()
        } else if !known.is_empty() {
            self.pick(&known).clone()
        } else {
            self.pick(&["a", "b"]).into()
        }
    }

    /// Fills the required fields, and about one optional field.
    fn object(&mut self, schema: &Value, depth: usize) -> Map<String, Value> {
        let resolved = self.document.resolve(schema);
        let Some(properties) = resolved["properties"].as_object() else { return Map::new() };
        let mut object = Map::new();
        for (name, property) in properties {
            let is_required = items(&resolved["required"]).any(|required| required == name);
            if is_required || (depth < OPTIONAL_DEPTH_MAX && self.rng.random_range(0..=properties.len()) == 0)
            {
                object.insert(name.clone(), self.plausible(property, name, depth + 1));
            }
        }
        object
    }

    /// `choices` must not be empty.
    fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.rng.random_range(0..choices.len())].clone()
    }
}

/// The name of a type that has its own syntax, or else the JSON type.
fn type_of<'a>(schema: &'a Value, resolved: &'a Value) -> &'a str {
    match type_name(schema).and_then(|name| name.rsplit('.').next()) {
        Some(name @ ("IntOrString" | "MicroTime" | "Quantity" | "Time")) => name,
        _ => resolved["type"].as_str().unwrap_or("object"),
    }
}
