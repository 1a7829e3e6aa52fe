//! Warnings about overlapping file paths within a volume.

use serde_json::Value;

use super::warnings::WARNINGS_MAX;
use crate::view::{at, has, list, text};

/// Maximum number of files compared per volume.
const FILES_MAX: usize = 1_000;

/// Single-source volumes: the field, its display name, and the field with the object's name.
const PLAIN: [(&str, &str, &str); 3] = [
    ("configMap", "ConfigMap", "name"),
    ("secret", "Secret", "secretName"),
    ("downwardAPI", "DownwardAPI", ""),
];
/// The same for the sources of projected volumes.
const PROJECTED: [(&str, &str, &str); 3] =
    [("configMap", "ConfigMap", "name"), ("secret", "Secret", "name"), ("downwardAPI", "DownwardAPI", "")];

/// A source's type, and its object's name if it has one.
type Source<'a> = (&'static str, &'a str);

/// A path in a volume, with its source if the volume is projected.
struct File<'a> {
    path: &'a str,
    source: Option<Source<'a>>,
}

impl File<'_> {
    fn describe(&self) -> String {
        match self.source {
            Some(source) => format!("{:?} ({})", self.path, describe_source(source)),
            None => format!("{:?}", self.path),
        }
    }
}

/// The warnings about the files in a pod's volumes.
pub(super) fn warnings(spec: &Value, out: &mut Vec<String>) {
    for volume in list(spec, "volumes") {
        let name = text(volume, "name");
        for (kind, noun, name_field) in PLAIN.into_iter().filter(|(kind, ..)| has(volume, kind)) {
            let source = at(volume, kind);
            overlapping(name, (noun, text(source, name_field)), &files(source, None), out);
        }
        let mut files: Vec<File<'_>> = Vec::new();
        for part in list(volume, "projected.sources") {
            if part.as_object().is_none_or(serde_json::Map::is_empty) {
                out.push(format!("volume {name:?} (Projected) has no sources provided"));
            }
            files.extend(projected(part));
        }
        overlapping(name, ("Projected", ""), &files, out);
    }
}

/// Formats a source for a warning.
fn describe_source((noun, name): Source<'_>) -> String {
    if name.is_empty() { noun.to_owned() } else { format!("{noun} {name:?}") }
}

fn files<'a>(owner: &'a Value, source: Option<Source<'a>>) -> Vec<File<'a>> {
    list(owner, "items").iter().map(|item| file(item, source)).collect()
}

fn file<'a>(item: &'a Value, source: Option<Source<'a>>) -> File<'a> {
    File { path: text(item, "path").trim_end_matches('/'), source }
}

/// The files of one source of a projected volume.
fn projected(part: &Value) -> Vec<File<'_>> {
    for (kind, noun, name_field) in PROJECTED {
        let source = at(part, kind);
        if has(source, "items") {
            return files(source, Some((noun, text(source, name_field))));
        }
    }
    match at(part, "serviceAccountToken") {
        Value::Null => Vec::new(),
        token => vec![file(token, Some(("ServiceAccountToken", "")))],
    }
}

fn overlapping(volume: &str, source: Source<'_>, files: &[File<'_>], out: &mut Vec<String>) {
    for (i, file) in files.iter().enumerate().take(FILES_MAX) {
        let left = WARNINGS_MAX.saturating_sub(out.len());
        for other in files.iter().take(i).filter(|other| overlap(file.path, other.path)).take(left) {
            let both = format!("{} with {}", file.describe(), other.describe());
            out.push(format!("volume {volume:?} ({}): overlapping paths: {both}", describe_source(source)));
        }
    }
}

/// Whether two paths are equal, or one is a parent of the other.
fn overlap(one: &str, other: &str) -> bool {
    let is_under = |long: &str, short: &str| {
        long.strip_prefix(short).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    };
    !one.is_empty() && !other.is_empty() && (is_under(one, other) || is_under(other, one))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn warns_about_overlapping_paths() {
        let items =
            json!([{"key": "a", "path": "x"}, {"key": "b", "path": "x/y"}, {"key": "c", "path": "xy"}]);
        let projected = json!({"sources": [{}, {"serviceAccountToken": {"path": "x"}},
            {"secret": {"name": "s", "items": [{"key": "a", "path": "x"}]}}]});
        let spec = json!({"volumes": [{"name": "v", "configMap": {"name": "c", "items": items}},
            {"name": "p", "projected": projected}]});
        let mut out = Vec::new();
        warnings(&spec, &mut out);
        assert_eq!(
            out,
            [
                "volume \"v\" (ConfigMap \"c\"): overlapping paths: \"x/y\" with \"x\"",
                "volume \"p\" (Projected) has no sources provided",
                "volume \"p\" (Projected): overlapping paths: \"x\" (Secret \"s\") with \"x\" (ServiceAccountToken)",
            ]
        );
    }

    #[test]
    fn limits_number_of_warnings() {
        let items = vec![json!({"path": "x"}); 5_000];
        let mut out = Vec::new();
        warnings(&json!({"volumes": [{"name": "v", "configMap": {"items": items}}]}), &mut out);
        assert_eq!(out.len(), WARNINGS_MAX);
    }
}
