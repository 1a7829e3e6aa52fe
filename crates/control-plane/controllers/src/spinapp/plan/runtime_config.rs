//! Renders `spec.runtimeConfig` as Spin's runtime configuration file.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use serde_json::Value;

use super::resources::{Problem, RuntimeConfig, Setting, Store};

/// Maximum options of all stores together, each of which may need a read from the API server. An application
/// with more is reported as invalid.
const OPTIONS_MAX: usize = 64;
/// Maximum size of the file before escaping, in bytes. An application with a larger one is reported as invalid.
const FILE_BYTES_MAX: usize = 256 << 10;

/// An object in the application's namespace that supplies values.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Source {
    /// The Secret with this name.
    Secret(String),
    /// The ConfigMap with this name.
    ConfigMap(String),
}

/// The contents of a [`Source`].
#[derive(Debug, Clone, Default)]
pub struct SourceData {
    /// Its `resourceVersion`.
    pub version: String,
    /// Its values that are text.
    pub values: BTreeMap<String, String>,
}

/// The sources that exist.
pub type Sources = BTreeMap<Source, SourceData>;

/// A generated configuration file.
pub(super) struct Rendered {
    pub(super) toml: String,
    /// Changes whenever the file does, but reveals nothing about the values from Secrets.
    pub(super) fingerprint: String,
}

pub(super) fn sources(config: &RuntimeConfig) -> Vec<Source> {
    let options = stores(config).flat_map(|(_, store)| &store.options).take(OPTIONS_MAX);
    let sources: BTreeSet<_> = options.filter_map(|option| Some(reference(option)?.0)).collect();
    sources.into_iter().collect()
}

/// Returns `None` if no file needs to be generated.
pub(super) fn render(config: &RuntimeConfig, sources: &Sources) -> Result<Option<Rendered>, Problem> {
    validate(config)?;
    let mut toml = String::new();
    for (table, store) in stores(config) {
        // Writing to a String cannot fail.
        let _ = writeln!(toml, "[{table}.{}]\ntype = {}", quote(&store.name), quote(&store.kind));
        for option in &store.options {
            let Some(value) = value(option, sources)? else { continue };
            if toml.len() + value.len() > FILE_BYTES_MAX {
                return Err(invalid(format!("it is larger than {FILE_BYTES_MAX} bytes")));
            }
            let _ = writeln!(toml, "{} = {}", quote(&option.name), quote(value));
        }
    }
    let versions: Vec<_> = sources.values().map(|source| &source.version).collect();
    let mut fingerprint = format!("{versions:?}");
    for (table, store) in stores(config) {
        let options = store.options.iter().map(|option| (&option.name, &option.value, &option.value_from));
        let _ = write!(
            fingerprint,
            "{}",
            serde_json::json!([table, store.name, store.kind, options.collect::<Vec<_>>()])
        );
    }
    Ok((!toml.is_empty()).then_some(Rendered { toml, fingerprint }))
}

fn validate(config: &RuntimeConfig) -> Result<(), Problem> {
    if stores(config).map(|(_, store)| store.options.len()).sum::<usize>() > OPTIONS_MAX {
        return Err(invalid(format!("its stores have more than {OPTIONS_MAX} options")));
    }
    let mut names = BTreeSet::new();
    for (table, store) in stores(config) {
        if !names.insert((table, &store.name)) {
            return Err(invalid(format!("store {:?} is defined twice", store.name)));
        }
        let mut keys = BTreeSet::from(["type"]);
        if let Some(option) = store.options.iter().find(|option| !keys.insert(&option.name)) {
            return Err(invalid(format!("option {:?} of store {:?} is set twice", option.name, store.name)));
        }
    }
    Ok(())
}

/// The stores and their TOML tables. `loadFromSecret` overrides them all.
fn stores(config: &RuntimeConfig) -> impl Iterator<Item = (&'static str, &Store)> {
    let key_value = config.key_value_stores.iter().map(|store| ("key_value_store", store));
    let sqlite = config.sqlite_databases.iter().map(|store| ("sqlite_database", store));
    key_value.chain(sqlite).filter(|_| config.load_from_secret.is_empty())
}

/// An option's value; `None` if it is optional and missing.
fn value<'a>(option: &'a Setting, sources: &'a Sources) -> Result<Option<&'a str>, Problem> {
    let Some((source, selector)) = reference(option) else { return Ok(Some(&option.value)) };
    let key = selector["key"].as_str().unwrap_or_default();
    let found = sources.get(&source).and_then(|data| data.values.get(key)).map(String::as_str);
    if found.is_some() || selector["optional"] == true {
        return Ok(found);
    }
    let message = match source {
        Source::Secret(name) => format!("key {key} of Secret {name} not found"),
        Source::ConfigMap(name) => format!("key {key} of ConfigMap {name} not found"),
    };
    Err(Problem { reason: "MissingSource", message })
}

/// The object that supplies an option's value, and the key selector.
fn reference(option: &Setting) -> Option<(Source, &Value)> {
    let from = option.value_from.as_ref().filter(|_| option.value.is_empty())?;
    let name = |selector: &Value| selector["name"].as_str().unwrap_or_default().to_owned();
    let config_map =
        from.get("configMapKeyRef").map(|selector| (Source::ConfigMap(name(selector)), selector));
    config_map.or_else(|| from.get("secretKeyRef").map(|selector| (Source::Secret(name(selector)), selector)))
}

/// A TOML basic string. It has JSON's escapes, and must also escape the delete character.
fn quote(text: &str) -> String {
    Value::from(text).to_string().replace('\u{7f}', "\\u007F")
}

fn invalid(cause: String) -> Problem {
    Problem { reason: "InvalidSpec", message: format!("invalid runtimeConfig: {cause}") }
}
