//! An authenticated connection to a server.

use std::cell::Cell;
use std::error::Error as _;
use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::TryStreamExt as _;
use parking_lot::Mutex;
use tokio_postgres::Client;
use tokio_postgres::config::{SslMode, SslNegotiation};
use tokio_postgres::error::{DbError, SqlState};
use tokio_util::task::AbortOnDropHandle;

use super::address::{Address, Key};
use super::encode::Parameter;
use super::meter::{Meter, Metered};
use super::types::{self, Column, DbValue, Error, QueryError};
use super::{connection_failed, decode, query_failed, tls};
use crate::Context;
use crate::container::spawn;
use crate::rows::Rows;

/// The memory of a connection's task, TLS state and initial buffers, in bytes.
const SESSION_BYTES: usize = 128 << 10;
/// Maximum memory of a session that is kept for reuse, in bytes. A larger one is closed.
const REUSABLE_BYTES_MAX: u64 = 1 << 20;
/// Maximum time to connect to one server, unless `connect_timeout` is set. The next is then tried.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// `DISCARD ALL`, except that it keeps the statements that tokio-postgres has prepared to look up types. If the
/// guest has prepared one with SQL, the last query returns a second row.
const RESET: &str = "SET SESSION AUTHORIZATION DEFAULT; RESET ROLE; RESET ALL; CLOSE ALL; UNLISTEN *; \
    SELECT pg_catalog.pg_advisory_unlock_all(); DISCARD TEMP; DISCARD SEQUENCES; \
    SELECT name FROM pg_catalog.pg_prepared_statements WHERE from_sql LIMIT 1";

/// Dropping a session closes its connection.
pub(super) struct Session {
    pub(super) key: Arc<Key>,
    client: Client,
    meter: Arc<Mutex<Meter>>,
    driver: AbortOnDropHandle<()>,
    /// Set if the guest has deallocated the client's own statements.
    lacks_statements: bool,
}

impl Session {
    /// Connects to the first of the address's servers that accepts.
    pub(super) async fn connect(context: &Context, address: &Address) -> Result<Self, Error> {
        let timeout = address.config.get_connect_timeout().copied().unwrap_or(CONNECT_TIMEOUT);
        let mut problem = String::new();
        for (host, port) in &address.servers {
            let attempt =
                tokio::time::timeout(timeout, Self::connect_to(context, address, host, *port)).await;
            match attempt.unwrap_or_else(|elapsed| Err(elapsed.into())) {
                Ok(session) => return Ok(session),
                Err(error) => problem = format!("failed to connect to {host}:{port}: {error}"),
            }
        }
        Err(connection_failed(problem))
    }

    async fn connect_to(context: &Context, address: &Address, host: &str, port: u16) -> io::Result<Self> {
        let memory = context.reserve(SESSION_BYTES + address.bytes()).map_err(io::Error::other)?;
        let meter = Arc::new(Mutex::new(Meter::new(memory)));
        let stream = context.container.connect(host, port).await?;
        let (stream, binding) = tls::negotiate(&*context.container, address, host, stream).await?;
        let stream = Metered { stream, binding: Cell::new(Some(binding)), meter: Arc::clone(&meter) };
        // With these settings, tokio-postgres negotiates nothing and still uses the channel binding.
        let mut config = address.config.clone();
        config.ssl_mode(SslMode::Require).ssl_negotiation(SslNegotiation::Direct);
        let (client, mut connection) = config
            .connect_raw(stream, tls::Negotiated)
            .await
            .map_err(|error| io::Error::other(describe(&error)))?;
        // Awaiting the connection instead would write the server's notices to the node's log.
        let driver =
            async move { while let Some(Ok(_)) = poll_fn(|cx| connection.poll_message(cx)).await {} };
        let driver = spawn(&*context.container, Box::pin(driver));
        Ok(Self { key: Arc::clone(&address.key), client, meter, driver, lacks_statements: false })
    }

    /// Runs a statement, adds its rows to `result`, and returns how many it affected. `bytes` is the size of the
    /// statement and its parameters.
    pub(super) async fn run(
        &mut self,
        sql: &str,
        parameters: Vec<Parameter>,
        bytes: usize,
        result: Option<&mut Rows<Column, DbValue>>,
    ) -> Result<u64, Error> {
        self.meter.lock().begin_phase();
        self.meter.lock().add_message(bytes as u64).map_err(query_failed)?;
        let outcome = self.exchange(sql, parameters, result).await;
        // The cache would grow without being charged.
        self.client.clear_type_cache();
        self.meter.lock().begin_phase();
        if let Err(Error::QueryFailed(QueryError::DbError(error))) = &outcome {
            self.lacks_statements |= error.code == SqlState::INVALID_SQL_STATEMENT_NAME.code();
        }
        outcome
    }

    async fn exchange(
        &self,
        sql: &str,
        parameters: Vec<Parameter>,
        mut result: Option<&mut Rows<Column, DbValue>>,
    ) -> Result<u64, Error> {
        let statement = self.client.prepare(sql).await.map_err(|error| self.failed(&error))?;
        if let Some(result) = &mut result {
            result.columns = decode::columns(statement.columns(), &mut result.memory)?;
        }
        self.meter.lock().begin_rows();
        let rows =
            self.client.query_raw(&statement, parameters).await.map_err(|error| self.failed(&error))?;
        let mut rows = pin!(rows);
        while let Some(row) = rows.try_next().await.map_err(|error| self.failed(&error))? {
            if let Some(result) = &mut result {
                // Only closing the connection stops the remaining rows.
                let values = decode::row(&row, &mut result.memory).inspect_err(|_| self.driver.abort())?;
                result.rows.push(values);
            }
        }
        Ok(rows.rows_affected().unwrap_or(0))
    }

    /// Discards the session's state. Returns whether it is now like a new one.
    pub(super) async fn reset(&self) -> bool {
        if self.lacks_statements || self.meter.lock().charged_bytes() > REUSABLE_BYTES_MAX {
            return false;
        }
        self.meter.lock().begin_phase();
        let Ok(replies) = self.client.simple_query(RESET).await else { return false };
        let rows = replies
            .iter()
            .filter(|reply| matches!(reply, tokio_postgres::SimpleQueryMessage::Row(_)))
            .count();
        rows == 1 && self.meter.lock().is_outside_transaction()
    }

    pub(super) fn is_closed(&self) -> bool {
        self.client.is_closed()
    }

    fn failed(&self, error: &tokio_postgres::Error) -> Error {
        match (error.as_db_error(), &self.meter.lock().failure) {
            (Some(error), _) => Error::QueryFailed(QueryError::DbError(db_error(error))),
            (None, Some(failure)) => query_failed(format!("closed the connection: {failure}")),
            (None, None) => query_failed(describe(error)),
        }
    }
}

/// Formats an error with its cause, which `Display` omits.
fn describe(error: &tokio_postgres::Error) -> String {
    error.source().map_or_else(|| error.to_string(), |cause| format!("{error}: {cause}"))
}

fn db_error(error: &DbError) -> types::DbError {
    let line = error.line().map(|line| line.to_string());
    // The names are Spin's.
    let extras = [
        ("column", error.column()),
        ("constraint", error.constraint()),
        ("routine", error.routine()),
        ("hint", error.hint()),
        ("table", error.table()),
        ("datatype", error.datatype()),
        ("schema", error.schema()),
        ("file", error.file()),
        ("line", line.as_deref()),
        ("where_", error.where_()),
    ];
    let extras = extras.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?.to_owned())));
    types::DbError {
        as_text: format!("{error} (SQLSTATE {})", error.code().code()),
        severity: error.severity().to_owned(),
        code: error.code().code().to_owned(),
        message: error.message().to_owned(),
        detail: error.detail().map(str::to_owned),
        extras: extras.collect(),
    }
}
