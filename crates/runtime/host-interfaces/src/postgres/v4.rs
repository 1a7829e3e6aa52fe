//! `spin:postgres/postgres@4.2.0`.

use std::sync::Arc;

use coracle_util::budget::Reservation;
use wasmtime::component::{Accessor, Linker, Resource};

use super::types::{self as wit, Column, Error, ParameterValue, Row, RowSet};
use super::{Connection, tls};
use crate::context::{HasView, caller, look_up};
use crate::rows::Streamed;
use crate::{CapabilitiesView, View};

pub(super) mod generated {
    wasmtime::component::bindgen!({
        path: "wit/spin-postgres-4.2.0.wit",
        world: "imports",
        imports: { default: async | trappable },
        with: {
            "spin:postgres/postgres.connection": crate::postgres::Connection,
            "spin:postgres/postgres.connection-builder": crate::postgres::v4::Builder,
        },
    });
}

type Outcome<T> = wasmtime::Result<Result<T, Error>>;

/// The options of a connection that is not open yet.
pub struct Builder {
    address: String,
    ca: Option<String>,
    memory: Reservation,
}

impl Builder {
    fn options(&self) -> (String, Option<String>) {
        (self.address.clone(), self.ca.clone())
    }
}

pub(super) fn add_to_linker<T: CapabilitiesView>(linker: &mut Linker<T>) -> wasmtime::Result<()> {
    wit::add_to_linker::<T, HasView>(linker, T::capabilities)
}

impl wit::Host for View<'_> {}

impl wit::HostConnectionBuilder for View<'_> {
    async fn new(&mut self, address: String) -> wasmtime::Result<Resource<Builder>> {
        let memory = self.context.reserve(size_of::<Builder>() + address.len())?;
        Ok(self.table.push(Builder { address, ca: None, memory })?)
    }

    async fn set_ca_root(&mut self, this: Resource<Builder>, ca: String) -> Outcome<()> {
        if let Err(error) = tls::config_trusting(&ca) {
            return Ok(Err(Error::Other(error.to_string())));
        }
        let builder = self.table.get_mut(&this)?;
        let charged = builder.memory.resize((size_of::<Builder>() + builder.address.len() + ca.len()) as u64);
        Ok(charged.map(|()| builder.ca = Some(ca)).map_err(|error| Error::Other(error.to_string())))
    }

    async fn build(&mut self, this: Resource<Builder>) -> Outcome<Resource<Connection>> {
        let (address, ca) = self.table.get(&this)?.options();
        open(self, address, ca).await
    }

    async fn drop(&mut self, this: Resource<Builder>) -> wasmtime::Result<()> {
        self.table.delete(this)?;
        Ok(())
    }
}

impl<T: Send> wit::HostConnectionBuilderWithStore<T> for HasView {
    async fn build_async(
        store: &Accessor<T, Self>,
        this: Resource<Builder>,
    ) -> Outcome<Resource<Connection>> {
        let (address, ca) = store.with(|mut store| store.get().table.get(&this).map(Builder::options))?;
        open_concurrently(store, address, ca).await
    }
}

impl wit::HostConnection for View<'_> {
    async fn open(&mut self, address: String) -> Outcome<Resource<Connection>> {
        open(self, address, None).await
    }

    async fn query(
        &mut self,
        this: Resource<Connection>,
        sql: String,
        parameters: Vec<ParameterValue>,
    ) -> Outcome<RowSet> {
        let connection = self.table.get(&this)?.clone();
        let result = connection.query(sql, parameters).await;
        Ok(result.map(|result| RowSet { columns: result.columns, rows: result.rows }))
    }

    async fn execute(
        &mut self,
        this: Resource<Connection>,
        sql: String,
        parameters: Vec<ParameterValue>,
    ) -> Outcome<u64> {
        let connection = self.table.get(&this)?.clone();
        Ok(connection.execute(sql, parameters).await)
    }

    async fn drop(&mut self, this: Resource<Connection>) -> wasmtime::Result<()> {
        self.table.delete(this)?;
        Ok(())
    }
}

impl<T: Send> wit::HostConnectionWithStore<T> for HasView {
    async fn open_async(store: &Accessor<T, Self>, address: String) -> Outcome<Resource<Connection>> {
        open_concurrently(store, address, None).await
    }

    async fn query_async(
        store: &Accessor<T, Self>,
        this: Resource<Connection>,
        sql: String,
        parameters: Vec<ParameterValue>,
    ) -> Outcome<Streamed<Column, Row, Error>> {
        let connection = look_up(store, &this)?;
        match connection.query(sql, parameters).await {
            Ok(result) => store.with(|store| result.into_stream(store, std::convert::identity)).map(Ok),
            Err(error) => Ok(Err(error)),
        }
    }

    async fn execute_async(
        store: &Accessor<T, Self>,
        this: Resource<Connection>,
        sql: String,
        parameters: Vec<ParameterValue>,
    ) -> Outcome<u64> {
        let connection = look_up(store, &this)?;
        Ok(connection.execute(sql, parameters).await)
    }
}

async fn open(view: &mut View<'_>, address: String, ca: Option<String>) -> Outcome<Resource<Connection>> {
    match Connection::open(Arc::clone(view.context), view.grants, address, ca).await {
        Ok(connection) => Ok(Ok(view.table.push(connection)?)),
        Err(error) => Ok(Err(error)),
    }
}

async fn open_concurrently<T: Send + 'static>(
    store: &Accessor<T, HasView>,
    address: String,
    ca: Option<String>,
) -> Outcome<Resource<Connection>> {
    let (context, grants) = caller(store);
    match Connection::open(context, &grants, address, ca).await {
        Ok(connection) => Ok(Ok(store.with(|mut store| store.get().table.push(connection))?)),
        Err(error) => Ok(Err(error)),
    }
}
