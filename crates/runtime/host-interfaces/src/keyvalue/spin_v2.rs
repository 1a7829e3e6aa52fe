//! `fermyon:spin/key-value@2.0.0`.

use wasmtime::component::{Linker, Resource};

use self::generated::fermyon::spin::key_value::{self, Error};
use super::bucket::Bucket;
use crate::context::HasView;
use crate::{CapabilitiesView, View};

mod generated {
    wasmtime::component::bindgen!({
        path: "wit/fermyon-spin-key-value.wit",
        imports: { default: async | trappable },
        with: { "fermyon:spin/key-value.store": crate::keyvalue::bucket::Bucket },
    });
}

type Outcome<T> = wasmtime::Result<Result<T, Error>>;

pub(super) fn add_to_linker<T: CapabilitiesView>(linker: &mut Linker<T>) -> wasmtime::Result<()> {
    generated::Imports::add_to_linker::<T, HasView>(linker, T::capabilities)
}

impl key_value::Host for View<'_> {}

impl key_value::HostStore for View<'_> {
    async fn open(&mut self, name: String) -> Outcome<Resource<Bucket>> {
        match Bucket::open(self.context, self.grants, &name).await {
            Ok(bucket) => Ok(Ok(self.table.push(bucket)?)),
            Err(error) => Ok(Err(error.into())),
        }
    }

    async fn get_keys(&mut self, bucket: Resource<Bucket>) -> Outcome<Vec<String>> {
        Ok(self.table.get(&bucket)?.all_keys().await.map(|(keys, _)| keys).map_err(Error::from))
    }

    async fn get(&mut self, bucket: Resource<Bucket>, key: String) -> Outcome<Option<Vec<u8>>> {
        Ok(self.table.get(&bucket)?.get(&key).await.map_err(Error::from))
    }

    async fn set(&mut self, bucket: Resource<Bucket>, key: String, value: Vec<u8>) -> Outcome<()> {
        Ok(self.table.get(&bucket)?.set(&key, value).await.map_err(Error::from))
    }

    async fn delete(&mut self, bucket: Resource<Bucket>, key: String) -> Outcome<()> {
        Ok(self.table.get(&bucket)?.delete(&key).await.map_err(Error::from))
    }

    async fn exists(&mut self, bucket: Resource<Bucket>, key: String) -> Outcome<bool> {
        Ok(self.table.get(&bucket)?.exists(&key).await.map_err(Error::from))
    }

    async fn drop(&mut self, bucket: Resource<Bucket>) -> wasmtime::Result<()> {
        self.table.delete(bucket)?;
        Ok(())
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
