//! The protobuf form of built-in objects: which number and wire type each JSON field has.
//!
//! The table is `data/protobuf.txt`, which also documents its columns; it is read once, at first use. Nothing
//! here encodes or decodes: that is `coracle_api_semantics::protobuf`. Custom resources have no protobuf form.

use std::collections::HashMap;
use std::sync::LazyLock;

use crate::resource;

static TEXT: &str = include_str!("../data/protobuf.txt");

/// The prefixes before `<group>.<version>.<Kind>` in full definition names.
const PREFIXES: [&str; 4] = [
    "io.k8s.api.",
    "io.k8s.apimachinery.pkg.apis.",
    "io.k8s.apiextensions-apiserver.pkg.apis.",
    "io.k8s.kube-aggregator.pkg.apis.",
];

/// The group of aggregated discovery, which has no rows in the resource table.
const DISCOVERY: &str = "apidiscovery.k8s.io";

/// A protobuf message descriptor.
#[derive(Debug)]
pub struct Message {
    /// The short definition name, such as `core.v1.Pod`.
    pub name: &'static str,
    /// Its fields by ascending number.
    pub fields: Vec<Field>,
}

/// A field of a message.
#[derive(Debug)]
pub struct Field {
    /// The number on the wire.
    pub number: u32,
    /// The name in JSON; empty for [`Shape::Inlined`].
    pub name: &'static str,
    /// The field's cardinality.
    pub shape: Shape,
    /// The value type.
    pub ty: Type,
}

/// A field's cardinality and its JSON representation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shape {
    /// A singular field.
    One,
    /// A singular message whose fields are inlined into the parent in JSON.
    Inlined,
    /// A repeated field: a JSON array.
    List,
    /// A map field: a JSON object.
    Map,
}

/// A field's value type. The table documents the JSON and wire form of each.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Type {
    /// A boolean.
    Bool,
    /// A 32-bit integer.
    Int32,
    /// A 64-bit integer.
    Int64,
    /// A float.
    Double,
    /// A string.
    String,
    /// Bytes; base64 in JSON.
    Bytes,
    /// A time in seconds.
    Time,
    /// A time in microseconds.
    MicroTime,
    /// A quantity.
    Quantity,
    /// An integer or a string.
    IntOrString,
    /// Any JSON.
    Json,
    /// A list of strings, wrapped in its own message.
    Strings,
    /// A schema of a custom resource, or a list of them.
    SchemaOrList,
    /// A schema of a custom resource, or a boolean.
    SchemaOrBool,
    /// A schema of a custom resource, or a list of strings.
    SchemaOrStrings,
    /// A message, by its index in the table.
    Message(usize),
}

impl Message {
    /// Looks up a field by number.
    pub fn field(&self, number: u32) -> Option<&Field> {
        self.fields.binary_search_by_key(&number, |field| field.number).ok().map(|at| &self.fields[at])
    }
}

impl Type {
    /// The descriptor of a message or schema union type.
    pub fn message(self) -> Option<&'static Message> {
        match self {
            Self::Message(number) => TABLE.messages.get(number),
            Self::SchemaOrList | Self::SchemaOrBool | Self::SchemaOrStrings => crd_schema(),
            _ => None,
        }
    }
}

/// The message of a definition, by its full name (`io.k8s.api.core.v1.Pod`).
pub fn message(definition: &str) -> Option<&'static Message> {
    by_short_name(PREFIXES.iter().find_map(|prefix| definition.strip_prefix(prefix))?)
}

/// Looks up the message of a kind, including lists, `Status` and discovery documents.
pub fn for_kind(api_version: &str, kind: &str) -> Option<&'static Message> {
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    let found = || message(&resource::Resource::definition_name(group, version, kind));
    match group {
        // Shared types appear under `v1` or meta.k8s.io, whose versions have types in common.
        "" | "meta.k8s.io" => found().or_else(|| by_short_name(&format!("meta.v1.{kind}"))),
        DISCOVERY => found(),
        _ if resource::builtin().iter().any(|row| row.group == group) => found(),
        _ => None,
    }
}

/// The `JSONSchemaProps` message, which the schema unions contain.
pub fn crd_schema() -> Option<&'static Message> {
    by_short_name("apiextensions.v1.JSONSchemaProps")
}

/// Every message, by name.
pub fn all() -> &'static [Message] {
    &TABLE.messages
}

struct Table {
    messages: Vec<Message>,
    numbers: HashMap<&'static str, usize>,
}

static TABLE: LazyLock<Table> = LazyLock::new(|| read(TEXT));

fn by_short_name(name: &str) -> Option<&'static Message> {
    TABLE.numbers.get(name).and_then(|number| TABLE.messages.get(*number))
}

/// Parses the table, skipping malformed lines, which a test catches.
fn read(text: &'static str) -> Table {
    let lines = || text.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    let names: Vec<&'static str> = lines().filter(|line| !line.starts_with(' ')).collect();
    let numbers: HashMap<&'static str, usize> = names.iter().enumerate().map(|(i, n)| (*n, i)).collect();
    let mut messages: Vec<Message> = Vec::with_capacity(names.len());
    for line in lines() {
        if !line.starts_with(' ') {
            messages.push(Message { name: line, fields: Vec::new() });
        } else if let (Some(message), Some(field)) = (messages.last_mut(), read_field(line, &numbers)) {
            message.fields.push(field);
        }
    }
    Table { messages, numbers }
}

fn read_field(line: &'static str, numbers: &HashMap<&'static str, usize>) -> Option<Field> {
    let mut words = line.split_whitespace();
    let number = words.next()?.parse().ok()?;
    let name = words.next()?;
    let code = words.next()?;
    let (shape, code) = match (name, code.strip_prefix("[]"), code.strip_prefix("{}")) {
        ("=", ..) => (Shape::Inlined, code),
        (_, Some(code), _) => (Shape::List, code),
        (_, _, Some(code)) => (Shape::Map, code),
        _ => (Shape::One, code),
    };
    let ty = match code {
        "bool" => Type::Bool,
        "int32" => Type::Int32,
        "int64" => Type::Int64,
        "double" => Type::Double,
        "string" => Type::String,
        "bytes" => Type::Bytes,
        "time" => Type::Time,
        "microtime" => Type::MicroTime,
        "quantity" => Type::Quantity,
        "intstr" => Type::IntOrString,
        "json" => Type::Json,
        "strings" => Type::Strings,
        "schema-or-list" => Type::SchemaOrList,
        "schema-or-bool" => Type::SchemaOrBool,
        "schema-or-strings" => Type::SchemaOrStrings,
        message => Type::Message(*numbers.get(message)?),
    };
    let name = if shape == Shape::Inlined { "" } else { name };
    Some(Field { number, name, shape, ty })
}

#[cfg(test)]
mod tests;
