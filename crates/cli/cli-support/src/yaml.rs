//! Parses YAML files that users write. Errors have no source snippet, which could leak tokens or credentials into
//! logs.

use anyhow::{Result, anyhow};
use serde::de::DeserializeOwned;
use serde_json::Value;
use serde_saphyr::UserMessageFormatter;

/// Parses a YAML document. An empty one is null.
pub fn parse(text: &str) -> Result<Value> {
    coracle_json::yaml::parse(text).map_err(|error| describe(&error))
}

/// Parses a YAML document whose string fields also accept unquoted numbers and booleans. This compiles the parser
/// again for each type, so prefer [`parse`].
pub fn parse_typed<T: DeserializeOwned>(text: &str) -> Result<T> {
    serde_saphyr::from_str(text).map_err(|error| describe(&error))
}

fn describe(error: &serde_saphyr::Error) -> anyhow::Error {
    anyhow!("{}", error.without_snippet().render_with_formatter(&UserMessageFormatter))
}
