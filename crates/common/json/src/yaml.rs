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

/// Parses the documents of a manifest as kubectl does. The text is a sequence of JSON objects or a YAML 1.1 stream, in
/// which `0400` is octal and the last of duplicate keys applies. Empty documents are omitted.
///
/// # Errors
/// If a document is invalid.
#[inline(never)]
pub fn parse_manifests(text: &str) -> Result<Vec<Value>, Error> {
    let json: Result<Vec<Value>, _> = serde_json::Deserializer::from_str(text).into_iter().collect();
    let mut documents = match json {
        Ok(documents) if documents.iter().all(Value::is_object) => documents,
        _ => serde_saphyr::from_multiple_with_options(text, manifest_options())?,
    };
    documents.iter_mut().for_each(convert_whole_numbers);
    Ok(documents)
}

/// Formats a value as a YAML document.
///
/// # Errors
/// If the YAML library rejects the value.
#[inline(never)]
pub fn to_string(value: &Value) -> Result<String, SerializeError> {
    serde_saphyr::to_string(value)
}

fn manifest_options() -> serde_saphyr::Options {
    serde_saphyr::options! {
        // Bundles of CRDs exceed the defaults. Callers limit the text, and aliases have separate limits.
        budget: serde_saphyr::budget! {
            max_documents: usize::MAX,
            max_events: usize::MAX,
            max_nodes: usize::MAX,
        },
        duplicate_keys: serde_saphyr::DuplicateKeyPolicy::LastWins,
        legacy_octal_numbers: true,
        // The source lines of a Secret must not appear in logs.
        with_snippet: false,
    }
}

/// Go encodes `2.0` and `1e3` as integers, so integer fields accept them.
fn convert_whole_numbers(value: &mut Value) {
    match value {
        Value::Object(fields) => fields.values_mut().for_each(convert_whole_numbers),
        Value::Array(items) => items.iter_mut().for_each(convert_whole_numbers),
        Value::Number(number) if number.is_f64() => {
            if let Some(Ok(whole)) = number.as_f64().map(|float| float.to_string().parse::<i64>()) {
                *number = whole.into();
            }
        }
        _ => {}
    }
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

    /// The expected values are those of kubectl.
    #[test]
    fn manifests_are_read_as_by_kubectl() {
        for (text, expected) in [
            ("a: [0400, 0o17, 089, 0x1F, 1_000, 1e3, 1.0, .5]", r#"[{"a":[256,15,89,31,1000,1000,1,0.5]}]"#),
            (
                "a: [yes, n, ~, 1:30, 2001-01-01, '0400']",
                r#"[{"a":[true,false,null,"1:30","2001-01-01","0400"]}]"#,
            ),
            ("a: 1\na: 2", r#"[{"a":2}]"#),
            ("a: &a {b: 1, c: 1}\nd: {<<: *a, c: 2}", r#"[{"a":{"b":1,"c":1},"d":{"b":1,"c":2}}]"#),
            ("a: [\n1,\n]", r#"[{"a":[1]}]"#),
            ("---\n# Empty\n---\n{a: 1}\n---\n", r#"[{"a":1}]"#),
            (r#"{"a": "\ud83d\ude00"} {"b": 2.0}"#, r#"[{"a":"😀"},{"b":2}]"#),
        ] {
            let expected: Vec<Value> = serde_json::from_str(expected).unwrap();
            assert_eq!(parse_manifests(text).unwrap(), expected, "{text}");
        }
        assert_eq!(parse_manifests(&"---\na: 1\n".repeat(2000)).unwrap().len(), 2000);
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
