//! Schemas: what an object of a kind looks like, and how its parts merge.
//!
//! One model serves built-in kinds and custom resources. Decoding, pruning, defaulting, patches and
//! server-side apply all walk a [`Schema`]; none of them knows where it came from. Built-in schemas are a
//! table generated at build time ([`builtin`]) that is decoded once, at first use; those of
//! CustomResourceDefinitions are read by [`from_crd`].

use serde_json::Value;

use crate::resource::Str;

mod crd;
pub mod openapi;
mod table;

pub use crd::from_crd;
pub use table::builtin;

/// Up to this many fields, lookup is linear: most names differ in length, which is cheaper to check than a
/// few full comparisons. No built-in kind has more; a custom resource may have thousands.
const LINEAR_SEARCH_MAX: usize = 64;

/// The JSON type of a value, with the two unions that Kubernetes has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Type {
    /// Any value; never inspected.
    #[default]
    Any,
    /// An object: with fields, or a map if there is a schema for additional ones.
    Object,
    /// A list.
    Array,
    /// A string.
    String,
    /// An integer.
    Integer,
    /// A number.
    Number,
    /// `true` or `false`.
    Boolean,
    /// An integer or a string.
    IntOrString,
    /// A quantity: a number or a string, stored in canonical form.
    Quantity,
}

/// The OpenAPI format of a string or number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Format {
    /// No format.
    #[default]
    None,
    /// A 32-bit integer.
    Int32,
    /// A 64-bit integer.
    Int64,
    /// A float.
    Double,
    /// Base64.
    Byte,
    /// RFC 3339 in seconds.
    Time,
    /// RFC 3339 in microseconds.
    MicroTime,
}

/// How a list merges under server-side apply.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum ListType {
    /// It is replaced whole.
    #[default]
    Atomic,
    /// Its items are unique scalars.
    Set,
    /// Its items are objects with these keys.
    Map(Vec<Str>),
}

/// How an object merges under server-side apply.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MapType {
    /// Field by field.
    #[default]
    Granular,
    /// It is replaced whole.
    Atomic,
}

/// The schema of a value.
#[derive(Clone, Debug, Default)]
pub struct Schema {
    /// The JSON type.
    pub ty: Type,
    /// The format of a scalar.
    pub format: Format,
    /// The definition's full name, such as `io.k8s.api.core.v1.PodSpec`; empty without one.
    pub definition: Str,
    /// The fields of an object, sorted by name.
    pub fields: Vec<Field>,
    /// The schema of a list's items.
    pub items: Option<Subschema>,
    /// The schema of `additionalProperties`.
    pub additional: Option<Subschema>,
    /// How a list merges.
    pub list_type: ListType,
    /// How an object merges.
    pub map_type: MapType,
    /// Whether `null` is an allowed value.
    pub nullable: bool,
    /// Whether unknown fields are preserved.
    pub preserve_unknown: bool,
    /// Whether the value is a whole object with `apiVersion`, `kind` and `metadata`.
    pub embedded: bool,
    /// Whether the schema is a custom resource's: values are kept as given, and checked by rules.
    pub from_crd: bool,
    /// Whether any direct field has a default.
    pub has_defaults: bool,
    /// The value validations of a custom resource.
    pub rules: Option<Box<Rules>>,
}

/// OpenAPI v3 value validations. Built-in kinds are validated in Rust instead.
#[derive(Clone, Debug, Default)]
pub struct Rules {
    /// The schemas that a CRD declares for the `apiVersion`, `kind` and `metadata` of a resource. They only
    /// constrain these fields, whose structure is standard.
    pub meta_fields: Vec<Field>,
    /// The `type` next to `x-kubernetes-int-or-string`. It applies only to defaults.
    pub overridden_type: Type,
    /// The values that are allowed; empty allows all.
    pub enums: Vec<Value>,
    /// The name of a string format, such as `uuid`.
    pub format: String,
    /// A regular expression.
    pub pattern: String,
    /// The least number allowed.
    pub minimum: Option<f64>,
    /// The greatest number allowed.
    pub maximum: Option<f64>,
    /// Whether `minimum` is exclusive.
    pub exclusive_minimum: bool,
    /// Whether `maximum` is exclusive.
    pub exclusive_maximum: bool,
    /// What a number must be a multiple of.
    pub multiple_of: Option<f64>,
    /// The least length in characters.
    pub min_length: Option<i64>,
    /// The greatest length in characters.
    pub max_length: Option<i64>,
    /// The least number of items.
    pub min_items: Option<i64>,
    /// The greatest number of items.
    pub max_items: Option<i64>,
    /// The least number of fields.
    pub min_properties: Option<i64>,
    /// The greatest number of fields.
    pub max_properties: Option<i64>,
    /// The required fields, declared or not, in the order in which missing ones are reported.
    pub required: Vec<String>,
    /// Rules of which all must hold; types are not repeated in them.
    pub all_of: Vec<Schema>,
    /// Rules of which one or more must hold.
    pub any_of: Vec<Schema>,
    /// Rules of which exactly one must hold.
    pub one_of: Vec<Schema>,
    /// A rule that must not hold.
    pub not: Option<Box<Schema>>,
    /// `x-kubernetes-validations`, as written.
    pub validations: Vec<Value>,
}

/// A use of a schema, as a field, item or map value, with the default that applies there.
#[derive(Clone, Debug, Default)]
pub struct Subschema {
    target: Target,
    /// The default for an absent value.
    pub default: Option<Box<Value>>,
}

#[derive(Clone, Debug)]
enum Target {
    /// A shared scalar schema.
    Shared(&'static Schema),
    /// A schema owned by this node.
    Inline(Box<Schema>),
    /// A built-in definition, by number.
    Named(u32),
}

impl Default for Target {
    fn default() -> Self {
        Self::Shared(&table::ANY)
    }
}

impl Subschema {
    /// A node with an inline schema.
    pub fn inline(schema: Schema) -> Self {
        Self { target: Target::Inline(Box::new(schema)), default: None }
    }

    /// The schema.
    pub fn schema(&self) -> &Schema {
        match &self.target {
            Target::Shared(schema) => schema,
            Target::Inline(schema) => schema,
            Target::Named(number) => table::by_number(*number),
        }
    }
}

/// A strategy of strategic merge patches.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PatchStrategy {
    /// A list merges by key (or as a set, if its items are scalars).
    pub merge: bool,
    /// Fields not listed in the patch's `$retainKeys` directive are removed.
    pub retain_keys: bool,
    /// An object is replaced, not merged.
    pub replace: bool,
}

/// A field of an object.
#[derive(Clone, Debug, Default)]
pub struct Field {
    /// The name.
    pub name: Str,
    /// The schema.
    pub node: Subschema,
    /// Whether the field is required.
    pub required: bool,
    /// Whether `""`, `0` or `false` counts as absent (Go's `omitempty` on a non-pointer).
    pub zero_is_absent: bool,
    /// Whether its feature gate is disabled in every supported release, so that it is accepted and dropped.
    pub is_disabled: bool,
    /// How strategic merge patches treat it.
    pub patch: PatchStrategy,
    /// The key by which a strategic merge patch finds items.
    pub merge_key: Str,
}

impl Field {
    /// The schema of the field's value.
    pub fn schema(&self) -> &Schema {
        self.node.schema()
    }
}

impl Schema {
    /// Like [`Schema::field`], but prefers one of [`Rules::meta_fields`].
    pub fn declared_field(&self, name: &str) -> Option<&Field> {
        let mut meta_fields = self.rules.iter().flat_map(|rules| &rules.meta_fields);
        meta_fields.find(|field| field.name == name).or_else(|| self.field(name))
    }

    /// The field called `name`.
    pub fn field(&self, name: &str) -> Option<&Field> {
        if self.fields.len() <= LINEAR_SEARCH_MAX {
            return self.fields.iter().find(|field| *field.name == *name);
        }
        self.fields.binary_search_by(|f| (*f.name).cmp(name)).ok().map(|i| &self.fields[i])
    }

    /// The schema of the value under `name`: a field's, or that of additional ones.
    pub fn child(&self, name: &str) -> Option<&Schema> {
        match self.field(name) {
            Some(field) => Some(field.schema()),
            None => self.additional.as_ref().map(Subschema::schema),
        }
    }

    /// The schema at a path of field names; lists and maps are stepped into on the way.
    pub fn at(&self, path: &[&str]) -> Option<&Schema> {
        let mut at = self;
        for name in path {
            while let (Type::Array, Some(items)) = (at.ty, &at.items) {
                at = items.schema();
            }
            at = at.child(name)?;
        }
        Some(at)
    }

    /// The schema of a list's items.
    pub fn item(&self) -> Option<&Schema> {
        self.items.as_ref().map(Subschema::schema)
    }

    /// Whether it is a map from any name to values of one schema.
    pub fn is_map(&self) -> bool {
        self.ty == Type::Object && self.fields.is_empty() && self.additional.is_some()
    }

    /// The last part of the definition's name: the Go struct's name for built-in kinds.
    pub fn short_definition(&self) -> &str {
        self.definition.rsplit('.').next().unwrap_or_default()
    }

    /// How Go names the type in messages: `[]v1.Container`, `map[string]string`, `int32`.
    pub fn go_type(&self) -> String {
        match self.ty {
            Type::Array => format!("[]{}", self.item().map(Self::go_type).unwrap_or_default()),
            Type::Object if self.is_map() => {
                format!(
                    "map[string]{}",
                    self.additional.as_ref().map(|n| n.schema().go_type()).unwrap_or_default()
                )
            }
            Type::Object if !self.definition.is_empty() => {
                let mut parts = self.definition.rsplitn(3, '.');
                let kind = parts.next().unwrap_or_default();
                let version = parts.next().unwrap_or_default();
                format!("{version}.{kind}")
            }
            Type::Object => "map[string]interface {}".to_owned(),
            Type::String if self.format == Format::Byte => "[]uint8".to_owned(),
            Type::String => "string".to_owned(),
            Type::Integer if self.format == Format::Int32 => "int32".to_owned(),
            Type::Integer => "int64".to_owned(),
            Type::Number => "float64".to_owned(),
            Type::Boolean => "bool".to_owned(),
            Type::IntOrString => "intstr.IntOrString".to_owned(),
            Type::Quantity => "resource.Quantity".to_owned(),
            Type::Any => "interface {}".to_owned(),
        }
    }

    /// Sorts the fields and sets `has_defaults`. Must be the last step of building a schema.
    fn finish(mut self) -> Self {
        self.fields.sort_by(|a, b| a.name.cmp(&b.name));
        self.has_defaults = self.fields.iter().any(|f| f.node.default.is_some());
        self
    }
}

#[cfg(test)]
mod tests;
