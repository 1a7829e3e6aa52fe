//! Connections to PostgreSQL servers that guests choose.
//!
//! The types of the newest interface version are used throughout, and the older versions convert them.

mod address;
mod decode;
mod encode;
mod meter;
mod pool;
mod session;
#[cfg(test)]
mod tests;
mod tls;
mod v2;
mod v3;
mod v4;

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, OwnedSemaphorePermit};
use wasmtime::component::Linker;

use self::address::Address;
use self::pool::Pool;
use self::session::Session;
use self::types::{Column, DbValue, Error, ParameterValue, QueryError};
use self::v4::generated::spin::postgres::postgres as types;
use crate::rows::{ResultMemory, Rows};
use crate::trace::TracedCall;
use crate::{CapabilitiesView, Context, Grants};

/// Maximum time to open a connection, including the wait for a free one. Opening then fails.
const OPEN_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum duration of a statement. The connection is then closed.
const STATEMENT_TIMEOUT: Duration = Duration::from_secs(300);

pub(crate) fn add_to_linker<T: CapabilitiesView>(linker: &mut Linker<T>) -> wasmtime::Result<()> {
    v2::add_to_linker(linker)?;
    v3::add_to_linker(linker)?;
    if linker.engine().get_concurrency_support() {
        v4::add_to_linker(linker)?;
    }
    Ok(())
}

/// A guest's connection. Dropping the last clone returns it to the pool.
#[derive(Clone)]
pub struct Connection(Arc<Lease>);

struct Lease {
    context: Arc<Context>,
    /// `None` after a statement was abandoned, which closes the session.
    session: Mutex<Option<Session>>,
    _permit: OwnedSemaphorePermit,
}

impl Connection {
    /// Connects to `address`. With `ca`, only those PEM certificates are trusted.
    async fn open(
        context: Arc<Context>,
        grants: &Grants,
        address: String,
        ca: Option<String>,
    ) -> Result<Self, Error> {
        let address = Address::parse(address, ca, grants).map_err(Error::ConnectionFailed)?;
        let _memory = context.reserve(address.bytes()).map_err(connection_failed)?;
        let open = async {
            let permit = context.state::<Pool>().permit().await.map_err(connection_failed)?;
            let session = match context.state::<Pool>().take(&address.key).await {
                Some(session) => session,
                None => Session::connect(&context, &address).await?,
            };
            Ok::<_, Error>((permit, session))
        };
        let (permit, session) = tokio::time::timeout(OPEN_TIMEOUT, open).await.map_err(|_| {
            connection_failed(format!("failed to get a connection within {OPEN_TIMEOUT:?}"))
        })??;
        Ok(Self(Arc::new(Lease { context, session: Mutex::new(Some(session)), _permit: permit })))
    }

    /// Runs a statement and returns its rows.
    async fn query(
        &self,
        sql: String,
        parameters: Vec<ParameterValue>,
    ) -> Result<Rows<Column, DbValue>, Error> {
        let memory = ResultMemory::new(self.0.context.budget());
        let mut result = Rows { columns: Vec::new(), rows: Vec::new(), memory };
        self.run(sql, parameters, Some(&mut result)).await?;
        Ok(result)
    }

    /// Runs a statement and returns the number of affected rows.
    async fn execute(&self, sql: String, parameters: Vec<ParameterValue>) -> Result<u64, Error> {
        self.run(sql, parameters, None).await
    }

    async fn run(
        &self,
        sql: String,
        parameters: Vec<ParameterValue>,
        result: Option<&mut Rows<Column, DbValue>>,
    ) -> Result<u64, Error> {
        let bytes = sql.len() + parameters.iter().map(encode::memory_bytes).sum::<usize>();
        let _memory = self.0.context.reserve(bytes).map_err(query_failed)?;
        let parameters = parameters.into_iter().map(encode::parameter).collect::<Result<Vec<_>, _>>();
        let parameters = parameters.map_err(|error| Error::BadParameter(error.to_string()))?;
        let operation = if result.is_some() { "query" } else { "execute" };
        let call = TracedCall::start(&self.0.context, "postgresql", operation, None);
        let mut slot = self.0.session.lock().await;
        // Taking the session closes it if this future is dropped or times out.
        let mut session = slot.take().ok_or_else(|| connection_failed("the connection is closed"))?;
        let outcome = tokio::time::timeout(STATEMENT_TIMEOUT, session.run(&sql, parameters, bytes, result))
            .await
            .map_err(|_| query_failed(format!("the statement timed out after {STATEMENT_TIMEOUT:?}")))?;
        *slot = Some(session);
        call.end(outcome)
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        if let Some(session) = self.session.get_mut().take() {
            self.context.state::<Pool>().put(session);
        }
    }
}

fn connection_failed(cause: impl ToString) -> Error {
    Error::ConnectionFailed(cause.to_string())
}

fn query_failed(cause: impl ToString) -> Error {
    Error::QueryFailed(QueryError::Text(cause.to_string()))
}
