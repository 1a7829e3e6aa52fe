//! Conversions between YAML and JSON values. The YAML library is used only with [`Value`] and only in functions that
//! are not generic, because it generates a lot of code for each type and in each crate that calls it.

use serde::de::DeserializeOwned;
use serde_json::Value;
pub use serde_saphyr::{Error, SerializeError};

/// A document could not be decoded. The messages already include their causes.
#[derive(Debug, thiserror::Error)]
pub enum DecodeError {
    /// The text is not one valid document.
    #[error("{0}")]
    Syntax(Box<Error>),
    /// The document does not match the type. The message starts with the path of the field.
    #[error("{0}")]
    Field(serde_path_to_error::Error<serde_json::Error>),
}

/// Decodes one YAML document as Kubernetes decodes its configuration files: a null field is unset, and an
/// unquoted number or boolean is not a string.
///
/// # Errors
/// If the text is not one valid document, or does not match the type.
pub fn decode<T: DeserializeOwned>(text: &str) -> Result<T, DecodeError> {
    let mut value = parse(text).map_err(|error| DecodeError::Syntax(Box::new(error)))?;
    remove_null_fields(&mut value);
    serde_path_to_error::deserialize(&value).map_err(DecodeError::Field)
}

/// Parses one YAML document.
///
/// # Errors
/// If the text is not one valid document.
#[inline(never)]
pub fn parse(text: &str) -> Result<Value, Error> {
    serde_saphyr::from_str(text)
}

/// Parses a stream of YAML documents.
///
/// # Errors
/// If a document is invalid.
#[inline(never)]
pub fn parse_all(text: &str) -> Result<Vec<Value>, Error> {
    serde_saphyr::from_multiple(text)
}

/// Formats a value as a YAML document.
///
/// # Errors
/// If the YAML library rejects the value.
#[inline(never)]
pub fn to_string(value: &Value) -> Result<String, SerializeError> {
    serde_saphyr::to_string(value)
}

/// The parser's nesting limit bounds the recursion.
fn remove_null_fields(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            fields.retain(|_, field| !field.is_null());
            fields.values_mut().for_each(remove_null_fields);
        }
        Value::Array(items) => items.iter_mut().for_each(remove_null_fields),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, Default, PartialEq, serde::Deserialize)]
    #[serde(default, deny_unknown_fields)]
    struct Rule {
        name: String,
        rules: Vec<Rule>,
    }

    #[test]
    fn null_fields_are_unset() {
        let rule: Rule = decode("name:\nrules:\n- rules:\n").unwrap();
        assert_eq!(rule, Rule { name: String::new(), rules: vec![Rule::default()] });
    }

    #[test]
    fn errors_locate_the_problem() {
        for (text, expected) in [
            ("rules: [{}, {name: []}]", "rules[1].name: invalid type: sequence, expected a string"),
            ("rules: [{nam: a}]", "rules[0].nam: unknown field `nam`"),
            ("name: a\nname: b", "line 2"),
        ] {
            let error = decode::<Rule>(text).unwrap_err().to_string();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }
}
