//! Runs a user's statements in one transaction, with parameters and results in JSON.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rusqlite::fallible_iterator::FallibleIterator as _;
use rusqlite::types::{Value, ValueRef};
use rusqlite::{Batch, Connection, Statement, params_from_iter};
use serde_json::{Value as Json, json};

use super::{Maintenance, PrivateFile, Result, check_text, confined, failed};
use crate::sqlite::heap;

/// Maximum size of a result as JSON. A command with a larger one fails and is rolled back.
pub const RESULT_BYTES_MAX: usize = 8 << 20;

impl Maintenance {
    /// Runs statements, each of which takes as many of the next `parameters` as it has. Returns a JSON object with
    /// the `columns` and `rows` of the last statement that has columns, and the sum of `rowsAffected`.
    ///
    /// # Errors
    /// If any statement fails. None then has an effect.
    pub fn execute(&self, file: &PrivateFile, sql: &str, parameters: Vec<Json>) -> Result<String> {
        check_text(sql)?;
        let parameters = parameters.into_iter().map(from_json).collect::<Result<Vec<_>>>()?;
        let mut database = self.open_restricted(file)?;
        let is_query = self.run(&mut database, |connection| {
            confined(connection, |_| false, |connection| is_query(connection, sql))
        })?;
        if !is_query {
            self.wait_for_transactions(&database)?;
        }
        self.run(&mut database, |connection| {
            // A transaction that has read cannot wait for the write lock, so a writer takes it first.
            connection.execute_batch(if is_query { "BEGIN" } else { "BEGIN IMMEDIATE" })?;
            let result =
                confined(connection, |_| false, |connection| run_all(connection, sql, &parameters))??;
            connection.execute_batch("COMMIT")?;
            Ok(result)
        })
    }
}

fn is_query(connection: &Connection, sql: &str) -> bool {
    Batch::new(connection, sql).all(|statement| Ok(statement.readonly())).unwrap_or(false)
}

fn run_all(connection: &Connection, sql: &str, mut parameters: &[Value]) -> Result<String> {
    let mut table = r#""columns":[],"rows":[]"#.to_owned();
    let mut affected = 0;
    let mut batch = Batch::new(connection, sql);
    while let Some(mut statement) = batch.next()? {
        let (own, rest) = parameters
            .split_at_checked(statement.parameter_count())
            .ok_or_else(|| failed("invalid parameters: fewer values than placeholders"))?;
        parameters = rest;
        let before = connection.total_changes();
        let output = run_one(&mut statement, own)?;
        if statement.column_count() > 0 {
            table = output;
        }
        // Other statements leave the count of the previous one.
        if connection.total_changes() != before {
            affected += connection.changes();
        }
    }
    if !parameters.is_empty() {
        return Err(failed("invalid parameters: more values than placeholders"));
    }
    Ok(format!(r#"{{{table},"rowsAffected":{affected}}}"#))
}

/// Returns the members `columns` and `rows`. They are encoded value by value, which bounds their memory.
fn run_one(statement: &mut Statement<'_>, parameters: &[Value]) -> Result<String> {
    let mut rows = String::new();
    let mut cursor = statement.query(params_from_iter(parameters))?;
    while let Some(row) = cursor.next()? {
        rows.push_str(if rows.is_empty() { "[" } else { ",[" });
        for index in 0..AsRef::<Statement<'_>>::as_ref(row).column_count() {
            append(&mut rows, index, &to_json(heap::exempt(|| row.get_ref(index))?))?;
        }
        rows.push(']');
    }
    drop(cursor);
    let mut columns = String::new();
    for index in 0..statement.column_count() {
        append(&mut columns, index, &statement.column_name(index)?.into())?;
    }
    check_size(columns.len() + rows.len())?;
    Ok(format!(r#""columns":[{columns}],"rows":[{rows}]"#))
}

fn append(array: &mut String, index: usize, value: &Json) -> Result<()> {
    if index > 0 {
        array.push(',');
    }
    array.push_str(&value.to_string());
    check_size(array.len())
}

fn check_size(bytes: usize) -> Result<()> {
    if bytes > RESULT_BYTES_MAX {
        return Err(failed(format!("the query result is larger than {} MiB", RESULT_BYTES_MAX >> 20)));
    }
    Ok(())
}

fn to_json(value: ValueRef<'_>) -> Json {
    match value {
        ValueRef::Null => Json::Null,
        ValueRef::Integer(number) => number.into(),
        ValueRef::Real(number) if number.is_finite() => number.into(),
        ValueRef::Real(number) => number.to_string().into(),
        ValueRef::Text(text) => String::from_utf8_lossy(text).into(),
        ValueRef::Blob(bytes) => json!({ "base64": STANDARD.encode(bytes) }),
    }
}

fn from_json(value: Json) -> Result<Value> {
    let converted = match value {
        Json::Null => Some(Value::Null),
        Json::Bool(flag) => Some(Value::Integer(flag.into())),
        Json::Number(number) if number.is_f64() => number.as_f64().map(Value::Real),
        Json::Number(number) => number.as_i64().map(Value::Integer),
        Json::String(text) => Some(Value::Text(text)),
        other => other["base64"].as_str().and_then(|text| STANDARD.decode(text).ok()).map(Value::Blob),
    };
    converted.ok_or_else(|| {
        failed(r#"invalid parameters: expected null, a 64-bit number, a string, or {"base64": "..."}"#)
    })
}
