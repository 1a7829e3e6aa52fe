//! A replacement for k8s-openapi's dependency `schemars`, in which a schema is static data.
//!
//! The original `json_schema!` expands to code that builds a map. For the types of Kubernetes that is 2 MB of
//! machine code, which only the build script of `coracle-api` runs (decision 14).
//!
//! Only the syntax that k8s-openapi generates is accepted; anything else fails to compile. The build script
//! works with either crate, so removing the `[patch]` costs only time.

use std::borrow::Cow;

use serde_json::{Map, Value, json};

/// A type that has a named schema.
pub trait JsonSchema {
    /// The name of its definition.
    fn schema_name() -> Cow<'static, str>;

    /// Its schema.
    fn json_schema(generator: &mut SchemaGenerator) -> Schema;
}

/// JSON that may refer to definitions.
pub enum Schema {
    /// A boolean.
    Bool(bool),
    /// A string.
    String(&'static str),
    /// An array.
    Array(&'static [Schema]),
    /// An object.
    Object(&'static [(&'static str, Schema)]),
    /// An instance of [`SchemaGenerator::subschema_for`], and the description to put beside its `$ref`.
    Reference(fn(&mut SchemaGenerator) -> Value, Option<&'static str>),
}

/// Collects definitions.
#[derive(Default)]
pub struct SchemaGenerator {
    definitions: Map<String, Value>,
}

impl SchemaGenerator {
    /// Defines `T` and every type that it refers to. Returns an object with the `$ref` to it.
    pub fn subschema_for<T: JsonSchema>(&mut self) -> Value {
        self.define(T::schema_name, T::json_schema)
    }

    /// The schemas defined so far, by name.
    #[must_use]
    pub fn definitions(&self) -> &Map<String, Value> {
        &self.definitions
    }

    fn define(&mut self, name: fn() -> Cow<'static, str>, schema: fn(&mut Self) -> Schema) -> Value {
        let name = name();
        if !self.definitions.contains_key(&*name) {
            // Claim the name first, since a type may refer to itself.
            self.definitions.insert(name.to_string(), Value::Null);
            let schema = schema(self);
            self.definitions[&*name] = self.render(&schema);
        }
        json!({"$ref": format!("#/$defs/{name}")})
    }

    fn render(&mut self, schema: &Schema) -> Value {
        match *schema {
            Schema::Bool(value) => value.into(),
            Schema::String(value) => value.into(),
            Schema::Array(items) => items.iter().map(|item| self.render(item)).collect(),
            Schema::Object(fields) => fields.iter().map(|(key, value)| (*key, self.render(value))).collect(),
            Schema::Reference(define, description) => {
                let mut reference = define(self);
                if let Some(description) = description {
                    reference["description"] = description.into();
                }
                reference
            }
        }
    }
}

/// Builds a [`Schema`] from JSON in which a value may be a call of `subschema_for`.
#[macro_export]
macro_rules! json_schema {
    (true) => { $crate::Schema::Bool(true) };
    (false) => { $crate::Schema::Bool(false) };
    ($text:literal) => { $crate::Schema::String($text) };
    ([$($item:tt),* $(,)?]) => { $crate::Schema::Array(&[$($crate::json_schema!($item)),*]) };
    ({$($key:literal: $value:tt $(.subschema_for::<$target:ty>())?),* $(,)?}) => {
        $crate::Schema::Object(&[$(($key, $crate::json_schema!($value $(.subschema_for::<$target>())?))),*])
    };
    ($generator:ident.subschema_for::<$target:ty>()) => {
        $crate::Schema::Reference($crate::SchemaGenerator::subschema_for::<$target>, None)
    };
    ({
        let mut schema_obj = $generator:ident.subschema_for::<$target:ty>();
        schema_obj.ensure_object().insert("description".into(), $description:literal.into());
        schema_obj
    }) => {
        $crate::Schema::Reference($crate::SchemaGenerator::subschema_for::<$target>, Some($description))
    };
    (($($inner:tt)*)) => { $crate::json_schema!($($inner)*) };
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Tree;

    impl JsonSchema for Tree {
        fn schema_name() -> Cow<'static, str> {
            "Tree".into()
        }

        fn json_schema(_generator: &mut SchemaGenerator) -> Schema {
            json_schema!({
                "anyOf": [(_generator.subschema_for::<Tree>()), {"type": "string", "nullable": true}],
                "items": _generator.subschema_for::<Tree>(),
                "not": ({
                    let mut schema_obj = _generator.subschema_for::<Tree>();
                    schema_obj.ensure_object().insert("description".into(), "A twig.".into());
                    schema_obj
                }),
            })
        }
    }

    #[test]
    fn a_type_may_refer_to_itself_in_every_form() {
        let mut generator = SchemaGenerator::default();
        let tree = generator.subschema_for::<Tree>();
        let expected = json!({"Tree": {
            "anyOf": [tree, {"type": "string", "nullable": true}],
            "items": tree,
            "not": {"$ref": "#/$defs/Tree", "description": "A twig."},
        }});
        assert_eq!(json!(generator.definitions()), expected);
    }
}
