//! Strict decoding errors: unknown and duplicate fields in a body that otherwise decodes. Their wording and
//! order depend on the body's format.

mod fields;
mod yaml;

use std::fmt;

use coracle_api::schema::Schema;

use super::Format;

pub(crate) use fields::{Shape, field_errors};

/// The errors of strict decoding, in the words of Kubernetes' libraries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StrictErrors {
    /// Duplicate YAML keys. The YAML library reports them as one error, with line numbers.
    keys: Vec<String>,
    /// Unknown and duplicate fields.
    fields: Vec<String>,
}

impl StrictErrors {
    /// Collects the errors of a body that matches `schema` apart from the `unknown` fields.
    pub(super) fn for_object(
        bytes: &[u8],
        format: Format,
        schema: &Schema,
        has_duplicates: bool,
        unknown: Vec<String>,
    ) -> Self {
        match format {
            Format::Protobuf => Self { keys: Vec::new(), fields: unknown },
            Format::Yaml => Self { fields: unknown, ..Self::for_yaml(bytes, has_duplicates) },
            Format::Json if !has_duplicates && unknown.is_empty() => Self::default(),
            Format::Json if !schema.from_crd => {
                Self { keys: Vec::new(), fields: field_errors(bytes, Shape::Typed(schema)) }
            }
            // A custom resource is decoded untyped and pruned afterward.
            Format::Json => {
                let mut fields =
                    if has_duplicates { field_errors(bytes, Shape::Untyped) } else { Vec::new() };
                fields.extend(unknown);
                Self { keys: Vec::new(), fields }
            }
        }
    }

    /// Collects the errors of a YAML document without a schema.
    pub(super) fn for_yaml(bytes: &[u8], has_duplicates: bool) -> Self {
        let keys = if has_duplicates { yaml::duplicate_keys(bytes) } else { Vec::new() };
        Self { keys, fields: Vec::new() }
    }

    /// Whether there are no errors.
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.fields.is_empty()
    }

    /// Converts each error to a warning.
    pub fn into_warnings(self) -> Vec<String> {
        self.keys.into_iter().chain(self.fields).collect()
    }
}

impl fmt::Display for StrictErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.keys.is_empty() {
            write!(f, "yaml: unmarshal errors:\n  {}", self.keys.join("\n  "))?;
            if !self.fields.is_empty() {
                f.write_str(", ")?;
            }
        }
        f.write_str(&self.fields.join(", "))
    }
}

#[cfg(test)]
mod tests;
