//! `spin:key-value/key-value@3.0.0`, whose functions are asynchronous.

use std::future::ready;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use coracle_util::budget::Reservation;
use wasmtime::StoreContextMut;
use wasmtime::component::{
    Accessor, Destination, FutureReader, Linker, Resource, StreamProducer, StreamReader, StreamResult,
};

use self::generated::spin::key_value::key_value::{self, Error};
use super::bucket::Bucket;
use crate::context::HasView;
use crate::{CapabilitiesView, View};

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
        let (context, grants) = host.with(|mut store| {
            let view = store.get();
            (Arc::clone(view.context), Arc::clone(view.grants))
        });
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
                Ok((keys, _memory)) => {
                    (StreamReader::new(&mut store, Keys { keys: keys.into_iter(), _memory })?, Ok(()))
                }
                Err(error) => (StreamReader::new(&mut store, Vec::new())?, Err(error.into())),
            };
            Ok((keys, FutureReader::new(&mut store, ready(wasmtime::Result::<_>::Ok(result)))?))
        })
    }
}

fn look_up<T>(host: &Accessor<T, HasView>, bucket: &Resource<Bucket>) -> wasmtime::Result<Bucket> {
    Ok(host.with(|mut store| store.get().table.get(bucket).cloned())?)
}

/// A stream of keys that stay charged until the guest has read them.
struct Keys {
    keys: std::vec::IntoIter<String>,
    _memory: Reservation,
}

impl<D> StreamProducer<D> for Keys {
    type Item = String;
    type Buffer = Option<String>;

    fn poll_produce<'a>(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        _: StoreContextMut<'a, D>,
        mut destination: Destination<'a, String, Option<String>>,
        _: bool,
    ) -> Poll<wasmtime::Result<StreamResult>> {
        destination.set_buffer(self.keys.next());
        Poll::Ready(Ok(if self.keys.len() == 0 { StreamResult::Dropped } else { StreamResult::Completed }))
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
