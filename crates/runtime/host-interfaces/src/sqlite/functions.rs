//! Bounds the built-in functions that search one argument for another. They take quadratic time, which can be
//! hours, and SQLite cannot interrupt a function.

use std::sync::Arc;

use parking_lot::Mutex;
use rusqlite::functions::{Context, FunctionFlags};
use rusqlite::limits::Limit;
use rusqlite::types::Value;
use rusqlite::{Connection, Error, params_from_iter};

use super::database::{content_bytes, to_owned};
use super::{heap, policy};

/// Maximum product of the lengths of the first two arguments. A call with a larger one fails.
const COMPARISONS_MAX: usize = 1 << 30;

/// Maximum length of a `LIKE` or `GLOB` pattern, which bounds their recursion.
const PATTERN_BYTES_MAX: i32 = 256;

/// Names, argument counts, and statements that call the original.
const SEARCHES: [(&str, i32, &str); 10] = [
    // It takes linear time but allocates nothing, so a series of calls could not be throttled or interrupted.
    ("length", 1, "SELECT length(?)"),
    ("glob", 2, "SELECT glob(?, ?)"),
    ("like", 2, "SELECT like(?, ?)"),
    ("like", 3, "SELECT like(?, ?, ?)"),
    ("instr", 2, "SELECT instr(?, ?)"),
    ("replace", 3, "SELECT replace(?, ?, ?)"),
    ("trim", 2, "SELECT trim(?, ?)"),
    ("ltrim", 2, "SELECT ltrim(?, ?)"),
    ("rtrim", 2, "SELECT rtrim(?, ?)"),
    ("unhex", 2, "SELECT unhex(?, ?)"),
];

/// Replaces each function with one that checks the lengths and then calls the original. That remains available
/// only in another connection, which is opened on first use.
pub(super) fn bound_searches(connection: &Connection) -> rusqlite::Result<()> {
    let originals = Arc::new(Mutex::new(None::<Connection>));
    let flags =
        FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_DETERMINISTIC | FunctionFlags::SQLITE_INNOCUOUS;
    for (name, count, sql) in SEARCHES {
        let originals = Arc::clone(&originals);
        connection.create_scalar_function(name, count, flags, move |call| {
            search(&mut originals.lock(), name, sql, call)
        })?;
    }
    Ok(())
}

fn search(
    originals: &mut Option<Connection>,
    name: &str,
    sql: &str,
    call: &Context<'_>,
) -> rusqlite::Result<Value> {
    if heap::should_stop() {
        return Err(Error::UserFunctionError("interrupted".into()));
    }
    let arguments: Vec<_> = heap::exempt(|| (0..call.len()).map(|index| call.get_raw(index)).collect());
    if let [first, second, ..] = arguments[..]
        && content_bytes(first).saturating_mul(content_bytes(second)) > COMPARISONS_MAX
    {
        return Err(Error::UserFunctionError(format!("the arguments of {name}() are too long").into()));
    }
    let originals = match originals {
        Some(originals) => originals,
        None => {
            let opened = Connection::open_in_memory()?;
            opened.set_limit(Limit::SQLITE_LIMIT_LENGTH, policy::VALUE_BYTES_MAX)?;
            opened.set_limit(Limit::SQLITE_LIMIT_LIKE_PATTERN_LENGTH, PATTERN_BYTES_MAX)?;
            originals.insert(opened)
        }
    };
    let mut statement = originals.prepare_cached(sql)?;
    statement.query_row(params_from_iter(arguments), |row| to_owned(heap::exempt(|| row.get_ref(0))?))
}
