//! The text format that all tables and overlays share: an unindented line names a definition, and the indented
//! lines below it are its rows. Each line is a key, followed by an optional value. `#` starts a comment line.

use std::collections::BTreeMap;
use std::fmt;

/// Sections by definition name, such as `core.v1.Pod`.
#[derive(Debug, Default)]
pub(super) struct Table(pub(super) BTreeMap<String, Section>);

/// The lines of one definition.
#[derive(Debug, Default)]
pub(super) struct Section {
    /// What follows the definition's name.
    pub(super) value: String,
    /// The key and value of each indented line.
    pub(super) rows: Vec<(String, String)>,
}

impl Table {
    /// Parses a table. Sections of the same name are combined.
    pub(super) fn parse(text: &str) -> Self {
        let mut table = Self::default();
        let mut name = "";
        for line in text.lines().filter(|line| !line.trim().is_empty() && !line.starts_with('#')) {
            let (key, value) = line.trim().split_once(' ').unwrap_or((line.trim(), ""));
            if line.starts_with(' ') {
                table.section(name).rows.push((key.to_owned(), value.to_owned()));
            } else {
                name = key;
                table.section(name).value.push_str(value);
            }
        }
        table
    }

    /// The section of a definition, added if it is missing.
    pub(super) fn section(&mut self, definition: &str) -> &mut Section {
        self.0.entry(definition.to_owned()).or_default()
    }

    /// The value of a row.
    pub(super) fn get(&self, definition: &str, key: &str) -> Option<&str> {
        self.0.get(definition)?.rows.iter().find(|row| row.0 == key).map(|row| row.1.as_str())
    }

    /// The definition, key and value of every row.
    pub(super) fn rows(&self) -> impl Iterator<Item = (&str, &str, &str)> {
        self.0.iter().flat_map(|(name, section)| {
            section.rows.iter().map(move |(key, value)| (name.as_str(), key.as_str(), value.as_str()))
        })
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (name, section) in &self.0 {
            writeln!(f, "{}", format!("{name} {}", section.value).trim_end())?;
            section.rows.iter().try_for_each(|(key, value)| writeln!(f, "  {key} {value}"))?;
        }
        Ok(())
    }
}
