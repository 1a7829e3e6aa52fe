//! What a guest's SQL may do. This follows <https://sqlite.org/security.html>.
//!
//! `.cargo/config.toml` omits the denied modules from the build. Not every build reads it, so they are denied here too.

use std::time::Duration;

use rusqlite::Connection;
use rusqlite::config::DbConfig;
use rusqlite::hooks::{AuthAction, AuthContext, Authorization};
use rusqlite::limits::Limit;

use super::{functions, heap};

/// Maximum size of a database. Further writes fail with `database-full`.
const DATABASE_BYTES_MAX: i64 = 1 << 30;
/// Maximum size of a text, blob or row. A larger one fails the statement.
pub(super) const VALUE_BYTES_MAX: i32 = 8 << 20;
/// Maximum size of the SQL in one call or file. A larger one fails.
pub(super) const SQL_BYTES_MAX: i32 = 1 << 20;
/// Instructions between checks for an interruption.
const PROGRESS_INTERVAL: i32 = 100;
/// How long SQLite itself waits for a lock. A writer keeps new readers out only during that time.
const BUSY_TIMEOUT: Duration = Duration::from_millis(20);

/// A statement that exceeds one of these fails.
const LIMITS: [(Limit, i32); 7] = [
    (Limit::SQLITE_LIMIT_LENGTH, VALUE_BYTES_MAX),
    (Limit::SQLITE_LIMIT_SQL_LENGTH, SQL_BYTES_MAX),
    (Limit::SQLITE_LIMIT_EXPR_DEPTH, 250),
    (Limit::SQLITE_LIMIT_COMPOUND_SELECT, 100),
    (Limit::SQLITE_LIMIT_TRIGGER_DEPTH, 100),
    (Limit::SQLITE_LIMIT_ATTACHED, 0),
    // Other threads would allocate outside the connection's heap.
    (Limit::SQLITE_LIMIT_WORKER_THREADS, 0),
];

/// Pragmas that may have an argument.
const PRAGMAS: [&str; 16] = [
    "application_id",
    "defer_foreign_keys",
    "foreign_key_check",
    "foreign_key_list",
    "foreign_keys",
    "index_info",
    "index_list",
    "index_xinfo",
    "integrity_check",
    "optimize",
    "quick_check",
    "recursive_triggers",
    "table_info",
    "table_list",
    "table_xinfo",
    "user_version",
];
/// Pragmas that may only be read.
const READ_ONLY_PRAGMAS: [&str; 9] = [
    "data_version",
    "encoding",
    "freelist_count",
    "journal_mode",
    "max_page_count",
    "page_count",
    "page_size",
    "schema_version",
    "synchronous",
];
/// The modules of virtual tables that may be created.
const MODULES: [&str; 3] = ["fts5", "fts5vocab", "rtree"];
/// Functions that load code, accept pointers, or take quadratic time and cannot be wrapped.
const DENIED_FUNCTIONS: [&str; 4] = ["load_extension", "fts3_tokenizer", "json_patch", "jsonb_patch"];

/// Applies the restrictions that need no access to the file.
pub(super) fn restrict_connection(connection: &mut Connection) -> rusqlite::Result<()> {
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_DEFENSIVE, true)?;
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_TRUSTED_SCHEMA, false)?;
    for (limit, value) in LIMITS {
        connection.set_limit(limit, value)?;
    }
    connection.busy_timeout(BUSY_TIMEOUT)?;
    connection.progress_handler(PROGRESS_INTERVAL, Some(heap::should_stop))?;
    functions::bound_searches(connection)
}

/// Applies the other restrictions. No SQL from a guest may run before this succeeds.
pub(super) fn restrict_file(connection: &mut Connection) -> rusqlite::Result<()> {
    // A rollback journal is bounded by the size of the database, whereas one idle reader lets a write-ahead log
    // grow forever. Temporary data stays in the heap, where it is charged.
    connection.execute_batch(
        "PRAGMA journal_mode = TRUNCATE; PRAGMA synchronous = FULL; PRAGMA fullfsync = ON;
         PRAGMA temp_store = MEMORY; PRAGMA cell_size_check = ON; PRAGMA mmap_size = 0;",
    )?;
    let page_bytes: i64 = connection.query_row("PRAGMA page_size", [], |row| row.get(0))?;
    connection
        .execute_batch(&format!("PRAGMA max_page_count = {}", DATABASE_BYTES_MAX / page_bytes.max(1)))?;
    connection.authorizer(Some(authorize))
}

pub(super) fn authorize(context: AuthContext<'_>) -> Authorization {
    let is_in = |names: &[&str], name: &str| names.iter().any(|listed| listed.eq_ignore_ascii_case(name));
    let is_allowed = match context.action {
        // `VACUUM` attaches a database too. With a computed file name, the action is unknown.
        AuthAction::Attach { .. } | AuthAction::Detach { .. } | AuthAction::Unknown { .. } => false,
        AuthAction::Pragma { pragma_name, pragma_value } => {
            is_in(&PRAGMAS, pragma_name) || (pragma_value.is_none() && is_in(&READ_ONLY_PRAGMAS, pragma_name))
        }
        AuthAction::CreateVtable { module_name, .. } => is_in(&MODULES, module_name),
        AuthAction::Function { function_name } => !is_in(&DENIED_FUNCTIONS, function_name),
        _ => true,
    };
    if is_allowed { Authorization::Allow } else { Authorization::Deny }
}
