//! `spin:key-value/key-value@3.0.0`, whose functions are asynchronous.

use std::future::ready;

use wasmtime::component::{Accessor, FutureReader, Linker, Resource, StreamReader};

use self::generated::spin::key_value::key_value::{self, Error};
use super::bucket::Bucket;
use crate::context::{HasView, caller, look_up};
use crate::{CapabilitiesView, View, stream};

mod generated {
    wasmtime::component::bindgen!({
        path: "wit/spin-key-value-3.0.0.wit",
        imports: { default: trappable },
        with: { "spin:key-value/key-value.store": crate::keyvalue::bucket::Bucket },
    });
}

type Outcome<T> = wasmtime::Result<Result<T, Error>>;

pub(super) fn add_to_linker<T: CapabilitiesView>(linker: &mut Linker<T>) -> wasmtime::Result<()> {
    generated::Imports::add_to_linker::<T, HasView>(linker, T::capabilities)
}

impl key_value::Host for View<'_> {}

impl key_value::HostStore for View<'_> {
    fn drop(&mut self, bucket: Resource<Bucket>) -> wasmtime::Result<()> {
        self.table.delete(bucket)?;
        Ok(())
    }
}

impl<T> key_value::HostStoreWithStore<T> for HasView {
    async fn open(host: &Accessor<T, Self>, name: String) -> Outcome<Resource<Bucket>> {
        let (context, grants) = caller(host);
        match Bucket::open(&context, &grants, &name).await {
            Ok(bucket) => Ok(Ok(host.with(|mut store| store.get().table.push(bucket))?)),
            Err(error) => Ok(Err(error.into())),
        }
    }

    async fn get(
        host: &Accessor<T, Self>,
        bucket: Resource<Bucket>,
        key: String,
    ) -> Outcome<Option<Vec<u8>>> {
        Ok(look_up(host, &bucket)?.get(&key).await.map_err(Error::from))
    }

    async fn set(
        host: &Accessor<T, Self>,
        bucket: Resource<Bucket>,
        key: String,
        value: Vec<u8>,
    ) -> Outcome<()> {
        Ok(look_up(host, &bucket)?.set(&key, value).await.map_err(Error::from))
    }

    async fn delete(host: &Accessor<T, Self>, bucket: Resource<Bucket>, key: String) -> Outcome<()> {
        Ok(look_up(host, &bucket)?.delete(&key).await.map_err(Error::from))
    }

    async fn exists(host: &Accessor<T, Self>, bucket: Resource<Bucket>, key: String) -> Outcome<bool> {
        Ok(look_up(host, &bucket)?.exists(&key).await.map_err(Error::from))
    }

    async fn get_keys(
        host: &Accessor<T, Self>,
        bucket: Resource<Bucket>,
    ) -> wasmtime::Result<(StreamReader<String>, FutureReader<Result<(), Error>>)> {
        let listed = look_up(host, &bucket)?.all_keys().await;
        host.with(|mut store| {
            let (keys, result) = match listed {
                Ok((keys, memory)) => (stream::charged(&mut store, keys.into_iter(), memory)?, Ok(())),
                Err(error) => (StreamReader::new(&mut store, Vec::new())?, Err(error.into())),
            };
            Ok((keys, FutureReader::new(&mut store, ready(wasmtime::Result::<_>::Ok(result)))?))
        })
    }
}

impl From<super::Error> for Error {
    fn from(error: super::Error) -> Self {
        match error {
            super::Error::NoSuchStore => Self::NoSuchStore,
            super::Error::AccessDenied => Self::AccessDenied,
            super::Error::Other(message) => Self::Other(message),
        }
    }
}
