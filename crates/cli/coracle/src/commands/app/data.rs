//! `coracle app kv` and `coracle app sql`.

use std::io::IsTerminal as _;

use anyhow::{Context as _, Result};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use coracle_dialer::http_client::{full, read_body};
use http::Method;
use serde_json::{Value, json};

use super::client::{AppClient, List, RESPONSE_BYTES_MAX, decode, escape};
use super::{input, output};
use crate::cli::{AppOutput, KvCommand, SqlArgs};

pub(super) async fn key_value(
    client: &AppClient,
    store: &str,
    command: KvCommand,
    format: AppOutput,
) -> Result<()> {
    let store = format!("/keyvalue/{}", escape(store));
    let path = |key: &str| format!("{store}/{}", escape(key));
    match command {
        KvCommand::List { stores } => {
            let items = list(client, if stores { "/keyvalue" } else { store.as_str() }).await;
            output::print_items(format, &items.context("failed to list key-value data")?)
        }
        KvCommand::Get { key } => {
            let body = client.send(Method::GET, &path(&key), full("")).await;
            let body = body.with_context(|| format!("failed to get key {key:?}"))?;
            print_value(&key, &read_body(body, RESPONSE_BYTES_MAX).await?, format)
        }
        KvCommand::Set { key, value, from_file } => {
            let value = match value {
                Some(value) => value.into_bytes(),
                None => input::bytes("the value", from_file.as_deref())?,
            };
            let body = client.send(Method::PUT, &path(&key), full(value)).await;
            let status: Value = decode(body.with_context(|| format!("failed to set key {key:?}"))?).await?;
            output::print(format, &status, &format!("set key {key:?}"))
        }
        KvCommand::Delete { key } => {
            let status = client.call::<Value>(Method::DELETE, &path(&key)).await;
            let status = status.with_context(|| format!("failed to delete key {key:?}"))?;
            output::print(format, &status, &format!("deleted key {key:?}"))
        }
    }
}

pub(super) async fn sql(client: &AppClient, flags: SqlArgs, format: AppOutput) -> Result<()> {
    if flags.revert_migration {
        let database =
            flags.database.map(|label| format!("&database={}", escape(&label))).unwrap_or_default();
        let suffix = format!("/sql/revert?backup={}{database}", !flags.no_backup);
        let status: Value =
            client.call(Method::POST, &suffix).await.context("failed to revert the migration")?;
        return output::print(format, &status, status["message"].as_str().unwrap_or_default());
    }
    let sql = match flags.sql {
        Some(sql) => sql,
        None => input::text("the SQL", flags.from_file.as_deref())?,
    };
    let request = json!({"database": flags.database, "sql": sql, "parameters": flags.parameters});
    let result: Value =
        client.call_with(Method::POST, "/sql", &request).await.context("failed to run SQL")?;
    output::print(format, &result, &format_result(&result))
}

/// Reads all pages of a list. The store's quota limits its size.
async fn list(client: &AppClient, path: &str) -> Result<Vec<String>> {
    let mut items = Vec::new();
    let mut next = Some(path.to_owned());
    while let Some(suffix) = next {
        let page: List<String> = client.call(Method::GET, &suffix).await?;
        items.extend(page.items);
        next = page.next.map(|token| format!("{path}?continue={}", escape(&token)));
    }
    Ok(items)
}

/// A file or a pipe receives the exact bytes.
fn print_value(key: &str, bytes: &[u8], format: AppOutput) -> Result<()> {
    if format == AppOutput::Text && !std::io::stdout().is_terminal() {
        return output::write(bytes);
    }
    let value = match std::str::from_utf8(bytes) {
        Ok(text) => json!(text),
        Err(_) => json!({"base64": BASE64_STANDARD.encode(bytes)}),
    };
    let lines: Vec<_> = format_cell(&value).lines().map(output::printable).collect();
    output::print(format, &json!({"key": key, "value": value}), &lines.join("\n"))
}

fn format_result(result: &Value) -> String {
    let cells = |row: &Value| row.as_array().into_iter().flatten().map(format_cell).collect::<Vec<_>>();
    let header = cells(&result["columns"]);
    if header.is_empty() {
        return format!("rows affected: {}", result["rowsAffected"]);
    }
    let rows = result["rows"].as_array().into_iter().flatten().map(cells);
    output::table(&[], std::iter::once(header).chain(rows))
}

fn format_cell(value: &Value) -> String {
    match value {
        Value::Null => "NULL".to_owned(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}
