//! The commands of `docker` with which tests stop and start the nodes of a kind cluster. They inject the faults of
//! `coracle cluster fault node-down` and `node-up`. Scripts also set up a builder before they build, which has no effect.

use std::ffi::OsString;

use anyhow::{Context as _, Result};
use clap::Parser;
use coracle_cli_support::terminal;
use coracle_hint::WithHint as _;
use coracle_named_clusters::named::Named;

use crate::Cli;

/// Stop or start the nodes of a kind cluster.
#[derive(Parser)]
#[command(name = "docker")]
struct Docker {
    #[arg(value_parser = COMMANDS)]
    command: String,
    /// Ignored: a node stops at once.
    #[arg(short, long = "timeout", alias = "time", value_name = "SECONDS", allow_negative_numbers = true)]
    _timeout: Option<i64>,
    /// Node names.
    #[arg(required = true)]
    nodes: Vec<String>,
}

const COMMANDS: [&str; 6] = ["kill", "pause", "restart", "start", "stop", "unpause"];
/// The subcommands of `buildx` that manage builders.
const BUILDER_COMMANDS: [&str; 5] = ["create", "inspect", "rm", "stop", "use"];

/// Returns `None` for any other command.
pub(crate) fn run(arguments: &[OsString], cli: &dyn Cli) -> Option<Result<()>> {
    if let [group, command, ..] = arguments
        && group == "buildx"
        && BUILDER_COMMANDS.iter().any(|known| command == known)
    {
        terminal::warning(format!("ignoring buildx {}: Coracle does not use builders", command.display()));
        return Some(Ok(()));
    }

    let arguments = arguments.strip_prefix(&["container".into()]).unwrap_or(arguments);
    if !COMMANDS.contains(&arguments.first()?.to_str()?) {
        return None;
    }
    let docker = Docker::parse_from([&["docker".into()], arguments].concat());
    Some(docker.nodes.iter().try_for_each(|node| change(&docker.command, node, cli)))
}

fn change(command: &str, node: &str, cli: &dyn Cli) -> Result<()> {
    let record = Named::find_running(|record| record.ready.nodes.iter().any(|name| name == node))?
        .with_context(|| format!("No such container: {node}"))
        .hint("docker is a link to Coracle, whose only containers are the nodes in `kind get nodes -A`")?;

    if !matches!(command, "start" | "unpause") {
        cli.set_node_running(&record.ready.data_dir, node, false)?;
    }
    if matches!(command, "restart" | "start" | "unpause") {
        cli.set_node_running(&record.ready.data_dir, node, true)?;
    }
    println!("{node}");
    Ok(())
}
