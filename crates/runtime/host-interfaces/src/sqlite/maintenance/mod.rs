//! Operations on a guest's database that the guest does not request: backups, SQL commands and migrations.
//!
//! They use SQLite's file locks, which also exclude other processes, and wait for a lock until they are stopped.
//! SQL has the restrictions of a guest's.

mod command;
mod migration_files;
mod migrations;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use coracle_hint::Message;
pub use coracle_spin::runtime_config::{FILE_BYTES_MAX as CONFIG_BYTES_MAX, PATH as CONFIG_PATH};
use coracle_util::budget::{Budget, Resource};
use rusqlite::backup::{Backup, StepResult};
use rusqlite::hooks::{AuthAction, AuthContext, Authorization};
use rusqlite::{Connection, ErrorCode};

pub use self::command::RESULT_BYTES_MAX;
pub use self::migration_files::migrate;
use super::control::Control;
use super::database::Database;
pub use super::database::SUFFIX;
use super::{CONNECTION_FILES, Error, heap, policy, quota};
use crate::config::RuntimeConfig;
use crate::files::PrivateFile;

/// The pause between attempts to get a lock. It is short, to find the gaps between the commits of a busy guest.
const LOCK_RETRY_DELAY: Duration = Duration::from_millis(1);
/// Pages that are copied between checks for an interruption.
const STEP_PAGES: i32 = 256;
/// Maximum size of uncommitted changes in memory. More are written to the file, which blocks readers until the commit.
const CHANGED_BYTES_MAX: u64 = 64 << 20;

/// An operation failed.
#[derive(Debug, thiserror::Error)]
pub enum MaintenanceError {
    /// SQLite cannot read the file.
    #[error("{0}")]
    Corrupt(String),
    /// Any other failure.
    #[error("{0}")]
    Failed(String),
}

type Result<T> = std::result::Result<T, MaintenanceError>;

/// Runs operations, all of which block. Clones share the request to stop.
#[derive(Clone)]
pub struct Maintenance {
    budget: Budget,
    control: Arc<Control>,
}

/// Returns the path that a container with this runtime configuration file has for a database.
///
/// # Errors
/// If the file is invalid, or does not assign a path to `name`.
pub fn database_path(runtime_config: &[u8], name: &str) -> Result<String> {
    let config = RuntimeConfig::parse(runtime_config).map_err(failed)?;
    super::path_in(&config, name).map_err(|error| match error {
        Error::NoSuchDatabase => failed(format!("database {name:?} is not defined in {CONFIG_PATH}")),
        error => error.into(),
    })
}

impl Maintenance {
    /// Charges memory and open files to `budget`.
    #[must_use]
    pub fn new(budget: Budget) -> Self {
        Self { budget, control: Arc::default() }
    }

    /// Interrupts the operation, which rolls back unless it is already committing.
    pub fn stop(&self) {
        self.control.stop();
    }

    /// Copies a database to a new file, which is not synced.
    ///
    /// # Errors
    /// [`MaintenanceError::Corrupt`] if the header is invalid. Other pages are copied without being checked.
    pub fn back_up(&self, from: &PrivateFile, to: &PrivateFile) -> Result<()> {
        let mut copy = self.open(to)?;
        copy.connection.execute_batch("PRAGMA journal_mode = MEMORY; PRAGMA synchronous = OFF")?;
        self.copy(&mut self.open(from)?, &mut copy)
    }

    fn copy(&self, from: &mut Database, to: &mut Database) -> Result<()> {
        self.run(from, |source| {
            let _counted = quota::Scope::enter(&to.quota);
            // Without a read lock throughout, every commit would restart the copy.
            source.execute_batch("BEGIN")?;
            source.query_row("PRAGMA schema_version", [], |_| Ok(()))?;
            let backup = Backup::new(source, &mut to.connection)?;
            loop {
                match backup.step(STEP_PAGES)? {
                    StepResult::Done => return Ok(()),
                    StepResult::More if !heap::should_stop() => {}
                    _ => return Err(failed("interrupted")),
                }
            }
        })
    }

    /// Opens or creates a database. Dropping it rolls back an open transaction.
    fn open(&self, file: &PrivateFile) -> Result<Database> {
        let files = self.budget.reserve(Resource::Descriptors, CONNECTION_FILES).map_err(failed)?;
        let mut database = Database::open(file.with_suffix("")?, files)?;
        database.files.begin_maintenance();
        let control = Arc::clone(&self.control);
        database.connection.busy_handler(Some(move |_: i32| {
            std::thread::sleep(LOCK_RETRY_DELAY);
            !control.is_stopped()
        }))?;
        Ok(database)
    }

    /// Opens a database with the limits and the durability that a guest gets.
    fn open_restricted(&self, file: &PrivateFile) -> Result<Database> {
        let mut database = self.open(file)?;
        // Sorting and statement journals need memory too.
        let kib = CHANGED_BYTES_MAX.min(self.budget.limit(Resource::Memory).unwrap_or(u64::MAX) / 4) >> 10;
        self.run(&mut database, |connection| {
            // SQLite also interprets the size as a Boolean, which can turn spilling off.
            connection.execute_batch(&format!("PRAGMA cache_spill = -{kib}; PRAGMA cache_spill = ON"))?;
            Ok(policy::restrict_file(connection)?)
        })?;
        Ok(database)
    }

    /// Waits for the open transactions of guests. Call this before taking the write lock, which would fail a
    /// transaction that has read and then writes.
    fn wait_for_transactions(&self, database: &Database) -> Result<()> {
        while database.files.has_transactions() {
            if self.control.is_stopped() {
                return Err(Error::Locked.into());
            }
            std::thread::sleep(LOCK_RETRY_DELAY);
        }
        Ok(())
    }

    fn run<T>(
        &self,
        database: &mut Database,
        operation: impl FnOnce(&mut Connection) -> Result<T>,
    ) -> Result<T> {
        let _counted = quota::Scope::enter(&database.quota);
        database.heap.run(Arc::clone(&self.control), || operation(&mut database.connection))
    }
}

/// Runs a user's SQL, which can neither end the open transaction nor do what `is_denied` matches.
fn confined<T>(
    connection: &mut Connection,
    is_denied: fn(AuthAction<'_>) -> bool,
    operation: impl FnOnce(&Connection) -> T,
) -> Result<T> {
    connection.authorizer(Some(move |context: AuthContext<'_>| {
        if matches!(context.action, AuthAction::Transaction { .. }) || is_denied(context.action) {
            return Authorization::Deny;
        }
        policy::authorize(context)
    }))?;
    let result = operation(connection);
    connection.authorizer(Some(policy::authorize))?;
    Ok(result)
}

/// Rejects text of which SQLite would silently ignore a part.
fn check_text(sql: &str) -> Result<()> {
    if sql.contains('\0') { Err(failed("invalid SQL: found a NUL character")) } else { Ok(()) }
}

fn failed(message: impl ToString) -> MaintenanceError {
    MaintenanceError::Failed(message.to_string())
}

impl From<Error> for MaintenanceError {
    fn from(error: Error) -> Self {
        failed(error)
    }
}

impl From<rusqlite::Error> for MaintenanceError {
    fn from(error: rusqlite::Error) -> Self {
        match (error.sqlite_error_code(), error) {
            // The full message quotes all remaining statements.
            (_, rusqlite::Error::SqlInputError { msg, .. }) => Self::Failed(msg),
            (Some(ErrorCode::NotADatabase | ErrorCode::DatabaseCorrupt), error) => {
                Self::Corrupt(error.to_string())
            }
            (Some(ErrorCode::AuthorizationForStatementDenied), error) => failed(
                Message::new(error.to_string())
                    .hint("BEGIN, COMMIT, ROLLBACK, ATTACH, and most pragmas are not allowed"),
            ),
            (_, error) => failed(error),
        }
    }
}
