//! CEL types, and their derivation from schemas.

use std::fmt;

use coracle_api::schema::{Schema, Type as Json};

/// The fields of a resource's metadata that rules can access, unless it has [`declared_metadata`].
pub(super) const METADATA_FIELDS: [&str; 2] = ["name", "generateName"];

/// The type of an expression.
#[derive(Clone, Debug, Default)]
pub enum Type<'s> {
    /// Known only when the expression runs.
    #[default]
    Dyn,
    /// Unconstrained: the item type of an empty list or map.
    Free,
    /// `null`.
    Null,
    /// `true` or `false`.
    Bool,
    /// A signed integer.
    Int,
    /// An unsigned integer.
    Uint,
    /// A floating-point number.
    Double,
    /// A string.
    String,
    /// Bytes.
    Bytes,
    /// A timestamp.
    Timestamp,
    /// A duration.
    Duration,
    /// A list of one type.
    List(Box<Type<'s>>),
    /// A map from one type to another.
    Map(Box<Type<'s>>, Box<Type<'s>>),
    /// An object with the fields of a schema.
    Object(&'s Schema),
    /// An object with these fields.
    Record(Vec<(String, Type<'s>)>),
    /// A value that may be absent.
    Optional(Box<Type<'s>>),
    /// The type of a value that is itself a type.
    Of(Box<Type<'s>>),
    /// An opaque type of Kubernetes' libraries, such as `quantity`.
    Named(&'static str),
}

impl<'s> Type<'s> {
    /// The type of the values that a schema describes.
    #[must_use]
    pub fn from_schema(schema: &'s Schema) -> Self {
        let boxed = |schema: &'s Schema| Box::new(Self::from_schema(schema));
        match schema.ty {
            // `additionalProperties: true` declares no type for the values.
            Json::Object
                if schema.from_crd && !schema.additional.iter().any(|node| node.schema().from_crd) =>
            {
                Self::Object(schema)
            }
            Json::Object if schema.is_map() => {
                let value = schema.additional.as_ref().map(|node| boxed(node.schema())).unwrap_or_default();
                Self::Map(Box::new(Self::String), value)
            }
            Json::Object if schema.fields.is_empty() && schema.preserve_unknown => Self::Dyn,
            Json::Object => Self::Object(schema),
            Json::Array => Self::List(schema.item().map(boxed).unwrap_or_default()),
            Json::String => match format(schema) {
                "date" | "date-time" => Self::Timestamp,
                "duration" => Self::Duration,
                "byte" => Self::Bytes,
                _ => Self::String,
            },
            Json::Integer => Self::Int,
            Json::Number => Self::Double,
            Json::Boolean => Self::Bool,
            Json::Any | Json::IntOrString | Json::Quantity => Self::Dyn,
        }
    }

    /// The type of a field; `None` when there is none of that name.
    pub(super) fn field(&self, name: &str) -> Option<Self> {
        match self {
            Self::Object(schema) => {
                let name = unescape(name);
                if schema.embedded && name == "metadata" {
                    let known =
                        || Self::Record(METADATA_FIELDS.map(|name| (name.to_owned(), Self::String)).to_vec());
                    return Some(declared_metadata(schema).map_or_else(known, Self::from_schema));
                }
                let field = schema.field(&name)?.schema();
                is_typed(field).then(|| Self::from_schema(field))
            }
            Self::Record(fields) => fields.iter().find(|(known, _)| known == name).map(|(_, ty)| ty.clone()),
            _ => None,
        }
    }

    /// Whether a value of one of the types may be a value of the other.
    pub(super) fn is_compatible(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Dyn | Self::Free, _) | (_, Self::Dyn | Self::Free) | (Self::Null, Self::Null) => true,
            (Self::Null, other) | (other, Self::Null) => other.is_nullable(),
            (Self::List(a), Self::List(b)) | (Self::Optional(a), Self::Optional(b)) => a.is_compatible(b),
            (Self::Map(a, b), Self::Map(c, d)) => a.is_compatible(c) && b.is_compatible(d),
            (Self::Object(a), Self::Object(b)) => std::ptr::eq(*a, *b),
            (Self::Record(a), Self::Record(b)) => a.len() == b.len(),
            (Self::Named(a), Self::Named(b)) => a == b,
            _ => std::mem::discriminant(self) == std::mem::discriminant(other),
        }
    }

    /// Returns the common type of two compatible types.
    pub(super) fn unify(self, other: Self) -> Self {
        match (self, other) {
            (Self::Free, one) | (one, Self::Free) => one,
            (Self::Dyn, _) | (_, Self::Dyn) => Self::Dyn,
            (Self::List(a), Self::List(b)) => Self::List(Box::new(a.unify(*b))),
            (Self::Optional(a), Self::Optional(b)) => Self::Optional(Box::new(a.unify(*b))),
            (Self::Map(a, b), Self::Map(c, d)) => Self::Map(Box::new(a.unify(*c)), Box::new(b.unify(*d))),
            (one, _) => one,
        }
    }

    fn is_nullable(&self) -> bool {
        matches!(
            self,
            Self::Object(_)
                | Self::Record(_)
                | Self::Optional(_)
                | Self::Named(_)
                | Self::Timestamp
                | Self::Duration
        )
    }
}

/// Whether rules can access the values of a CRD's schema. They cannot if it, or that of its elements, has no type.
#[must_use]
pub fn is_typed(schema: &Schema) -> bool {
    let elements = schema.items.iter().chain(&schema.additional);
    match schema.ty {
        Json::Any => !schema.from_crd,
        Json::Array | Json::Object => !schema.from_crd || elements.map(|node| node.schema()).all(is_typed),
        _ => true,
    }
}

/// Returns the schema of a resource's metadata, if the resource declares all standard fields that rules can access.
pub(super) fn declared_metadata(resource: &Schema) -> Option<&Schema> {
    let declared = |name: &str| Some(resource.declared_field(name)?.schema()).filter(|field| field.from_crd);
    let metadata = declared("kind").and(declared("apiVersion")).and(declared("metadata"))?;
    let is_string = |name: &&str| metadata.field(name).is_some_and(|field| field.schema().ty == Json::String);
    METADATA_FIELDS.iter().all(is_string).then_some(metadata)
}

/// The name of a string's format.
pub(super) fn format(schema: &Schema) -> &str {
    schema.rules.as_ref().map(|rules| rules.format.as_str()).unwrap_or_default()
}

impl fmt::Display for Type<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Dyn | Self::Free => f.write_str("dyn"),
            Self::Null => f.write_str("null"),
            Self::Bool => f.write_str("bool"),
            Self::Int => f.write_str("int"),
            Self::Uint => f.write_str("uint"),
            Self::Double => f.write_str("double"),
            Self::String => f.write_str("string"),
            Self::Bytes => f.write_str("bytes"),
            Self::Timestamp => f.write_str("timestamp"),
            Self::Duration => f.write_str("duration"),
            Self::List(item) => write!(f, "list({item})"),
            Self::Map(key, value) => write!(f, "map({key}, {value})"),
            Self::Object(_) | Self::Record(_) => f.write_str("object"),
            Self::Optional(value) => write!(f, "optional_type({value})"),
            Self::Of(ty) => write!(f, "type({ty})"),
            Self::Named("quantity") => f.write_str("kubernetes.Quantity"),
            Self::Named("url") => f.write_str("kubernetes.URL"),
            Self::Named("semver") => f.write_str("kubernetes.Semver"),
            Self::Named("format") => f.write_str("kubernetes.NamedFormat"),
            Self::Named("ip") => f.write_str("net.IP"),
            Self::Named("cidr") => f.write_str("net.CIDR"),
            Self::Named(name) => f.write_str(name),
        }
    }
}

/// CEL's reserved words; fields with these names are escaped.
pub(super) const RESERVED: [&str; 21] = [
    "true",
    "false",
    "null",
    "in",
    "as",
    "break",
    "const",
    "continue",
    "else",
    "for",
    "function",
    "if",
    "import",
    "let",
    "loop",
    "package",
    "namespace",
    "return",
    "var",
    "void",
    "while",
];

/// Escapes a field name for use as a CEL identifier.
pub(super) fn escape(name: &str) -> String {
    if RESERVED.contains(&name) {
        return format!("__{name}__");
    }
    // The order matters: later replacements insert more underscores.
    name.replace("__", "__underscores__")
        .replace('.', "__dot__")
        .replace('-', "__dash__")
        .replace('/', "__slash__")
}

/// Converts an escaped CEL identifier back to the field name.
pub(super) fn unescape(name: &str) -> String {
    if let Some(word) = name.strip_prefix("__").and_then(|rest| rest.strip_suffix("__"))
        && RESERVED.contains(&word)
    {
        return word.to_owned();
    }
    name.replace("__dot__", ".")
        .replace("__dash__", "-")
        .replace("__slash__", "/")
        .replace("__underscores__", "__")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_escaping_round_trips() {
        for (name, escaped) in
            [("a-b", "a__dash__b"), ("if", "__if__"), ("x.y/z", "x__dot__y__slash__z"), ("a_b", "a_b")]
        {
            assert_eq!((escape(name).as_str(), unescape(escaped).as_str()), (escaped, name));
        }
    }
}
