//! Generates `docs/reference/cli.md` from the clap definitions and checks that the file is up to date.
//!
//! The page describes each option once, and the other commands that accept it link to that description.
//! `clap-markdown` is not used because it repeats shared options, and omits help headings and environment variables.

mod sharing;
mod tests;

use clap::{Arg, Command};

use self::sharing::{Entry, Layout, Section};
use super::help;

const UPDATE_COMMAND: &str = "UPDATE_CLI_REFERENCE=1 cargo test --workspace --lib cli_reference";
const INTRODUCTION: &str = "This page lists every `coracle` command and flag. A flag that several commands accept is \
                            described once, and the others link to it. In a terminal, use `-h` for a summary or \
                            `--help` for details.";
const GLOBAL_TITLE: &str = "Global options";
/// Starts the line that links to the options that a command's own tables omit.
const LINKS_LABEL: &str = "**Shared options:** ";

/// Returns the definition of the command line, with global options copied to the subcommands.
fn built_root() -> Command {
    let mut root = super::command().disable_help_subcommand(true);
    root.build();
    root
}

fn render() -> String {
    let root = built_root();
    let mut blocks = vec![
        "# CLI reference".to_owned(),
        format!("<!-- Generated from crates/cli/coracle/src/cli. To update, run: {UPDATE_COMMAND} -->"),
        INTRODUCTION.to_owned(),
    ];

    let mut top_level = Vec::new();
    for (title, names) in help::GROUPS {
        let commands: Vec<_> = names.iter().map(|name| root.find_subcommand(name).unwrap()).collect();
        blocks.extend([format!("**{title}**"), command_list(&commands)]);
        top_level.extend(commands);
    }

    blocks.push(render_commands(&root, &top_level));
    blocks.join("\n\n") + "\n"
}

fn command_list(commands: &[&Command]) -> String {
    let mut items = Vec::new();
    for command in commands {
        let path = command.get_bin_name().unwrap();
        items.push(format!("- [`{path}`](#{}): {}", anchor(path), command.get_about().unwrap()));
    }
    items.join("\n")
}

/// Renders the global options, the commands in this order with their subcommands, and the shared options.
fn render_commands(root: &Command, top_level: &[&Command]) -> String {
    let globals = entries(root);
    let mut sections = Vec::new();
    for &command in top_level {
        add_sections(command, command.get_name(), &globals, &mut sections);
    }
    let layout = Layout::new(sections);

    let global_rows: Vec<_> = globals.iter().collect();
    let mut blocks = vec![format!("## {GLOBAL_TITLE}"), table(&global_rows)];
    for section in &layout.sections {
        blocks.extend(render_section(section, &layout));
    }

    blocks.push("## Shared options".to_owned());
    for (title, rows) in group_by(&layout.shared, Entry::set_title) {
        blocks.extend([format!("### {title}"), table(&rows)]);
    }
    blocks.join("\n\n")
}

fn add_sections<'a>(
    command: &'a Command,
    top_level: &'a str,
    globals: &[Entry],
    sections: &mut Vec<Section<'a>>,
) {
    let mut entries = entries(command);
    entries.retain(|entry| !globals.contains(entry));
    sections.push(Section { command, path: command.get_bin_name().unwrap(), top_level, entries });

    for subcommand in command.get_subcommands() {
        add_sections(subcommand, top_level, globals, sections);
    }
}

fn render_section(section: &Section<'_>, layout: &Layout<'_>) -> Vec<String> {
    let command = section.command;
    let path = section.path;
    let level = if path.matches(' ').count() == 1 { "##" } else { "###" };
    let mut blocks = vec![
        format!("{level} {path}"),
        paragraph(command.get_long_about().or(command.get_about()).unwrap()),
        format!("```text\n{}\n```", command.clone().render_usage()),
    ];

    let examples = help::examples(command, path);
    if !examples.is_empty() {
        blocks.push(format!("**Examples**\n\n```sh\n{examples}\n```"));
    }
    if command.has_subcommands() {
        let links: Vec<_> = command.get_subcommands().map(subcommand_link).collect();
        blocks.push(format!("**Commands:** {}", links.join(", ")));
    }

    let mut own = Vec::new();
    let mut links = Vec::new();
    for (title, rows) in group_by(&section.entries, |entry| layout.described_under(section, entry)) {
        if title == path {
            own = rows;
        } else {
            links.push(options_link(&title, &rows, layout));
        }
    }
    for (heading, rows) in group_by(own, |entry| entry.heading.as_deref()) {
        blocks.extend(heading.map(|heading| format!("**{heading}**")));
        blocks.push(table(&rows));
    }
    if !links.is_empty() {
        blocks.push(format!("{LINKS_LABEL}{}", links.join(", ")));
    }
    blocks
}

fn subcommand_link(command: &Command) -> String {
    format!("[`{}`](#{})", command.get_name(), anchor(command.get_bin_name().unwrap()))
}

/// Links to the options under `title`. The link names each one, unless they are a complete shared set.
fn options_link(title: &str, rows: &[&Entry], layout: &Layout<'_>) -> String {
    let set_size = layout.shared.iter().filter(|entry| entry.set_title() == title).count();
    if rows.len() == set_size {
        return format!("[{title}](#{})", anchor(title));
    }

    let flags: Vec<_> =
        rows.iter().filter_map(|entry| entry.flag.as_deref()).map(|flag| format!("`{flag}`")).collect();
    format!("[{}](#{})", flags.join(", "), anchor(title))
}

fn anchor(title: &str) -> String {
    title.to_lowercase().replace(' ', "-")
}

fn table(rows: &[&Entry]) -> String {
    let rows: Vec<_> = rows.iter().map(|entry| entry.row.as_str()).collect();
    format!("| Name | Description |\n|---|---|\n{}", rows.join("\n"))
}

/// Groups entries by a key. Both the groups and their entries stay in order of appearance.
fn group_by<'a, K: PartialEq>(
    entries: impl IntoIterator<Item = &'a Entry>,
    key_of: impl Fn(&'a Entry) -> K,
) -> Vec<(K, Vec<&'a Entry>)> {
    let mut groups: Vec<(K, Vec<&'a Entry>)> = Vec::new();
    for entry in entries {
        let key = key_of(entry);
        match groups.iter().position(|(existing, _)| *existing == key) {
            Some(index) => groups[index].1.push(entry),
            None => groups.push((key, vec![entry])),
        }
    }
    groups
}

/// Returns a command's visible arguments: positional ones, then options without a help heading, then the others.
fn entries(command: &Command) -> Vec<Entry> {
    let mut entries: Vec<_> = command
        .get_arguments()
        .filter(|arg| !arg.is_hide_set() && !matches!(arg.get_long(), Some("help" | "version")))
        .map(entry)
        .collect();
    entries.sort_by_key(|entry| (entry.heading.is_some(), entry.flag.is_some()));
    entries
}

fn entry(arg: &Arg) -> Entry {
    let short = arg.get_short().map(|short| format!("`-{short}`, ")).unwrap_or_default();
    let cells = [format!("{short}`{arg}`"), description(arg)].map(|cell| cell.replace('|', "\\|"));
    Entry {
        heading: arg.get_help_heading().map(str::to_owned),
        flag: arg.get_long().map(|long| format!("--{long}")),
        row: format!("| {} |", cells.join(" | ")),
    }
}

fn description(arg: &Arg) -> String {
    let help = arg.get_long_help().or(arg.get_help()).unwrap_or_else(|| panic!("{arg} has no help"));
    let mut text = paragraph(help);
    // Present defaults that are described in the help text like those that clap knows.
    if let Some((before, after)) = text.split_once(" [default: ") {
        text = format!("{before}. Default: {}", after.replacen(']', "", 1));
    }
    if arg.get_action().takes_values() {
        for default in arg.get_default_values().iter().filter(|_| !arg.is_hide_default_value_set()) {
            text += &format!(" Default: `{}`.", default.display());
        }
        for value in arg.get_possible_values() {
            let help = value.get_help().map(|help| format!(": {}", paragraph(help))).unwrap_or_default();
            text += &format!("<br>`{}`{help}", value.get_name());
        }
    }
    if let Some(name) = arg.get_env() {
        text += &format!(" Environment variable: `{}`.", name.display());
    }
    text
}

/// Joins help text into one line, and restores the final period that clap removes.
fn paragraph(text: &impl ToString) -> String {
    format!("{}.", text.to_string().replace("\n\n", " ").trim_end_matches('.'))
}
