//! Converts a CustomResourceDefinition's schema to a `Schema`. It must already have been validated as
//! structural.

use std::collections::BTreeSet;

use serde_json::{Map, Value};

use super::{Field, Format, ListType, MapType, Rules, Schema, Subschema, Type, table};
use crate::field::{FieldError, FieldErrors, FieldPath};

/// Maximum schema nesting. Deeper schemas are rejected.
const DEPTH_MAX: usize = 64;
const INT_OR_STRING: &str = "x-kubernetes-int-or-string";
const OBJECT_META: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta";

/// Converts a CRD version's `openAPIV3Schema`, adding the standard `apiVersion`, `kind` and `metadata`
/// fields. Error paths start at `openAPIV3Schema`.
pub fn from_crd(schema: &Value) -> Result<Schema, FieldErrors> {
    let mut reader = Reader { errors: Vec::new() };
    let root = FieldPath::new("openAPIV3Schema");
    let mut out = reader.schema(schema, &root, 0);
    if !reader.errors.is_empty() {
        return Err(reader.errors);
    }
    out.embedded = true;
    Ok(with_object_fields(out))
}

/// Sets the standard `apiVersion`, `kind` and `metadata` fields of a resource's schema.
fn with_object_fields(mut schema: Schema) -> Schema {
    let is_meta = |field: &mut Field| matches!(field.name.as_ref(), "apiVersion" | "kind" | "metadata");
    // The root can be marked as embedded, and then comes here twice.
    let declared = schema.fields.extract_if(.., is_meta).filter(|field| field.schema().from_crd);
    let declared: Vec<Field> = declared.collect();
    if !declared.is_empty() {
        schema.rules.get_or_insert_default().meta_fields = declared;
    }
    for name in ["apiVersion", "kind"] {
        let node = Subschema::inline(Schema { ty: Type::String, ..Schema::default() });
        schema.fields.push(Field { name: name.into(), node, ..Field::default() });
    }
    schema.fields.push(Field { name: "metadata".into(), node: table::node(OBJECT_META), ..Field::default() });
    schema.finish()
}

struct Reader {
    errors: FieldErrors,
}

impl Reader {
    fn schema(&mut self, schema: &Value, path: &FieldPath<'_>, depth: usize) -> Schema {
        let Some(object) = schema.as_object() else {
            self.errors.push(FieldError::type_invalid(path, schema.clone(), "must be an object"));
            return Schema::default();
        };
        if depth > DEPTH_MAX {
            self.errors.push(FieldError::forbidden(
                path,
                format!("schema exceeds the maximum nesting depth of {DEPTH_MAX}"),
            ));
            return Schema::default();
        }
        let flag = |name: &str| object.get(name).and_then(Value::as_bool).unwrap_or_default();
        let mut out = Schema {
            ty: if flag(INT_OR_STRING) { Type::IntOrString } else { ty(text(schema, "type")) },
            format: format(text(schema, "format")),
            nullable: flag("nullable"),
            preserve_unknown: flag("x-kubernetes-preserve-unknown-fields"),
            embedded: flag("x-kubernetes-embedded-resource"),
            from_crd: true,
            map_type: if text(schema, "x-kubernetes-map-type") == "atomic" {
                MapType::Atomic
            } else {
                MapType::Granular
            },
            list_type: list_type(schema),
            rules: rules(object, depth).map(Box::new),
            ..Schema::default()
        };
        self.children(object, &mut out, path, depth);
        if out.embedded { with_object_fields(out) } else { out.finish() }
    }

    fn children(
        &mut self,
        object: &Map<String, Value>,
        out: &mut Schema,
        path: &FieldPath<'_>,
        depth: usize,
    ) {
        let required: BTreeSet<&str> = object
            .get("required")
            .and_then(Value::as_array)
            .into_iter()
            .flatten()
            .filter_map(Value::as_str)
            .collect();
        let properties = path.child("properties");
        for (name, value) in object.get("properties").and_then(Value::as_object).into_iter().flatten() {
            let node = self.node(value, &properties.key(name), depth);
            let required = required.contains(name.as_str());
            out.fields.push(Field { name: name.clone().into(), node, required, ..Field::default() });
        }
        match object.get("additionalProperties") {
            Some(Value::Bool(true)) => out.additional = Some(Subschema::default()),
            Some(value @ Value::Object(_)) => {
                out.additional = Some(self.node(value, &path.child("additionalProperties"), depth));
            }
            _ => {}
        }
        if let Some(value) = object.get("items") {
            out.items = Some(self.node(value, &path.child("items"), depth));
        }
    }

    fn node(&mut self, value: &Value, path: &FieldPath<'_>, depth: usize) -> Subschema {
        let mut node = Subschema::inline(self.schema(value, path, depth + 1));
        node.default = value.get("default").cloned().map(Box::new);
        node
    }
}

fn rules(object: &Map<String, Value>, depth: usize) -> Option<Rules> {
    let count = |name: &str| object.get(name).and_then(Value::as_i64);
    let number = |name: &str| object.get(name).and_then(Value::as_f64);
    let flag = |name: &str| object.get(name).and_then(Value::as_bool).unwrap_or_default();
    let string = |name: &str| object.get(name).and_then(Value::as_str).unwrap_or_default().to_owned();
    let list = |name: &str| object.get(name).and_then(Value::as_array).cloned().unwrap_or_default();
    let partials = |name: &str| -> Vec<Schema> {
        let written = object.get(name).and_then(Value::as_array).into_iter().flatten();
        written.map(|schema| partial(schema, depth + 1)).collect()
    };
    let rules = Rules {
        meta_fields: Vec::new(),
        overridden_type: if flag(INT_OR_STRING) { ty(&string("type")) } else { Type::Any },
        enums: list("enum"),
        format: string("format"),
        pattern: string("pattern"),
        minimum: number("minimum"),
        maximum: number("maximum"),
        exclusive_minimum: flag("exclusiveMinimum"),
        exclusive_maximum: flag("exclusiveMaximum"),
        multiple_of: number("multipleOf"),
        min_length: count("minLength"),
        max_length: count("maxLength"),
        min_items: count("minItems"),
        max_items: count("maxItems"),
        min_properties: count("minProperties"),
        max_properties: count("maxProperties"),
        required: list("required").iter().filter_map(Value::as_str).map(str::to_owned).collect(),
        all_of: partials("allOf"),
        any_of: partials("anyOf"),
        one_of: partials("oneOf"),
        not: object.get("not").map(|not| Box::new(partial(not, depth + 1))),
        validations: list("x-kubernetes-validations"),
    };
    (!rules.is_empty()).then_some(rules)
}

/// Converts a schema inside `allOf`, `anyOf`, `oneOf` or `not`. Invalid parts allow any value.
fn partial(schema: &Value, depth: usize) -> Schema {
    Reader { errors: Vec::new() }.schema(schema, &FieldPath::ROOT, depth)
}

impl Rules {
    /// Whether there are no constraints.
    pub fn is_empty(&self) -> bool {
        let texts = self.overridden_type == Type::Any && self.format.is_empty() && self.pattern.is_empty();
        let lists = self.enums.is_empty() && self.validations.is_empty() && self.required.is_empty();
        let logic =
            self.all_of.is_empty() && self.any_of.is_empty() && self.one_of.is_empty() && self.not.is_none();
        let numbers = [self.minimum, self.maximum, self.multiple_of].iter().all(Option::is_none);
        let counts = [
            self.min_length,
            self.max_length,
            self.min_items,
            self.max_items,
            self.min_properties,
            self.max_properties,
        ];
        let flags = self.exclusive_minimum || self.exclusive_maximum;
        texts && lists && logic && numbers && counts.iter().all(Option::is_none) && !flags
    }
}

fn text<'a>(schema: &'a Value, name: &str) -> &'a str {
    schema.get(name).and_then(Value::as_str).unwrap_or_default()
}

fn ty(name: &str) -> Type {
    match name {
        "object" => Type::Object,
        "array" => Type::Array,
        "string" => Type::String,
        "integer" => Type::Integer,
        "number" => Type::Number,
        "boolean" => Type::Boolean,
        _ => Type::Any,
    }
}

fn format(text: &str) -> Format {
    match text {
        "int32" => Format::Int32,
        "int64" => Format::Int64,
        "float" | "double" => Format::Double,
        "byte" => Format::Byte,
        "date-time" => Format::Time,
        _ => Format::None,
    }
}

fn list_type(schema: &Value) -> ListType {
    match text(schema, "x-kubernetes-list-type") {
        "set" => ListType::Set,
        "map" => {
            let keys =
                schema.get("x-kubernetes-list-map-keys").and_then(Value::as_array).into_iter().flatten();
            ListType::Map(keys.filter_map(Value::as_str).map(|k| k.to_owned().into()).collect())
        }
        _ => ListType::Atomic,
    }
}
