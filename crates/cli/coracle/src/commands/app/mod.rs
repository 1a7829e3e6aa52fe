//! `coracle app`: operates applications through the applications API.
//!
//! Results go to stdout. Progress goes to stderr, so that `-o json` can be piped.

mod backup;
pub(super) mod change;
pub(super) mod client;
mod data;
pub(super) mod input;
mod lifecycle;
mod logs;
mod restore;
pub(super) mod rollout;
pub(super) mod runs;
mod settings;
mod status;
mod traffic;
mod wait;
pub(super) mod workers;

use std::io::ErrorKind;

use anyhow::{Context as _, Result, ensure};
use coracle_apps_api::AppId;
use coracle_hint::{Message, WithHint as _};
use http::Method;
use serde_json::Value;

use self::client::AppClient;
use self::runs::Runs;
use super::connection::{Connection, status_of};
use super::output;
use super::project_file::ProjectFile;
use super::target::Target;
use crate::cli::{
    AppArgs, AppBackupCommand, AppCommand, AppOutput, EnvCommand, HostCommand, KvCommand, LifecycleArgs,
    LogsArgs, RunsCommand, SecretCommand,
};
use crate::terminal;

pub(super) async fn run(arguments: AppArgs, command: AppCommand) -> Result<()> {
    let Err(error) = dispatch(&arguments, command).await else { return Ok(()) };
    // A reader such as `head` has closed stdout.
    if error.downcast_ref::<std::io::Error>().is_some_and(|error| error.kind() == ErrorKind::BrokenPipe) {
        return Ok(());
    }
    let Some(status) = status_of(&error) else { return Err(error) };
    let mut message = Message::parse(&format!("{error:#}"));
    if status.code == 404 && status.details.as_ref().is_some_and(|details| details.kind == "apps") {
        message = message.hint("check the name and the namespace with `coracle app list`");
    }
    Err(message.into_error())
}

async fn dispatch(arguments: &AppArgs, command: AppCommand) -> Result<()> {
    let (name, namespace) = select(arguments, &command)?;
    let target = Target::resolve(&arguments.cluster)?;
    let cluster =
        if only_reads(&command) { target.check("app").await? } else { target.announce("app").await? };
    let namespace = namespace.as_deref().unwrap_or(cluster.default_namespace());
    let connection = Connection::new(target.config().await?, "app")?;
    let client = || -> Result<AppClient> {
        let name = name.as_deref().context("no application is selected");
        let name = name.hint("pass --app NAME, or run the command in a project that has a coracle.toml")?;
        Ok(AppClient { connection: connection.clone(), id: AppId::new(namespace, name)? })
    };
    let output = arguments.output;
    match command {
        AppCommand::List => status::list(&connection, namespace, output).await,
        AppCommand::Status(_) => status::show(&client()?, output).await,
        AppCommand::Releases(_) => status::releases(&client()?, output).await,
        AppCommand::Logs(flags) => logs::print(&client()?, &flags, output).await,
        AppCommand::Rollback { release, restore_secrets, wait, .. } => {
            settings::roll_back(&client()?, release, restore_secrets, wait, output).await
        }
        AppCommand::Scale { scale, wait, .. } => settings::scale(&client()?, &scale, wait, output).await,
        AppCommand::Restart(flags) => lifecycle::start(&client()?, "restart", flags.wait, output).await,
        AppCommand::Start(flags) => lifecycle::start(&client()?, "start", flags.wait, output).await,
        AppCommand::Stop(flags) => lifecycle::stop(&client()?, flags.wait, output).await,
        AppCommand::Runs { modules: true, command } => {
            Runs::of_modules(connection.clone(), namespace).manage(command, output).await
        }
        AppCommand::Runs { command, .. } => {
            Runs::of_app(connection.clone(), &client()?.id).manage(command, output).await
        }
        AppCommand::Previews(_) => status::previews(&client()?, output).await,
        AppCommand::Delete { delete_data, .. } => delete(&client()?, delete_data, output).await,
        AppCommand::Env(command) => settings::env(&client()?, command, output).await,
        AppCommand::Secret(command) => settings::secret(&client()?, command, output).await,
        AppCommand::Host(command) => settings::host(&client()?, command, output).await,
        AppCommand::Password(command) => settings::password(&client()?, command, output).await,
        AppCommand::Kv { store, command } => data::key_value(&client()?, &store, command, output).await,
        AppCommand::Backup(command) => backup::run(&client()?, command, output).await,
        AppCommand::Restore { flags, .. } => restore::run(&client()?, &flags, output).await,
        AppCommand::Exec { command, limits } => {
            ensure!(output == AppOutput::Text, "`coracle app exec` does not support --output json");
            let runs = Runs::of_app(connection.clone(), &client()?.id);
            std::process::exit(runs.exec(target.config().await?, &command, &limits).await?)
        }
        AppCommand::Sql(flags) => data::sql(&client()?, flags, output).await,
    }
}

/// Returns the name and the namespace that the command line or `coracle.toml` specifies.
fn select(arguments: &AppArgs, command: &AppCommand) -> Result<(Option<String>, Option<String>)> {
    let operand = match command {
        AppCommand::Status(name)
        | AppCommand::Releases(name)
        | AppCommand::Logs(LogsArgs { name, .. })
        | AppCommand::Rollback { name, .. }
        | AppCommand::Scale { name, .. }
        | AppCommand::Restart(LifecycleArgs { name, .. })
        | AppCommand::Stop(LifecycleArgs { name, .. })
        | AppCommand::Start(LifecycleArgs { name, .. })
        | AppCommand::Previews(name)
        | AppCommand::Restore { name, .. }
        | AppCommand::Delete { name, .. } => name.name.clone(),
        _ => None,
    };
    ensure!(operand.is_none() || arguments.app.is_none(), "--app cannot be combined with the NAME argument");
    let name = operand.or_else(|| arguments.app.clone());
    let namespace = arguments.namespace.clone();
    if name.is_some() && namespace.is_some() {
        return Ok((name, namespace));
    }
    let dir = std::env::current_dir().context("failed to read the working directory")?;
    Ok(match ProjectFile::nearest(&dir).hint("to ignore the file, pass both --app and --namespace")? {
        Some(file) => (name.or(Some(file.name)), namespace.or(file.namespace)),
        None => (name, namespace),
    })
}

fn only_reads(command: &AppCommand) -> bool {
    matches!(
        command,
        AppCommand::List
            | AppCommand::Status(_)
            | AppCommand::Releases(_)
            | AppCommand::Logs(_)
            | AppCommand::Previews(_)
            | AppCommand::Runs { command: RunsCommand::List | RunsCommand::Show { .. }, .. }
            | AppCommand::Backup(AppBackupCommand::List | AppBackupCommand::Download { .. })
            | AppCommand::Env(EnvCommand::List)
            | AppCommand::Secret(SecretCommand::List)
            | AppCommand::Host(HostCommand::List)
            | AppCommand::Kv { command: KvCommand::List { .. } | KvCommand::Get { .. }, .. }
    )
}

async fn delete(client: &AppClient, delete_data: bool, format: AppOutput) -> Result<()> {
    let name = client.id.name();
    let status = client.call::<Value>(Method::DELETE, &format!("?deleteData={delete_data}")).await;
    let status = status.with_context(|| format!("failed to delete {name}"))?;
    workers::warn_about_others(client, &[]).await;
    if delete_data || coracle_apps_types::names::original_of(name).is_some() {
        output::print(format, &status, &format!("deleted {name} and its data"))?;
        if let Some(message) = status["message"].as_str().filter(|message| !message.is_empty()) {
            terminal::note(message);
        }
        return Ok(());
    }
    output::print(format, &status, &format!("deleted {name}"))?;
    let command = client.command("delete --delete-data");
    terminal::hint(format_args!(
        "any volume, key-value data and access control are retained; delete them with {command}"
    ));
    Ok(())
}
