//! `spin:postgres/postgres@3.0.0`.

use std::sync::Arc;

use wasmtime::component::{Linker, Resource};

use self::generated::spin::postgres::postgres as wit;
use super::Connection;
use super::types::{self, DbDataType, DbValue, ParameterValue};
use crate::context::HasView;
use crate::{CapabilitiesView, View};

mod generated {
    wasmtime::component::bindgen!({
        path: "wit/spin-postgres-3.0.0.wit",
        world: "imports",
        imports: { default: async | trappable },
        with: { "spin:postgres/postgres.connection": crate::postgres::Connection },
    });
}

type Outcome<T> = wasmtime::Result<Result<T, wit::Error>>;

pub(super) fn add_to_linker<T: CapabilitiesView>(linker: &mut Linker<T>) -> wasmtime::Result<()> {
    wit::add_to_linker::<T, HasView>(linker, T::capabilities)
}

impl wit::Host for View<'_> {}

impl wit::HostConnection for View<'_> {
    async fn open(&mut self, address: String) -> Outcome<Resource<Connection>> {
        match Connection::open(Arc::clone(self.context), self.grants, address, None).await {
            Ok(connection) => Ok(Ok(self.table.push(connection)?)),
            Err(error) => Ok(Err(error_to_wit(error))),
        }
    }

    async fn query(
        &mut self,
        this: Resource<Connection>,
        sql: String,
        parameters: Vec<wit::ParameterValue>,
    ) -> Outcome<wit::RowSet> {
        let connection = self.table.get(&this)?.clone();
        let parameters = parameters.into_iter().map(parameter_from_wit).collect();
        Ok(connection.query(sql, parameters).await.map_err(error_to_wit).map(|result| wit::RowSet {
            columns: result.columns.into_iter().map(column_to_wit).collect(),
            rows: result.rows.into_iter().map(|row| row.into_iter().map(value_to_wit).collect()).collect(),
        }))
    }

    async fn execute(
        &mut self,
        this: Resource<Connection>,
        sql: String,
        parameters: Vec<wit::ParameterValue>,
    ) -> Outcome<u64> {
        let connection = self.table.get(&this)?.clone();
        let parameters = parameters.into_iter().map(parameter_from_wit).collect();
        Ok(connection.execute(sql, parameters).await.map_err(error_to_wit))
    }

    async fn drop(&mut self, this: Resource<Connection>) -> wasmtime::Result<()> {
        self.table.delete(this)?;
        Ok(())
    }
}

fn parameter_from_wit(parameter: wit::ParameterValue) -> ParameterValue {
    match parameter {
        wit::ParameterValue::Boolean(value) => ParameterValue::Boolean(value),
        wit::ParameterValue::Int8(value) => ParameterValue::Int8(value),
        wit::ParameterValue::Int16(value) => ParameterValue::Int16(value),
        wit::ParameterValue::Int32(value) => ParameterValue::Int32(value),
        wit::ParameterValue::Int64(value) => ParameterValue::Int64(value),
        wit::ParameterValue::Floating32(value) => ParameterValue::Floating32(value),
        wit::ParameterValue::Floating64(value) => ParameterValue::Floating64(value),
        wit::ParameterValue::Str(value) => ParameterValue::Str(value),
        wit::ParameterValue::Binary(value) => ParameterValue::Binary(value),
        wit::ParameterValue::Date(value) => ParameterValue::Date(value),
        wit::ParameterValue::Time(value) => ParameterValue::Time(value),
        wit::ParameterValue::Datetime(value) => ParameterValue::Datetime(value),
        wit::ParameterValue::Timestamp(value) => ParameterValue::Timestamp(value),
        wit::ParameterValue::DbNull => ParameterValue::DbNull,
    }
}

fn value_to_wit(value: DbValue) -> wit::DbValue {
    match value {
        DbValue::Boolean(value) => wit::DbValue::Boolean(value),
        DbValue::Int8(value) => wit::DbValue::Int8(value),
        DbValue::Int16(value) => wit::DbValue::Int16(value),
        DbValue::Int32(value) => wit::DbValue::Int32(value),
        DbValue::Int64(value) => wit::DbValue::Int64(value),
        DbValue::Floating32(value) => wit::DbValue::Floating32(value),
        DbValue::Floating64(value) => wit::DbValue::Floating64(value),
        DbValue::Str(value) => wit::DbValue::Str(value),
        DbValue::Binary(value) => wit::DbValue::Binary(value),
        DbValue::Date(value) => wit::DbValue::Date(value),
        DbValue::Time(value) => wit::DbValue::Time(value),
        DbValue::Datetime(value) => wit::DbValue::Datetime(value),
        DbValue::Timestamp(value) => wit::DbValue::Timestamp(value),
        DbValue::DbNull => wit::DbValue::DbNull,
        _ => wit::DbValue::Unsupported,
    }
}

fn column_to_wit(column: types::Column) -> wit::Column {
    let data_type = match column.data_type {
        DbDataType::Boolean => wit::DbDataType::Boolean,
        DbDataType::Int8 => wit::DbDataType::Int8,
        DbDataType::Int16 => wit::DbDataType::Int16,
        DbDataType::Int32 => wit::DbDataType::Int32,
        DbDataType::Int64 => wit::DbDataType::Int64,
        DbDataType::Floating32 => wit::DbDataType::Floating32,
        DbDataType::Floating64 => wit::DbDataType::Floating64,
        DbDataType::Str => wit::DbDataType::Str,
        DbDataType::Binary => wit::DbDataType::Binary,
        DbDataType::Date => wit::DbDataType::Date,
        DbDataType::Time => wit::DbDataType::Time,
        DbDataType::Datetime => wit::DbDataType::Datetime,
        DbDataType::Timestamp => wit::DbDataType::Timestamp,
        _ => wit::DbDataType::Other,
    };
    wit::Column { name: column.name, data_type }
}

fn error_to_wit(error: types::Error) -> wit::Error {
    match error {
        types::Error::ConnectionFailed(text) => wit::Error::ConnectionFailed(text),
        types::Error::BadParameter(text) => wit::Error::BadParameter(text),
        types::Error::QueryFailed(types::QueryError::Text(text)) => wit::Error::QueryFailed(text),
        types::Error::QueryFailed(types::QueryError::DbError(error)) => {
            wit::Error::QueryFailed(error.as_text)
        }
        types::Error::ValueConversionFailed(text) => wit::Error::ValueConversionFailed(text),
        types::Error::Other(text) => wit::Error::Other(text),
    }
}
