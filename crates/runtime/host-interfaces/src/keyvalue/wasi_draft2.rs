//! `wasi:keyvalue@0.2.0-draft2`, which adds compare-and-swap.

use wasmtime::component::{Linker, Resource};

use self::generated::wasi::keyvalue::atomics::CasError;
use self::generated::wasi::keyvalue::store::{Error, KeyResponse};
use self::generated::wasi::keyvalue::{atomics, batch, store};
use super::KeyPage;
use super::bucket::{Bucket, Snapshot};
use crate::context::HasView;
use crate::{CapabilitiesView, View};

mod generated {
    wasmtime::component::bindgen!({
        path: "wit/wasi-keyvalue-0.2.0-draft2.wit",
        imports: { default: async | trappable },
        with: {
            "wasi:keyvalue/store.bucket": crate::keyvalue::bucket::Bucket,
            "wasi:keyvalue/atomics.cas": crate::keyvalue::bucket::Snapshot,
        },
    });
}

type Outcome<T> = wasmtime::Result<Result<T, Error>>;

pub(super) fn add_to_linker<T: CapabilitiesView>(linker: &mut Linker<T>) -> wasmtime::Result<()> {
    generated::Imports::add_to_linker::<T, HasView>(linker, T::capabilities)
}

impl store::Host for View<'_> {
    async fn open(&mut self, name: String) -> Outcome<Resource<Bucket>> {
        match Bucket::open(self.context, self.grants, &name).await {
            Ok(bucket) => Ok(Ok(self.table.push(bucket)?)),
            Err(error) => Ok(Err(error.into())),
        }
    }
}

impl store::HostBucket for View<'_> {
    async fn list_keys(&mut self, bucket: Resource<Bucket>, cursor: Option<String>) -> Outcome<KeyResponse> {
        let page = self.table.get(&bucket)?.keys(cursor.as_deref()).await.map_err(Error::from);
        Ok(page.map(|KeyPage { keys, cursor }| KeyResponse { keys, cursor }))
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

impl atomics::Host for View<'_> {
    async fn increment(&mut self, bucket: Resource<Bucket>, key: String, delta: i64) -> Outcome<i64> {
        Ok(self.table.get(&bucket)?.increment(&key, delta).await.map_err(Error::from))
    }

    async fn swap(
        &mut self,
        snapshot: Resource<Snapshot>,
        value: Vec<u8>,
    ) -> wasmtime::Result<Result<(), CasError>> {
        Ok(match self.table.delete(snapshot)?.swap(value).await {
            Ok(None) => Ok(()),
            Ok(Some(newer)) => Err(CasError::CasFailed(self.table.push(newer)?)),
            Err(error) => Err(CasError::StoreError(error.into())),
        })
    }
}

impl atomics::HostCas for View<'_> {
    async fn new(&mut self, bucket: Resource<Bucket>, key: String) -> Outcome<Resource<Snapshot>> {
        match self.table.get(&bucket)?.snapshot(key).await {
            Ok(snapshot) => Ok(Ok(self.table.push(snapshot)?)),
            Err(error) => Ok(Err(error.into())),
        }
    }

    async fn current(&mut self, snapshot: Resource<Snapshot>) -> Outcome<Option<Vec<u8>>> {
        Ok(Ok(self.table.get(&snapshot)?.value.clone()))
    }

    async fn drop(&mut self, snapshot: Resource<Snapshot>) -> wasmtime::Result<()> {
        self.table.delete(snapshot)?;
        Ok(())
    }
}

impl batch::Host for View<'_> {
    async fn get_many(
        &mut self,
        bucket: Resource<Bucket>,
        keys: Vec<String>,
    ) -> Outcome<Vec<(String, Option<Vec<u8>>)>> {
        Ok(self.table.get(&bucket)?.get_many(keys).await.map_err(Error::from))
    }

    async fn set_many(&mut self, bucket: Resource<Bucket>, pairs: Vec<(String, Vec<u8>)>) -> Outcome<()> {
        Ok(self.table.get(&bucket)?.set_many(pairs).await.map_err(Error::from))
    }

    async fn delete_many(&mut self, bucket: Resource<Bucket>, keys: Vec<String>) -> Outcome<()> {
        Ok(self.table.get(&bucket)?.delete_many(keys).await.map_err(Error::from))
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
