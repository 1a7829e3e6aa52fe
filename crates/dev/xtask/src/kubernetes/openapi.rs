//! Reads the source of `k8s-openapi`, which has a directory per Kubernetes release and a file per definition.

use std::collections::{BTreeMap, HashMap};
use std::path::Path;

use anyhow::Result;

use super::{between, read, rust_files, wire_type};

/// The definitions of one release by name, such as `core.v1.Pod`.
pub(super) type Definitions = BTreeMap<String, Definition>;

/// An object type.
#[derive(Debug)]
pub(super) struct Definition {
    /// Whether it is a top-level kind. Its `apiVersion` and `kind` are then not among the fields.
    pub(super) is_kind: bool,
    pub(super) fields: Vec<Field>,
}

#[derive(Debug)]
pub(super) struct Field {
    /// The name in JSON.
    pub(super) name: String,
    /// The name in Rust.
    pub(super) identifier: String,
    /// The type, in the notation of [`wire_type`].
    pub(super) ty: String,
    /// The function that merges it, such as `list::map`; empty if it is not a list or map.
    pub(super) strategy: String,
    /// The Rust names of the item fields that `list::map` compares.
    pub(super) keys: Vec<String>,
}

impl Definition {
    /// The field with this JSON name.
    pub(super) fn field(&self, name: &str) -> Option<&Field> {
        self.fields.iter().find(|field| field.name == name)
    }
}

/// Reads the releases up to the minor version `newest`.
pub(super) fn releases(source: &Path, newest: u8) -> Result<BTreeMap<u8, Definitions>> {
    let mut releases = BTreeMap::new();
    for minor in 0..=newest {
        let directory = source.join(format!("v1_{minor}"));
        if directory.is_dir() {
            let files: Result<Vec<String>> = rust_files(&directory)?.iter().map(|file| read(file)).collect();
            releases.insert(minor, files?.iter().filter_map(|text| parse(text)).collect());
        }
    }
    Ok(releases)
}

/// Parses one file; `None` unless it defines a struct with named fields.
pub(super) fn parse(text: &str) -> Option<(String, Definition)> {
    let full_name = text.lines().next()?.strip_prefix("// Generated from definition ")?;
    let segments: Vec<&str> = full_name.split('.').collect();
    let [.., group, version, name] = segments[..] else { return None };
    let package = format!("{group}.{version}");
    let body = between(text, &format!("\npub struct {name} {{"), "\n}")?;
    let json_names: HashMap<&str, &str> = text
        .lines()
        .filter_map(|line| line.trim().strip_suffix(',')?.split_once(" => Field::Key_"))
        .map(|(literal, identifier)| (identifier, literal.trim_matches('"')))
        .collect();
    let merges = merge_calls(text);
    let field = |line: &str| {
        let (identifier, ty) = line.strip_prefix("    pub ")?.strip_suffix(',')?.split_once(": ")?;
        let (strategy, keys) = merges.get(identifier).cloned().unwrap_or_default();
        Some(Field {
            name: (*json_names.get(identifier)?).to_owned(),
            identifier: identifier.to_owned(),
            ty: wire_type::of(&ty.replace(' ', ""), &package),
            strategy,
            keys,
        })
    };
    let is_kind = text.contains("\nimpl crate::Resource for ");
    Some((
        format!("{package}.{name}"),
        Definition { is_kind, fields: body.lines().filter_map(field).collect() },
    ))
}

/// The merge function and list keys of each field, from the `DeepMerge` implementation.
fn merge_calls(text: &str) -> HashMap<&str, (String, Vec<String>)> {
    let body = between(text, "\nimpl crate::DeepMerge for ", "\n}").unwrap_or_default();
    let calls = body.split("crate::merge_strategies::").skip(1).filter_map(|call| {
        let (strategy, arguments) = call.split_once('(')?;
        // Calls for nested values have other arguments.
        let (identifier, rest) = arguments.trim_start().strip_prefix("&mut self.")?.split_once(',')?;
        let keys = rest.split("lhs.").skip(1).filter_map(|key| Some(key.split_once(' ')?.0.to_owned()));
        Some((identifier, (strategy.to_owned(), keys.collect())))
    });
    calls.collect()
}
