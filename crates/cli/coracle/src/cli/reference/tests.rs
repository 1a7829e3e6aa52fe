//! Checks that the CLI reference is up to date, and that its links lead to exactly the options of each command.

use std::collections::BTreeSet;
use std::path::Path;

use clap::{Arg, Command};

use super::{
    GLOBAL_TITLE, LINKS_LABEL, UPDATE_COMMAND, anchor, built_root, entries, render, render_commands,
};

#[test]
fn cli_reference_is_up_to_date() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs/reference/cli.md");
    let expected = render();
    if std::env::var_os("UPDATE_CLI_REFERENCE").is_some() {
        std::fs::write(&path, &expected).unwrap();
    }
    let actual = std::fs::read_to_string(&path).unwrap();
    assert!(actual == expected, "docs/reference/cli.md is out of date; run `{UPDATE_COMMAND}`");
}

#[test]
fn cli_reference_does_not_depend_on_the_home_directory() {
    assert!(!render().contains(&format!("`{}`", crate::cli::default_data_dir().display())));
}

#[test]
fn cli_reference_describes_every_option_once() {
    let page = render();
    assert_subcommands_are_documented(&page, &built_root());

    let mut seen = BTreeSet::new();
    for row in rows(&page).filter(|row| flag_of(row).is_some()) {
        assert!(seen.insert(row), "repeated: {row}");
    }
}

#[test]
fn cli_reference_shares_only_identical_options() {
    let port = Arg::new("port").long("port").help("Port").default_value("80").help_heading("Network");
    let host = Arg::new("host").long("host").help("Host").help_heading("Network");
    let other_default = port.clone().default_value("443");
    let other_help = port.clone().help("Peer port");
    let commands = [
        ("first", vec![port.clone(), host.clone()]),
        ("same", vec![port.clone(), host.clone()]),
        ("subset", vec![port]),
        ("other-default", vec![other_default.clone(), host]),
        ("other-help", vec![other_help]),
        ("other-default-again", vec![other_default]),
    ];
    let commands = commands.map(|(name, args)| Command::new(name).about("About").args(args));
    let mut root = Command::new("tool").disable_help_subcommand(true).subcommands(commands);
    root.build();

    let top_level: Vec<_> = root.get_subcommands().collect();
    let page = render_commands(&root, &top_level);

    assert_subcommands_are_documented(&page, &root);
    for (id, expected_rows, expected_links) in [
        ("network", 2, ""),
        ("tool-first", 0, "[Network](#network)"),
        ("tool-same", 0, "[Network](#network)"),
        ("tool-subset", 0, "[`--port`](#network)"),
        ("tool-other-default", 1, "[`--host`](#network)"),
        ("tool-other-help", 1, ""),
        ("tool-other-default-again", 0, "[`--port`](#tool-other-default)"),
    ] {
        let text = section(&page, id);
        assert_eq!(rows(text).count(), expected_rows, "{text}");
        assert_eq!(links(text), expected_links, "{text}");
    }
}

fn assert_subcommands_are_documented(page: &str, parent: &Command) {
    for command in parent.get_subcommands() {
        let path = command.get_bin_name().unwrap();
        let mut expected: Vec<_> = entries(command).into_iter().map(|entry| entry.row).collect();
        expected.sort();

        assert_eq!(documented_rows(page, path), expected, "{path}");
        assert_subcommands_are_documented(page, command);
    }
}

/// Follows a command's links as a reader would, and returns all table rows that apply to it, sorted.
fn documented_rows(page: &str, path: &str) -> Vec<String> {
    let text = section(page, &anchor(path));
    let mut found: Vec<_> = rows(text).collect();
    found.extend(rows(section(page, &anchor(GLOBAL_TITLE))));

    for link in links(text).split('[').skip(1) {
        let (label, rest) = link.split_once("](#").unwrap();
        let (id, _) = rest.split_once(')').unwrap();
        let flags: Vec<_> = label.split('`').skip(1).step_by(2).collect();
        for row in rows(section(page, id)) {
            if flags.is_empty() || flag_of(row).is_some_and(|flag| flags.contains(&flag)) {
                found.push(row);
            }
        }
    }

    found.sort_unstable();
    found.into_iter().map(str::to_owned).collect()
}

/// Returns the text from the heading with this anchor to the next heading.
fn section<'a>(page: &'a str, id: &str) -> &'a str {
    for text in page.split("\n##") {
        let heading = text.lines().next().unwrap_or_default();
        if anchor(heading.trim_start_matches(['#', ' '])) == id {
            return text;
        }
    }
    panic!("no heading has the anchor {id}");
}

fn links(text: &str) -> &str {
    text.lines().find_map(|line| line.strip_prefix(LINKS_LABEL)).unwrap_or_default()
}

fn rows(text: &str) -> impl Iterator<Item = &str> {
    text.lines().filter(|line| line.starts_with("| `"))
}

/// Returns the long name in a row's first cell.
fn flag_of(row: &str) -> Option<&str> {
    let (names, _) = row.split_once(" | ")?;
    names.split(['`', ' ', '[', '=', '.']).find(|word| word.starts_with("--"))
}
