//! `spin:sqlite/sqlite@3.1.0`.

use std::sync::Arc;

use rusqlite::types::Value;
use wasmtime::component::{Accessor, Linker, Resource};

use self::generated::spin::sqlite::sqlite as wit;
use super::{Connection, Error};
use crate::context::{HasView, caller, look_up};
use crate::rows::Streamed;
use crate::{CapabilitiesView, View};

mod generated {
    wasmtime::component::bindgen!({
        path: "wit/spin-sqlite-3.1.0.wit",
        world: "imports",
        imports: { default: async | trappable },
        with: { "spin:sqlite/sqlite.connection": crate::sqlite::Connection },
    });
}

type Outcome<T> = wasmtime::Result<Result<T, wit::Error>>;

pub(super) fn add_to_linker<T: CapabilitiesView>(linker: &mut Linker<T>) -> wasmtime::Result<()> {
    wit::add_to_linker::<T, HasView>(linker, T::capabilities)
}

impl wit::Host for View<'_> {}

impl wit::HostConnection for View<'_> {
    async fn open(&mut self, name: String) -> Outcome<Resource<Connection>> {
        match Connection::open(Arc::clone(self.context), self.grants, &name).await {
            Ok(connection) => Ok(Ok(self.table.push(connection)?)),
            Err(error) => Ok(Err(error_to_wit(error))),
        }
    }

    async fn execute(
        &mut self,
        this: Resource<Connection>,
        sql: String,
        parameters: Vec<wit::Value>,
    ) -> Outcome<wit::QueryResult> {
        let connection = self.table.get(&this)?.clone();
        let result = connection.execute(sql, parameters.into_iter().map(value_from_wit).collect()).await;
        Ok(result.map_err(error_to_wit).map(|result| wit::QueryResult {
            columns: result.columns,
            rows: result.rows.into_iter().map(row_to_wit).collect(),
        }))
    }

    async fn last_insert_rowid(&mut self, this: Resource<Connection>) -> wasmtime::Result<i64> {
        Ok(self.table.get(&this)?.counters().last_insert_rowid)
    }

    async fn changes(&mut self, this: Resource<Connection>) -> wasmtime::Result<u64> {
        Ok(self.table.get(&this)?.counters().changes)
    }

    async fn drop(&mut self, this: Resource<Connection>) -> wasmtime::Result<()> {
        self.table.delete(this)?;
        Ok(())
    }
}

impl<T: Send> wit::HostConnectionWithStore<T> for HasView {
    async fn open_async(store: &Accessor<T, Self>, name: String) -> Outcome<Resource<Connection>> {
        let (context, grants) = caller(store);
        match Connection::open(context, &grants, &name).await {
            Ok(connection) => Ok(Ok(store.with(|mut store| store.get().table.push(connection))?)),
            Err(error) => Ok(Err(error_to_wit(error))),
        }
    }

    async fn execute_async(
        store: &Accessor<T, Self>,
        this: Resource<Connection>,
        sql: String,
        parameters: Vec<wit::Value>,
    ) -> Outcome<Streamed<String, wit::RowResult, wit::Error>> {
        let connection = look_up(store, &this)?;
        let parameters = parameters.into_iter().map(value_from_wit).collect();
        match connection.execute(sql, parameters).await {
            Ok(result) => store.with(|store| result.into_stream(store, row_to_wit)).map(Ok),
            Err(error) => Ok(Err(error_to_wit(error))),
        }
    }

    async fn last_insert_rowid_async(
        store: &Accessor<T, Self>,
        this: Resource<Connection>,
    ) -> wasmtime::Result<i64> {
        Ok(store.with(|mut store| store.get().table.get(&this).map(Connection::counters))?.last_insert_rowid)
    }

    async fn changes_async(store: &Accessor<T, Self>, this: Resource<Connection>) -> wasmtime::Result<u64> {
        Ok(store.with(|mut store| store.get().table.get(&this).map(Connection::counters))?.changes)
    }
}

fn value_from_wit(value: wit::Value) -> Value {
    match value {
        wit::Value::Integer(number) => Value::Integer(number),
        wit::Value::Real(number) => Value::Real(number),
        wit::Value::Text(text) => Value::Text(text),
        wit::Value::Blob(bytes) => Value::Blob(bytes),
        wit::Value::Null => Value::Null,
    }
}

fn row_to_wit(row: Vec<Value>) -> wit::RowResult {
    let convert = |value| match value {
        Value::Integer(number) => wit::Value::Integer(number),
        Value::Real(number) => wit::Value::Real(number),
        Value::Text(text) => wit::Value::Text(text),
        Value::Blob(bytes) => wit::Value::Blob(bytes),
        Value::Null => wit::Value::Null,
    };
    wit::RowResult { values: row.into_iter().map(convert).collect() }
}

fn error_to_wit(error: Error) -> wit::Error {
    match error {
        Error::NoSuchDatabase => wit::Error::NoSuchDatabase,
        Error::AccessDenied => wit::Error::AccessDenied,
        Error::Full => wit::Error::DatabaseFull,
        Error::Locked | Error::Corrupt(_) | Error::Other(_) => wit::Error::Io(error.to_string()),
    }
}
