//! Decides where the CLI reference describes each option.
//!
//! Commands share an option only if its whole table row is identical. An option that several top-level commands list
//! under the same help heading belongs to the shared set for that heading. Any other option is described by the first
//! command that accepts it.

use std::collections::BTreeSet;

use clap::Command;

/// The title of the shared set for options without a help heading.
const COMMON_TITLE: &str = "Common options";
/// The number of top-level commands that must accept an option with a help heading for it to join a shared set.
const HEADED_COMMANDS_MIN: usize = 2;
/// The same without a heading. It is higher, because such options are easier to understand next to their command.
const COMMON_COMMANDS_MIN: usize = 3;

/// An argument as the page shows it.
#[derive(Clone, PartialEq)]
pub(super) struct Entry {
    /// The help heading.
    pub heading: Option<String>,
    /// The long name, such as `--port`. Arguments without one are never shared.
    pub flag: Option<String>,
    /// The table row, which has the names, help, default, possible values, and environment variable.
    pub row: String,
}

impl Entry {
    /// Returns the title of the shared set that the option can join.
    pub(super) fn set_title(&self) -> &str {
        self.heading.as_deref().unwrap_or(COMMON_TITLE)
    }
}

/// The part of the page for one command.
pub(super) struct Section<'a> {
    pub command: &'a Command,
    /// The title, such as `coracle app logs`.
    pub path: &'a str,
    /// The name of the top-level command, such as `app`.
    pub top_level: &'a str,
    /// All arguments that the command accepts, except for the global options.
    pub entries: Vec<Entry>,
}

/// The commands and shared sets, in page order.
pub(super) struct Layout<'a> {
    pub sections: Vec<Section<'a>>,
    /// The options of all shared sets.
    pub shared: Vec<Entry>,
}

impl<'a> Layout<'a> {
    pub(super) fn new(sections: Vec<Section<'a>>) -> Self {
        let mut shared: Vec<Entry> = Vec::new();
        for entry in sections.iter().flat_map(|section| &section.entries) {
            // Links name an option by its flag, so a set can hold only one definition of each flag.
            let is_taken = shared.iter().any(|other| {
                other.row == entry.row || (other.heading == entry.heading && other.flag == entry.flag)
            });
            if entry.flag.is_some() && !is_taken && is_widely_accepted(entry, &sections) {
                shared.push(entry.clone());
            }
        }
        Self { sections, shared }
    }

    /// Returns the title of the command or shared set that describes an entry of `section`.
    pub(super) fn described_under(&self, section: &Section<'_>, entry: &Entry) -> String {
        if entry.flag.is_none() {
            return section.path.to_owned();
        }

        let is_identical = |other: &Entry| other.row == entry.row;
        if let Some(shared) = self.shared.iter().find(|other| is_identical(other)) {
            return shared.set_title().to_owned();
        }

        let first = self.sections.iter().find(|other| other.entries.iter().any(is_identical)).unwrap();
        first.path.to_owned()
    }
}

fn is_widely_accepted(entry: &Entry, sections: &[Section<'_>]) -> bool {
    let accepting = sections.iter().filter(|section| section.entries.contains(entry));
    let top_level: BTreeSet<_> = accepting.map(|section| section.top_level).collect();
    let minimum = if entry.heading.is_some() { HEADED_COMMANDS_MIN } else { COMMON_COMMANDS_MIN };
    top_level.len() >= minimum
}
