//! `fermyon:spin/redis@2.0.0`.

use std::sync::Arc;

use wasmtime::component::{Linker, Resource};

use super::{Element, Error, Session};
use crate::context::HasView;
use crate::{CapabilitiesView, View};

mod generated {
    wasmtime::component::bindgen!({
        path: "wit/fermyon-spin-redis.wit",
        world: "fermyon:spin/imports",
        imports: { default: async | trappable },
        with: { "fermyon:spin/redis.connection": crate::redis::Session },
    });
}

use generated::fermyon::spin::redis::{self as wit, RedisParameter, RedisResult};

type Outcome<T> = wasmtime::Result<Result<T, wit::Error>>;

pub(super) fn add_to_linker<T: CapabilitiesView>(linker: &mut Linker<T>) -> wasmtime::Result<()> {
    wit::add_to_linker::<T, HasView>(linker, T::capabilities)
}

impl wit::Host for View<'_> {}

impl wit::HostConnection for View<'_> {
    async fn open(&mut self, address: String) -> Outcome<Resource<Session>> {
        match Session::open(Arc::clone(self.context), self.grants, address).await {
            Ok(session) => Ok(Ok(self.table.push(session)?)),
            Err(error) => Ok(Err(to_error(error))),
        }
    }

    async fn publish(&mut self, this: Resource<Session>, channel: String, payload: Vec<u8>) -> Outcome<()> {
        let session = self.table.get(&this)?.clone();
        Ok(session.publish(channel, payload).await.map_err(to_error))
    }

    async fn get(&mut self, this: Resource<Session>, key: String) -> Outcome<Option<Vec<u8>>> {
        let session = self.table.get(&this)?.clone();
        Ok(session.get(key).await.map_err(to_error))
    }

    async fn set(&mut self, this: Resource<Session>, key: String, value: Vec<u8>) -> Outcome<()> {
        let session = self.table.get(&this)?.clone();
        Ok(session.set(key, value).await.map_err(to_error))
    }

    async fn incr(&mut self, this: Resource<Session>, key: String) -> Outcome<i64> {
        let session = self.table.get(&this)?.clone();
        Ok(session.increment(key).await.map_err(to_error))
    }

    async fn del(&mut self, this: Resource<Session>, keys: Vec<String>) -> Outcome<u32> {
        let session = self.table.get(&this)?.clone();
        Ok(session.delete(keys).await.map_err(to_error))
    }

    async fn sadd(&mut self, this: Resource<Session>, key: String, values: Vec<String>) -> Outcome<u32> {
        let session = self.table.get(&this)?.clone();
        Ok(session.add_members(key, values).await.map_err(to_error))
    }

    async fn smembers(&mut self, this: Resource<Session>, key: String) -> Outcome<Vec<String>> {
        let session = self.table.get(&this)?.clone();
        Ok(session.members(key).await.map_err(to_error))
    }

    async fn srem(&mut self, this: Resource<Session>, key: String, values: Vec<String>) -> Outcome<u32> {
        let session = self.table.get(&this)?.clone();
        Ok(session.remove_members(key, values).await.map_err(to_error))
    }

    async fn execute(
        &mut self,
        this: Resource<Session>,
        command: String,
        arguments: Vec<RedisParameter>,
    ) -> Outcome<Vec<RedisResult>> {
        let session = self.table.get(&this)?.clone();
        let arguments = arguments.into_iter().map(to_bytes).collect();
        let reply = session.execute(command, arguments).await;
        Ok(reply.map(|elements| elements.into_iter().map(to_result).collect()).map_err(to_error))
    }

    async fn drop(&mut self, this: Resource<Session>) -> wasmtime::Result<()> {
        self.table.delete(this)?;
        Ok(())
    }
}

fn to_bytes(parameter: RedisParameter) -> Vec<u8> {
    match parameter {
        RedisParameter::Int64(number) => number.to_string().into_bytes(),
        RedisParameter::Binary(bytes) => bytes,
    }
}

fn to_result(element: Element) -> RedisResult {
    match element {
        Element::Nil => RedisResult::Nil,
        Element::Status(status) => RedisResult::Status(status),
        Element::Integer(number) => RedisResult::Int64(number),
        Element::Binary(bytes) => RedisResult::Binary(bytes),
    }
}

fn to_error(error: Error) -> wit::Error {
    match error {
        Error::InvalidAddress => wit::Error::InvalidAddress,
        Error::TooManyConnections => wit::Error::TooManyConnections,
        Error::WrongType => wit::Error::TypeError,
        Error::Rejected(message) | Error::Other(message) => wit::Error::Other(message),
    }
}
