//! `spin:redis/redis@3.0.0`, whose functions are asynchronous.

use wasmtime::component::{Accessor, Linker, Resource};

use super::{Element, Error, Session};
use crate::context::{HasView, caller, look_up};
use crate::{CapabilitiesView, View};

mod generated {
    wasmtime::component::bindgen!({
        path: "wit/spin-redis-3.0.0.wit",
        world: "spin:redis/imports",
        imports: { default: trappable },
        with: { "spin:redis/redis.connection": crate::redis::Session },
    });
}

use generated::spin::redis::redis::{self as wit, RedisParameter, RedisResult};

type Outcome<T> = wasmtime::Result<Result<T, wit::Error>>;

pub(super) fn add_to_linker<T: CapabilitiesView>(linker: &mut Linker<T>) -> wasmtime::Result<()> {
    wit::add_to_linker::<T, HasView>(linker, T::capabilities)
}

impl wit::Host for View<'_> {}

impl wit::HostConnection for View<'_> {
    fn drop(&mut self, this: Resource<Session>) -> wasmtime::Result<()> {
        self.table.delete(this)?;
        Ok(())
    }
}

impl<T: Send> wit::HostConnectionWithStore<T> for HasView {
    async fn open(store: &Accessor<T, Self>, address: String) -> Outcome<Resource<Session>> {
        let (context, grants) = caller(store);
        match Session::open(context, &grants, address).await {
            Ok(session) => Ok(Ok(store.with(|mut store| store.get().table.push(session))?)),
            Err(error) => Ok(Err(to_error(error))),
        }
    }

    async fn publish(
        store: &Accessor<T, Self>,
        this: Resource<Session>,
        channel: String,
        payload: Vec<u8>,
    ) -> Outcome<()> {
        let session = look_up(store, &this)?;
        Ok(session.publish(channel, payload).await.map_err(to_error))
    }

    async fn get(
        store: &Accessor<T, Self>,
        this: Resource<Session>,
        key: String,
    ) -> Outcome<Option<Vec<u8>>> {
        let session = look_up(store, &this)?;
        Ok(session.get(key).await.map_err(to_error))
    }

    async fn set(
        store: &Accessor<T, Self>,
        this: Resource<Session>,
        key: String,
        value: Vec<u8>,
    ) -> Outcome<()> {
        let session = look_up(store, &this)?;
        Ok(session.set(key, value).await.map_err(to_error))
    }

    async fn incr(store: &Accessor<T, Self>, this: Resource<Session>, key: String) -> Outcome<i64> {
        let session = look_up(store, &this)?;
        Ok(session.increment(key).await.map_err(to_error))
    }

    async fn del(store: &Accessor<T, Self>, this: Resource<Session>, keys: Vec<String>) -> Outcome<u32> {
        let session = look_up(store, &this)?;
        Ok(session.delete(keys).await.map_err(to_error))
    }

    async fn sadd(
        store: &Accessor<T, Self>,
        this: Resource<Session>,
        key: String,
        values: Vec<String>,
    ) -> Outcome<u32> {
        let session = look_up(store, &this)?;
        Ok(session.add_members(key, values).await.map_err(to_error))
    }

    async fn smembers(
        store: &Accessor<T, Self>,
        this: Resource<Session>,
        key: String,
    ) -> Outcome<Vec<String>> {
        let session = look_up(store, &this)?;
        Ok(session.members(key).await.map_err(to_error))
    }

    async fn srem(
        store: &Accessor<T, Self>,
        this: Resource<Session>,
        key: String,
        values: Vec<String>,
    ) -> Outcome<u32> {
        let session = look_up(store, &this)?;
        Ok(session.remove_members(key, values).await.map_err(to_error))
    }

    async fn execute(
        store: &Accessor<T, Self>,
        this: Resource<Session>,
        command: String,
        arguments: Vec<RedisParameter>,
    ) -> Outcome<Vec<RedisResult>> {
        let session = look_up(store, &this)?;
        let arguments = arguments.into_iter().map(to_bytes).collect();
        let reply = session.execute(command, arguments).await;
        Ok(reply.map(|elements| elements.into_iter().map(to_result).collect()).map_err(to_error))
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
