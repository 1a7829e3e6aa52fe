//! `coracle app rollback|scale|env|secret|host`. Each command waits until its change has taken effect.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use coracle_apps_api::{Application, ReleaseSummary};
use coracle_apps_types::settings::Change;
use coracle_dialer::http_client::full;
use http::Method;
use http::header::CONTENT_TYPE;
use serde_json::{Value, json};

use super::change::{self, UserChange};
use super::client::{AppClient, decode};
use super::{input, output, rollout};
use crate::cli::{
    AppOutput, EnvCommand, HostArgs, HostCommand, PasswordCommand, ScaleArgs, SecretCommand, UnsetArgs,
    WaitArgs, setting_values,
};
use crate::commands::connection::status_of;
use crate::terminal;

pub(super) async fn roll_back(
    client: &AppClient,
    release: Option<u32>,
    restores_secrets: bool,
    wait: WaitArgs,
    format: AppOutput,
) -> Result<()> {
    let mut query = format!("?restoreSecrets={restores_secrets}");
    query.extend(release.map(|number| format!("&release={number}")));
    let response = client.call::<Application>(Method::POST, &format!("/rollback{query}")).await;
    // The description names the target. The rollback continues even if that cannot be read.
    if let Ok(app) = &response
        && let Ok(releases) = client.list::<ReleaseSummary>("/releases").await
        && let Some(created) = releases.items.iter().find(|release| release.number == app.release)
    {
        terminal::note(format_args!(
            "release {}: {}",
            created.number,
            output::printable(&created.description)
        ));
    }
    finish(client, response, wait, format).await
}

pub(super) async fn scale(
    client: &AppClient,
    flags: &ScaleArgs,
    wait: WaitArgs,
    format: AppOutput,
) -> Result<()> {
    let requested = UserChange::from_flags(flags.change());
    requested.check_values()?;
    let response = client.call(Method::PATCH, &change::query(&requested.change, None)?).await;
    let response = response.map_err(|error| match status_of(&error) {
        Some(status) if status.code == 400 => requested.reword(status).into_error(),
        _ => error,
    });
    finish(client, response, wait, format).await
}

pub(super) async fn env(client: &AppClient, command: EnvCommand, format: AppOutput) -> Result<()> {
    let current = client.app().await?.options.template.env;
    match command {
        EnvCommand::List => {
            let variables: Vec<_> = current.iter().map(|(name, value)| format!("{name}={value}")).collect();
            output::print_items(format, &variables)
        }
        EnvCommand::Set { variables, wait } => set(client, "env", &variables, wait, format).await,
        EnvCommand::Unset(UnsetArgs { names, wait }) => {
            warn_if_missing("variable", &names, &current.into_keys().collect::<Vec<_>>());
            unset(client, "env", &names, wait, format).await
        }
    }
}

pub(super) async fn host(client: &AppClient, command: HostCommand, format: AppOutput) -> Result<()> {
    let app = client.app().await?;
    match command {
        HostCommand::List => output::print_items(format, &app.hosts),
        HostCommand::Add(HostArgs { mut hosts, wait }) => {
            // The first host would replace the default one.
            if app.options.hosts.is_empty() {
                hosts.retain(|host| !app.hosts.contains(host));
                hosts.extend(app.hosts);
            }
            set(client, "hosts", &hosts, wait, format).await
        }
        HostCommand::Remove(HostArgs { hosts, wait }) => {
            warn_if_missing("host", &hosts, &app.hosts);
            // Default hosts are not among the options, so the remaining ones have to be set.
            if app.options.hosts.is_empty() && hosts.iter().any(|host| app.hosts.contains(host)) {
                let hosts: Vec<_> = app.hosts.into_iter().filter(|host| !hosts.contains(host)).collect();
                ensure!(!hosts.is_empty(), "cannot remove all default hosts: add another host first");
                return set(client, "hosts", &hosts, wait, format).await;
            }
            unset(client, "host", &hosts, wait, format).await
        }
    }
}

pub(super) async fn secret(client: &AppClient, command: SecretCommand, format: AppOutput) -> Result<()> {
    let (patch, wait): (Value, _) = match command {
        SecretCommand::List => return output::print_items(format, &secret_names(client).await?),
        SecretCommand::Set { secrets, from_file, wait } => (json!(read_secrets(&secrets, &from_file)?), wait),
        SecretCommand::Import { file, wait } => {
            let text = input::text("the secrets", file.as_deref())?;
            // A failed command in a pipeline must not look like a successful import.
            ensure!(!text.trim().is_empty(), "failed to read the secrets: the input is empty");
            let request = client.request(Method::PATCH, "/secrets").header(CONTENT_TYPE, "text/plain");
            let response =
                async { decode(client.connection.send(request.body(full(text))?).await?.into_body()).await };
            return finish(client, response.await, wait, format).await;
        }
        SecretCommand::Unset(UnsetArgs { names, wait }) => {
            warn_if_missing("secret", &names, &secret_names(client).await?);
            (Value::Object(names.into_iter().map(|name| (name, Value::Null)).collect()), wait)
        }
    };
    finish(client, client.call_with(Method::PATCH, "/secrets", &patch).await, wait, format).await
}

pub(super) async fn password(client: &AppClient, command: PasswordCommand, format: AppOutput) -> Result<()> {
    match command {
        PasswordCommand::Set { user, wait } => {
            let credentials = json!({"user": user, "password": read_value("the password")?});
            finish(client, client.call_with(Method::PUT, "/password", &credentials).await, wait, format).await
        }
        PasswordCommand::Unset(wait) => {
            finish(client, client.call(Method::PATCH, "?unset=passwordSecret").await, wait, format).await
        }
    }
}

async fn secret_names(client: &AppClient) -> Result<Vec<String>> {
    Ok(client.list::<String>("/secrets").await?.items)
}

fn read_secrets<'a>(operands: &'a [String], files: &'a [String]) -> Result<BTreeMap<&'a str, String>> {
    ensure!(
        operands.iter().filter(|operand| !operand.contains('=')).count() <= 1,
        "invalid secrets: expected NAME=VALUE, or one NAME whose value is read from stdin"
    );
    let mut secrets = BTreeMap::new();
    for operand in files {
        let (name, file) = operand.split_once('=').context("invalid --from-file: expected NAME=FILE")?;
        secrets.insert(name, input::text(&format!("the value of {name}"), Some(Path::new(file)))?);
    }
    for operand in operands {
        if let Some((name, value)) = operand.split_once('=') {
            secrets.insert(name, value.to_owned());
            continue;
        }
        secrets.insert(operand.as_str(), read_value(&format!("the value of {operand}"))?);
    }
    Ok(secrets)
}

/// Reads a secret from stdin, without the final line break.
fn read_value(what: &str) -> Result<String> {
    let text = input::secret(what)?;
    let value = text.strip_suffix("\r\n").or(text.strip_suffix('\n')).unwrap_or(&text);
    // A failed command in a pipeline must not erase a secret.
    ensure!(!value.is_empty(), "failed to read {what}: stdin is empty");
    Ok(value.to_owned())
}

fn warn_if_missing(kind: &str, names: &[String], current: &[String]) {
    for name in names {
        if !current.contains(name) {
            terminal::warning(format!("{kind} {name} is not set"));
        }
    }
}

async fn set(
    client: &AppClient,
    field: &str,
    values: &[String],
    wait: WaitArgs,
    format: AppOutput,
) -> Result<()> {
    let query = change::query(&setting_values(&[(field, values)]), None)?;
    finish(client, client.call(Method::PATCH, &query).await, wait, format).await
}

async fn unset(
    client: &AppClient,
    parameter: &str,
    items: &[String],
    wait: WaitArgs,
    format: AppOutput,
) -> Result<()> {
    let mut removal = Change::default();
    for item in items {
        removal.add_unset(&format!("{parameter}:{item}"))?;
    }
    let query = change::query(&removal, None)?;
    finish(client, client.call(Method::PATCH, &query).await, wait, format).await
}

async fn finish(
    client: &AppClient,
    response: Result<Application>,
    wait: WaitArgs,
    format: AppOutput,
) -> Result<()> {
    let context = || format!("failed to update {}", client.id.name());
    rollout::finish(client, &response.with_context(context)?, wait.timeout, format)
        .await
        .with_context(context)
}
