//! Generates `docs/reference/cli.md` from the clap definitions and checks that the file is up to date.
//!
//! `clap-markdown` is not used because it omits help headings and environment variables.

use std::path::Path;

use clap::{Arg, Command};

use super::help;

const UPDATE_COMMAND: &str = "UPDATE_CLI_REFERENCE=1 cargo test --workspace --lib cli_reference";
const GLOBAL_HEADING: &str = "Global options";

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
    assert!(!render().contains(&format!("`{}`", super::default_data_dir().display())));
}

fn render() -> String {
    let mut root = super::command().disable_help_subcommand(true);
    root.build();
    let mut blocks = vec![
        "# CLI reference".to_owned(),
        format!("<!-- Generated from crates/cli/coracle/src/cli. To update, run: {UPDATE_COMMAND} -->"),
        "This page lists every `coracle` command and flag. In a terminal, use `-h` for a summary or `--help` for \
         details."
            .to_owned(),
    ];
    let find = |name: &&str| root.find_subcommand(name).unwrap();
    for (title, names) in help::GROUPS {
        blocks.extend([format!("**{title}**"), links(names.iter().map(find))]);
    }
    blocks.extend([format!("## {GLOBAL_HEADING}"), table(&root, GLOBAL_HEADING)]);
    for command in help::GROUPS.iter().flat_map(|(_, names)| *names).map(find) {
        render_command(command, "##", &mut blocks);
    }
    blocks.join("\n\n") + "\n"
}

fn render_command(command: &Command, level: &str, blocks: &mut Vec<String>) {
    let path = command.get_bin_name().unwrap();
    blocks.push(format!("{level} {path}"));
    blocks.push(paragraph(command.get_long_about().or(command.get_about()).unwrap()));
    blocks.push(format!("```text\n{}\n```", command.clone().render_usage()));
    let examples = help::examples(command, path);
    if !examples.is_empty() {
        blocks.push(format!("**Examples**\n\n```sh\n{examples}\n```"));
    }
    if command.has_subcommands() {
        blocks.extend(["**Commands**".to_owned(), links(command.get_subcommands())]);
    }
    let mut seen = vec![GLOBAL_HEADING];
    for title in documented_args(command).map(heading) {
        if !seen.contains(&title) {
            seen.push(title);
            blocks.extend([format!("**{title}**"), table(command, title)]);
        }
    }
    for subcommand in command.get_subcommands() {
        render_command(subcommand, "###", blocks);
    }
}

fn links<'a>(commands: impl Iterator<Item = &'a Command>) -> String {
    let link = |command: &Command| {
        let path = command.get_bin_name().unwrap();
        format!("- [`{path}`](#{}): {}", path.replace(' ', "-"), command.get_about().unwrap())
    };
    commands.map(link).collect::<Vec<_>>().join("\n")
}

fn documented_args(command: &Command) -> impl Iterator<Item = &Arg> {
    command
        .get_arguments()
        .filter(|arg| !arg.is_hide_set() && !matches!(arg.get_long(), Some("help" | "version")))
}

fn heading(arg: &Arg) -> &str {
    arg.get_help_heading().unwrap_or(if arg.is_positional() { "Arguments" } else { "Options" })
}

fn table(command: &Command, title: &str) -> String {
    let rows = documented_args(command).filter(|arg| heading(arg) == title).map(|arg| {
        let short = arg.get_short().map(|short| format!("`-{short}`, ")).unwrap_or_default();
        let cells = [format!("{short}`{arg}`"), description(arg)].map(|cell| cell.replace('|', "\\|"));
        format!("\n| {} |", cells.join(" | "))
    });
    format!("| Name | Description |\n|---|---|{}", rows.collect::<String>())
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
