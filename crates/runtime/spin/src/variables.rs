//! Variables. An application declares them, the environment supplies their values, and components use them
//! through templates such as `https://{{ host }}`. Errors never contain values, which may be secret.

use std::collections::BTreeMap;

use crate::locked::Variable;

/// The prefix of the environment variables that set application variables.
pub const ENV_PREFIX: &str = "SPIN_VARIABLE_";

/// A variable or template is invalid, or has no value.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum VariableError {
    /// See [`validate_name`].
    #[error(
        "invalid variable name {0:?}: expected lowercase letters and digits, starting with a letter and \
         separated by single underscores"
    )]
    Name(String),
    /// A template has `{{` without `}}`.
    #[error("invalid template: missing closing braces")]
    Unclosed,
    /// A template uses a variable that the application does not declare.
    #[error("a template uses the undeclared variable {0:?}")]
    Undeclared(String),
    /// A variable has neither a value nor a default.
    #[error("required variable {0:?} is not set; set the environment variable {env}", env = env_name(.0))]
    Required(String),
}

/// Checks the name of an application or component variable.
///
/// # Errors
/// Unless the name is in lowercase `snake_case` and starts with a letter.
pub fn validate_name(name: &str) -> Result<(), VariableError> {
    let is_word =
        |word: &str| !word.is_empty() && word.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit());
    if name.starts_with(|c: char| c.is_ascii_lowercase()) && name.split('_').all(is_word) {
        Ok(())
    } else {
        Err(VariableError::Name(name.to_owned()))
    }
}

/// The environment variable that sets the application variable `name`.
#[must_use]
pub fn env_name(name: &str) -> String {
    format!("{ENV_PREFIX}{}", name.to_ascii_uppercase())
}

/// Text with `{{ name }}` placeholders.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Template {
    text: String,
}

impl Template {
    /// Parses a template.
    ///
    /// # Errors
    /// If a placeholder is not closed, or names a variable that is not in `declared`.
    pub fn parse(text: &str, declared: &BTreeMap<String, Variable>) -> Result<Self, VariableError> {
        let mut rest = text;
        while let Some((_, name, after)) = split_at_placeholder(rest)? {
            if !declared.contains_key(name) {
                return Err(VariableError::Undeclared(name.to_owned()));
            }
            rest = after;
        }
        Ok(Self { text: text.to_owned() })
    }

    /// The unexpanded text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Whether it has no placeholders.
    #[must_use]
    pub fn is_literal(&self) -> bool {
        !self.text.contains("{{")
    }
}

/// Returns the text before the first placeholder, the variable's name, and the text after it.
fn split_at_placeholder(text: &str) -> Result<Option<(&str, &str, &str)>, VariableError> {
    let Some((before, rest)) = text.split_once("{{") else { return Ok(None) };
    let (name, after) = rest.split_once("}}").ok_or(VariableError::Unclosed)?;
    Ok(Some((before, name.trim(), after)))
}

/// The values of an application's variables.
pub(crate) struct Resolver {
    values: BTreeMap<String, String>,
}

impl Resolver {
    /// Reads each declared variable through `env`, which gets the name of an environment variable.
    pub(crate) fn new(
        declared: &BTreeMap<String, Variable>,
        env: impl Fn(&str) -> Option<String>,
    ) -> Result<Self, VariableError> {
        let mut values = BTreeMap::new();
        for (name, variable) in declared {
            let value = env(&env_name(name)).or_else(|| variable.default.clone());
            values.insert(name.clone(), value.ok_or_else(|| VariableError::Required(name.clone()))?);
        }
        Ok(Self { values })
    }

    /// Replaces the placeholders. Placeholders inside values are not expanded.
    pub(crate) fn expand(&self, template: &Template) -> Result<String, VariableError> {
        let mut pieces: Vec<&str> = Vec::new();
        let mut rest = template.as_str();
        while let Some((before, name, after)) = split_at_placeholder(rest)? {
            let value = self.values.get(name).ok_or_else(|| VariableError::Undeclared(name.to_owned()))?;
            pieces.extend([before, value.as_str()]);
            rest = after;
        }
        pieces.push(rest);
        Ok(pieces.concat())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn declared(variables: &[(&str, Option<&str>)]) -> BTreeMap<String, Variable> {
        let mut declared = BTreeMap::new();
        for (name, default) in variables {
            let variable = Variable { default: default.map(str::to_owned), secret: false };
            declared.insert((*name).to_owned(), variable);
        }
        declared
    }

    #[test]
    fn validates_names() {
        for name in ["a", "a1", "api_key", "a_1"] {
            assert_eq!(validate_name(name), Ok(()), "{name}");
        }
        for name in ["", "A", "1a", "_a", "a_", "a__b", "a-b", "é"] {
            assert!(validate_name(name).is_err(), "{name}");
        }
    }

    #[test]
    fn expands_templates_from_the_environment_and_defaults() {
        let declared = declared(&[("api_key", None), ("host", Some("a.io")), ("port", Some("1"))]);
        let resolver = Resolver::new(&declared, |name| match name {
            "SPIN_VARIABLE_API_KEY" => Some("{{ host }}".to_owned()),
            "SPIN_VARIABLE_PORT" => Some("2".to_owned()),
            _ => None,
        })
        .unwrap();
        for (text, expected) in [
            ("", Ok("")),
            ("a }} b", Ok("a }} b")),
            ("x{{host}}:{{  port }}/", Ok("xa.io:2/")),
            ("{{ api_key }}", Ok("{{ host }}")),
            ("{{ host", Err(VariableError::Unclosed)),
            ("{{ other }}", Err(VariableError::Undeclared("other".to_owned()))),
        ] {
            let expanded = Template::parse(text, &declared).and_then(|template| resolver.expand(&template));
            assert_eq!(expanded, expected.map(str::to_owned), "{text}");
        }
    }

    #[test]
    fn names_the_environment_variable_of_a_missing_value() {
        let error = Resolver::new(&declared(&[("api_key", None)]), |_| None).err().unwrap();
        assert!(error.to_string().ends_with("SPIN_VARIABLE_API_KEY"), "{error}");
    }
}
