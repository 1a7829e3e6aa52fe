//! Duplicate keys in YAML mappings, as Go's `yaml.v2` reports them: by the line of the later value, inner
//! mappings first.

use std::collections::HashSet;
use std::fmt;

use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::Value;
use serde_saphyr::{Location, Spanned};

use super::super::parse;

/// Maximum number of keys reported.
const REPORTED_MAX: usize = 100;

/// Returns an error message for each duplicate key in the first document.
pub(super) fn duplicate_keys(bytes: &[u8]) -> Vec<String> {
    let text = std::str::from_utf8(bytes).unwrap_or_default();
    // The first pass has already rejected invalid YAML.
    let node =
        parse::first_document(bytes, |document| document.deserialize_any(NodeVisitor)).unwrap_or_default();
    let report = |key: &DuplicateKey| format!("line {}: key {} already set in map", key.line(text), key.name);
    node.duplicates.iter().map(report).collect()
}

/// A repeated key of a mapping.
struct DuplicateKey {
    /// The key as Go shows it.
    name: String,
    value_at: Location,
    /// The key's location, if its value is a string.
    text_key_at: Option<Location>,
}

impl DuplicateKey {
    /// The line that Go reports for the value. A block scalar starts at its header, next to the key.
    fn line(&self, document: &str) -> u64 {
        let rest = |key: Location| document.get(usize::try_from(key.span().byte_offset()?).ok()?..);
        let key = self.text_key_at.filter(|key| key.line() < self.value_at.line());
        let key = key.filter(|key| rest(*key).and_then(|rest| rest.lines().next()).is_some_and(opens_block));
        key.unwrap_or(self.value_at).line()
    }
}

/// Whether a line ends with a block scalar header, such as `|` or `>-`.
fn opens_block(line: &str) -> bool {
    let line = line.split(" #").next().unwrap_or(line).trim_end();
    line.trim_end_matches(['+', '-', '1', '2', '3', '4', '5', '6', '7', '8', '9']).ends_with(['|', '>'])
}

/// The duplicate keys found in a YAML node.
#[derive(Default)]
struct Node {
    duplicates: Vec<DuplicateKey>,
    is_text: bool,
}

impl Node {
    fn extend(&mut self, more: impl IntoIterator<Item = DuplicateKey>) {
        let remaining = REPORTED_MAX.saturating_sub(self.duplicates.len());
        self.duplicates.extend(more.into_iter().take(remaining));
    }
}

impl<'de> Deserialize<'de> for Node {
    fn deserialize<D: Deserializer<'de>>(source: D) -> Result<Self, D::Error> {
        source.deserialize_any(NodeVisitor)
    }
}

struct NodeVisitor;

impl<'de> Visitor<'de> for NodeVisitor {
    type Value = Node;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("YAML")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Node, A::Error> {
        let mut report = Node::default();
        let mut seen = HashSet::new();
        while let Some(key) = map.next_key::<Spanned<Value>>()? {
            let node: Spanned<Node> = map.next_value()?;
            report.extend(node.value.duplicates);
            // A number and a string are different keys, and are printed differently.
            let name = key.value.to_string();
            if seen.contains(&name) {
                let text_key_at = node.value.is_text.then_some(key.referenced);
                report.extend([DuplicateKey { name, value_at: node.referenced, text_key_at }]);
            } else {
                seen.insert(name);
            }
        }
        Ok(report)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Node, A::Error> {
        let mut report = Node::default();
        while let Some(node) = list.next_element::<Node>()? {
            report.extend(node.duplicates);
        }
        Ok(report)
    }

    fn visit_bool<E>(self, _: bool) -> Result<Node, E> {
        Ok(Node::default())
    }

    fn visit_i64<E>(self, _: i64) -> Result<Node, E> {
        Ok(Node::default())
    }

    fn visit_u64<E>(self, _: u64) -> Result<Node, E> {
        Ok(Node::default())
    }

    fn visit_f64<E>(self, _: f64) -> Result<Node, E> {
        Ok(Node::default())
    }

    fn visit_str<E>(self, _: &str) -> Result<Node, E> {
        Ok(Node { is_text: true, ..Node::default() })
    }

    fn visit_unit<E>(self) -> Result<Node, E> {
        Ok(Node::default())
    }

    fn visit_none<E>(self) -> Result<Node, E> {
        Ok(Node::default())
    }

    fn visit_some<D: Deserializer<'de>>(self, source: D) -> Result<Node, D::Error> {
        source.deserialize_any(self)
    }
}
