//! An open database. Everything here blocks.

use std::fs::File;
use std::io;
use std::sync::Arc;

use coracle_file_quota::VolumeQuota;
use coracle_util::budget::Reservation;
use rusqlite::fallible_iterator::FallibleIterator as _;
use rusqlite::types::{Value, ValueRef};
use rusqlite::{Batch, Connection, OpenFlags, TransactionState, params_from_iter};

use super::control::Control;
use super::descriptors::{self, Descriptors};
use super::heap::{self, Heap};
use super::{Error, policy, quota, vfs};
use crate::files::PrivateFile;
use crate::rows::{ResultMemory, Rows};

/// Appended to a file's name, so that no database can be named like another's journal.
pub const SUFFIX: &str = ".sqlite";

pub(super) struct Database {
    pub(super) connection: Connection,
    /// Whether [`policy::restrict_file`] has succeeded. It needs a lock, so it is retried with the first statement.
    is_restricted: bool,
    pub(super) heap: Heap,
    pub(super) quota: VolumeQuota,
    /// Keeps the connection's path valid, so it must be dropped after the connection.
    _directory: File,
    pub(super) files: Descriptors,
}

/// What a connection's latest statements did.
#[derive(Clone, Copy, Default)]
pub(super) struct Counters {
    pub(super) last_insert_rowid: i64,
    pub(super) changes: u64,
}

impl Database {
    /// Opens or creates a database.
    pub(super) fn open(file: PrivateFile, files: Reservation) -> Result<Self, Error> {
        let PrivateFile { path, directory, quota } = file;
        if descriptors::metadata(&path, &directory)
            .is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
        {
            // The database and its journal.
            for _ in 0..2 {
                quota.expect_file(&directory).map_err(io::Error::from)?;
            }
        }

        let heap = Heap::new(files.budget())?;
        let flags = OpenFlags::SQLITE_OPEN_READ_WRITE
            | OpenFlags::SQLITE_OPEN_CREATE
            | OpenFlags::SQLITE_OPEN_NO_MUTEX;
        let vfs = vfs::name()?;
        let connection = heap.run(Arc::default(), || -> Result<Connection, Error> {
            // rusqlite's message includes the host path.
            let mut connection = Connection::open_with_flags_and_vfs(&path, flags, vfs).map_err(|error| {
                let cause = error.sqlite_error().map(ToString::to_string).unwrap_or_default();
                Error::Other(format!("failed to open the database: {cause}"))
            })?;
            policy::restrict_connection(&mut connection)?;
            Ok(connection)
        })?;
        let files = Descriptors::new(&path, &directory, files)?;
        Ok(Self { connection, is_restricted: false, heap, quota, _directory: directory, files })
    }

    /// Runs one statement until it is complete or stopped.
    pub(super) fn execute(
        &mut self,
        sql: &str,
        parameters: &[Value],
        memory: ResultMemory,
        control: Arc<Control>,
    ) -> Result<Rows<String, Value>, Error> {
        let Self { connection, is_restricted, heap, files, quota, .. } = self;
        let _counted = quota::Scope::enter(quota);
        heap.run(control, || {
            if !*is_restricted {
                policy::restrict_file(connection)?;
                *is_restricted = true;
            }
            let result = query(connection, sql, parameters, memory);
            // During maintenance, a new transaction is rolled back and retried. Waiting any later would deadlock once
            // it has read, or block readers while it commits.
            if !files.admit(!connection.is_autocommit()) {
                connection.execute_batch("ROLLBACK")?;
                return Err(Error::Locked);
            }
            match result {
                // The writer that holds the lock waits for this reader, so retrying would deadlock.
                Err(Error::Locked)
                    if connection.transaction_state(Some("main"))? == TransactionState::Read =>
                {
                    Err(Error::Other(Error::Locked.to_string()))
                }
                result => result,
            }
        })
    }

    pub(super) fn counters(&self) -> Counters {
        Counters {
            last_insert_rowid: self.connection.last_insert_rowid(),
            changes: self.connection.changes(),
        }
    }

    pub(super) fn is_in_transaction(&self) -> bool {
        !self.connection.is_autocommit()
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        // Closing the connection would roll back too, but would not release the journal from the quota.
        if self.is_in_transaction() {
            let _counted = quota::Scope::enter(&self.quota);
            let _ = self.connection.execute_batch("ROLLBACK");
        }
    }
}

fn query(
    connection: &Connection,
    sql: &str,
    parameters: &[Value],
    mut memory: ResultMemory,
) -> Result<Rows<String, Value>, Error> {
    // `Connection::prepare` recurses once for each further statement, which could overflow the stack.
    let mut batch = Batch::new(connection, sql);
    let Some(mut statement) = batch.next()? else {
        return Ok(Rows { columns: Vec::new(), rows: Vec::new(), memory });
    };
    if !matches!(batch.next(), Ok(None)) {
        return Err(Error::Other("invalid SQL: expected a single statement".to_owned()));
    }
    let mut rows = Vec::new();
    let mut cursor = statement.query(params_from_iter(parameters))?;
    while let Some(row) = cursor.next()? {
        memory.add_item(0)?;
        let mut values = Vec::new();
        for index in 0..AsRef::<rusqlite::Statement<'_>>::as_ref(row).column_count() {
            let value = heap::exempt(|| row.get_ref(index))?;
            memory.add_item(content_bytes(value))?;
            values.push(to_owned(value)?);
        }
        values.shrink_to_fit();
        rows.push(values);
    }
    drop(cursor);
    // Running the statement changes its columns if another connection has altered the schema.
    let mut columns = Vec::new();
    for index in 0..statement.column_count() {
        let name = statement.column_name(index)?;
        memory.add_item(name.len())?;
        columns.push(name.to_owned());
    }
    Ok(Rows { columns, rows, memory })
}

/// The length of a text or blob.
pub(super) fn content_bytes(value: ValueRef<'_>) -> usize {
    match value {
        ValueRef::Text(bytes) | ValueRef::Blob(bytes) => bytes.len(),
        _ => 0,
    }
}

/// Copies a value. Text must be UTF-8.
pub(super) fn to_owned(value: ValueRef<'_>) -> rusqlite::Result<Value> {
    Ok(match value {
        ValueRef::Null => Value::Null,
        ValueRef::Integer(number) => Value::Integer(number),
        ValueRef::Real(number) => Value::Real(number),
        ValueRef::Text(text) => {
            let text = std::str::from_utf8(text)
                .map_err(|error| rusqlite::Error::UserFunctionError(error.into()))?;
            Value::Text(text.to_owned())
        }
        ValueRef::Blob(bytes) => Value::Blob(bytes.to_vec()),
    })
}
