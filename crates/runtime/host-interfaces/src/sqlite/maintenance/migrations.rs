//! Applies migrations once, and reverts them.
//!
//! The migrations of one transaction are a batch, numbered from 1. The table `_coracle_migrations` records each file
//! with its batch. The copy taken before a batch is in one of two files, selected by the batch's parity. The commit
//! itself therefore decides which copy is current, and a failed attempt overwrites only the other one. Copies are
//! changed only under the database's write lock.
//!
//! A reverted file stays in the table with batch 0. It is pending again, but its release can still start after
//! another release has applied a corrected version.

use std::io;

use coracle_file_broker::{self as broker, Location, Open};
use coracle_hint::Message;
use rusqlite::config::DbConfig;
use rusqlite::fallible_iterator::FallibleIterator as _;
use rusqlite::hooks::{AuthAction, AuthContext, Authorization};
use rusqlite::{Batch, Connection};
use sha2::{Digest as _, Sha256};

use super::{Maintenance, PrivateFile, Result, check_text, confined, failed};

const NO_COPY: &str = "no copy from before the last migration exists";
const TABLE: &str = "_coracle_migrations";
const CREATE_TABLE: &str = "CREATE TABLE IF NOT EXISTS main._coracle_migrations (
    name TEXT NOT NULL, checksum TEXT NOT NULL, batch INTEGER NOT NULL,
    applied_at TEXT NOT NULL DEFAULT CURRENT_TIMESTAMP, PRIMARY KEY (name, checksum))";
const RECORD: &str = "REPLACE INTO main._coracle_migrations (name, checksum, batch) VALUES (?, ?, ?)";

/// A migration file.
pub(super) struct Migration {
    pub(super) name: String,
    sql: String,
    checksum: String,
}

impl Migration {
    pub(super) fn new(name: String, sql: String) -> Self {
        // Git converts line endings on Windows.
        let checksum = hex::encode(Sha256::digest(sql.replace("\r\n", "\n")));
        Self { name, sql, checksum }
    }
}

impl Maintenance {
    /// Applies the pending migrations, and returns them.
    pub(super) fn migrate<'a>(&self, file: &PrivateFile, all: &'a [Migration]) -> Result<Vec<&'a Migration>> {
        let mut database = self.open_restricted(file)?;
        let pending = self.run(&mut database, |connection| {
            connection.execute_batch("BEGIN")?;
            let pending = find_pending(connection, all)?;
            connection.execute_batch("COMMIT")?;
            Ok(pending)
        })?;
        if pending.is_empty() {
            return Ok(pending);
        }
        self.wait_for_transactions(&database)?;
        let pending = self.run(&mut database, |connection| {
            // Rebuilding a table must not cascade to other tables, and a transaction cannot change this setting.
            connection.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY, false)?;
            connection.execute_batch("BEGIN IMMEDIATE")?;
            // Another pod may have been faster.
            find_pending(connection, all)
        })?;
        if pending.is_empty() {
            return Ok(pending);
        }
        let batch = self.run(&mut database, |connection| last_batch(connection))?.saturating_add(1);
        let copy = file.copy_before(batch)?;
        if let Err(error) = self.save_copy(file, &copy) {
            // A partial copy may have filled the disk.
            let _ = copy.remove();
            return Err(failed(format!("failed to back up the database: {error}")));
        }
        self.run(&mut database, |connection| apply(connection, &pending, batch))?;
        Ok(pending)
    }

    /// Checks that [`Maintenance::revert`] has a copy to restore, without changing the database.
    ///
    /// # Errors
    /// If it has none.
    pub fn check_revert(&self, file: &PrivateFile) -> Result<()> {
        let batch = self.run(&mut self.open_restricted(file)?, |connection| last_batch(connection))?;
        if batch >= 1 && file.copy_before(batch)?.exists()? { Ok(()) } else { Err(failed(NO_COPY)) }
    }

    /// Replaces the content of a database with the copy taken before its last batch of migrations. Open connections
    /// see this as one transaction.
    ///
    /// # Errors
    /// If there is no such copy, which includes a repeated call.
    pub fn revert(&self, file: &PrivateFile) -> Result<()> {
        let no_copy = || failed(NO_COPY);
        let mut database = self.open_restricted(file)?;
        self.wait_for_transactions(&database)?;
        let batch = self.run(&mut database, |connection| {
            // The destination of a backup cannot be in a transaction. This mode retains the lock without one.
            connection.authorizer(None::<fn(AuthContext<'_>) -> Authorization>)?;
            connection.execute_batch("BEGIN EXCLUSIVE")?;
            connection.query_row("PRAGMA locking_mode = EXCLUSIVE", [], |_| Ok(()))?;
            connection.execute_batch("COMMIT")?;
            last_batch(connection)
        })?;
        let copy = file.copy_before(batch)?;
        if batch < 1 || !copy.exists()? {
            return Err(no_copy());
        }
        let mut source = self.open_restricted(&copy)?;
        self.run(&mut source, |earlier| {
            if last_batch(earlier)? != batch - 1 {
                return Err(no_copy());
            }
            record_reverted(&database.connection, earlier, batch)
        })?;
        // A repeated request must not go back further.
        file.copy_before(batch - 1)?.remove()?;
        self.copy(&mut source, &mut database)
    }

    fn save_copy(&self, file: &PrivateFile, copy: &PrivateFile) -> Result<()> {
        copy.remove()?;
        // The connection that has the write lock cannot be the source of a backup.
        self.copy(&mut self.open(file)?, &mut self.open_restricted(copy)?)?;
        copy.directory.sync_all().map_err(failed)
    }
}

impl PrivateFile {
    fn copy_before(&self, batch: i64) -> Result<Self> {
        self.with_suffix(&format!("-before-{}", batch & 1))
    }

    /// A file in the same directory, whose path is valid while `self` exists.
    pub(super) fn with_suffix(&self, suffix: &str) -> Result<Self> {
        let mut path = self.path.clone();
        path.as_mut_os_string().push(suffix);
        Ok(Self { path, directory: self.directory.try_clone().map_err(failed)?, quota: self.quota.clone() })
    }

    fn exists(&self) -> Result<bool> {
        was_found(broker::open(self.location(), Open::Inspect).map(drop).map_err(Into::into))
    }

    fn remove(&self) -> Result<()> {
        let name = self.path.file_name().unwrap_or_default();
        if was_found(self.quota.remove_file(&self.directory, name).map_err(Into::into))? {
            self.directory.sync_all().map_err(failed)?;
        }
        Ok(())
    }

    fn location(&self) -> Location<'_> {
        Location::entry(&self.directory, self.path.file_name().unwrap_or_default())
    }
}

fn was_found(result: io::Result<()>) -> Result<bool> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        result => result.map(|()| true).map_err(failed),
    }
}

fn has_table(connection: &Connection) -> Result<bool> {
    Ok(connection
        .query_row("SELECT count(*) FROM main.sqlite_schema WHERE name = ?", [TABLE], |row| row.get(0))?)
}

fn last_batch(connection: &Connection) -> Result<i64> {
    let sql = "SELECT coalesce(max(batch), 0) FROM main._coracle_migrations";
    Ok(if has_table(connection)? { connection.query_row(sql, [], |row| row.get(0))? } else { 0 })
}

fn find_pending<'a>(connection: &Connection, all: &'a [Migration]) -> Result<Vec<&'a Migration>> {
    if !has_table(connection)? {
        return Ok(all.iter().collect());
    }
    let mut statement = connection.prepare(
        "SELECT total(batch > 0) > 0, total(checksum = ?) > 0 FROM main._coracle_migrations WHERE name = ?",
    )?;
    let mut pending = Vec::new();
    for migration in all {
        let (is_applied, is_known): (bool, bool) = statement
            .query_row((&migration.checksum, &migration.name), |row| Ok((row.get(0)?, row.get(1)?)))?;
        if !is_applied {
            pending.push(migration);
        } else if !is_known {
            let message =
                Message::new(format!("{}: the file was modified after it was applied", migration.name));
            return Err(failed(message.hint("undo the change, and add a new migration file")));
        }
    }
    Ok(pending)
}

/// Runs and records migrations in the open transaction, and commits it.
fn apply(connection: &mut Connection, pending: &[&Migration], batch: i64) -> Result<()> {
    connection.execute_batch(CREATE_TABLE)?;
    // A schema with an invalid foreign key cannot be checked, and a migration may be its repair.
    let violations = count_violations(connection).ok();
    if connection.is_autocommit() {
        return Err(failed("failed to check foreign keys"));
    }
    for migration in pending {
        confined(connection, changes_history, |connection| run_file(connection, &migration.sql))?
            .map_err(|error| failed(format!("{}: {error}", migration.name)))?;
        connection.execute(RECORD, (&migration.name, &migration.checksum, batch))?;
    }
    commit(connection, violations).map_err(|error| {
        let names: Vec<_> = pending.iter().map(|migration| migration.name.as_str()).collect();
        failed(format!("{error} after {}", names.join(", ")))
    })
}

fn commit(connection: &Connection, violations_max: Option<usize>) -> Result<()> {
    if let Some(limit) = violations_max
        && count_violations(connection)? > limit
    {
        return Err(failed("FOREIGN KEY constraint failed"));
    }
    Ok(connection.execute_batch("COMMIT")?)
}

fn run_file(connection: &Connection, sql: &str) -> Result<()> {
    check_text(sql)?;
    let mut batch = Batch::new(connection, sql);
    while let Some(mut statement) = batch.next()? {
        let mut rows = statement.query([])?;
        while rows.next()?.is_some() {}
    }
    Ok(())
}

fn count_violations(connection: &Connection) -> Result<usize> {
    let mut statement = connection.prepare("PRAGMA main.foreign_key_check")?;
    Ok(statement.query([])?.map(|_| Ok(())).count()?)
}

/// Whether an action could alter the table, on which earlier releases depend.
fn changes_history(action: AuthAction<'_>) -> bool {
    match action {
        AuthAction::Insert { table_name }
        | AuthAction::Update { table_name, .. }
        | AuthAction::Delete { table_name }
        | AuthAction::DropTable { table_name }
        | AuthAction::AlterTable { table_name, .. }
        | AuthAction::CreateIndex { table_name, .. }
        | AuthAction::CreateTrigger { table_name, .. }
        | AuthAction::CreateTempTrigger { table_name, .. } => table_name.eq_ignore_ascii_case(TABLE),
        _ => false,
    }
}

/// Records the files of `batch` as reverted, in the copy taken before it.
fn record_reverted(current: &Connection, earlier: &Connection, batch: i64) -> Result<()> {
    earlier.execute_batch(&format!("BEGIN; {CREATE_TABLE}"))?;
    let mut statement =
        current.prepare("SELECT name, checksum FROM main._coracle_migrations WHERE batch = ?")?;
    let mut rows = statement.query([batch])?;
    while let Some(row) = rows.next()? {
        earlier.execute(RECORD, (row.get::<_, String>(0)?, row.get::<_, String>(1)?, 0))?;
    }
    Ok(earlier.execute_batch("COMMIT")?)
}
