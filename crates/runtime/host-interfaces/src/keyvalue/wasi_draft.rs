//! `wasi:keyvalue@0.2.0-draft`, which wasmCloud's components use.

use wasmtime::component::{Linker, Resource};

use self::generated::wasi::keyvalue::store::{Error, KeyResponse};
use self::generated::wasi::keyvalue::{atomics, batch, store};
use super::bucket::Bucket;
use crate::context::HasView;
use crate::{CapabilitiesView, View};

mod generated {
    wasmtime::component::bindgen!({
        path: "wit/wasi-keyvalue-0.2.0-draft.wit",
        imports: { default: async | trappable },
        with: { "wasi:keyvalue/store.bucket": crate::keyvalue::wasi_draft::PagedBucket },
    });
}

type Outcome<T> = wasmtime::Result<Result<T, Error>>;

/// A bucket whose cursors are page numbers, since this version's cursors are integers.
pub struct PagedBucket {
    bucket: Bucket,
    /// The number of the page after the last one listed, and the store's cursor for it.
    next: Option<(u64, String)>,
}

pub(super) fn add_to_linker<T: CapabilitiesView>(linker: &mut Linker<T>) -> wasmtime::Result<()> {
    generated::Imports::add_to_linker::<T, HasView>(linker, T::capabilities)
}

impl PagedBucket {
    async fn page(&mut self, number: u64) -> Result<KeyResponse, super::Error> {
        let (mut at, mut cursor) = match self.next.take() {
            Some((at, cursor)) if at <= number => (at, Some(cursor)),
            _ => (0, None),
        };
        loop {
            let page = self.bucket.keys(cursor.as_deref()).await?;
            let is_wanted = at == number;
            let next = at + 1;
            if is_wanted || page.cursor.is_none() {
                self.next = page.cursor.map(|cursor| (next, cursor));
                let keys = if is_wanted { page.keys } else { Vec::new() };
                return Ok(KeyResponse { keys, cursor: self.next.is_some().then_some(next) });
            }
            at = next;
            cursor = page.cursor;
        }
    }
}

impl store::Host for View<'_> {
    async fn open(&mut self, name: String) -> Outcome<Resource<PagedBucket>> {
        match Bucket::open(self.context, self.grants, &name).await {
            Ok(bucket) => Ok(Ok(self.table.push(PagedBucket { bucket, next: None })?)),
            Err(error) => Ok(Err(error.into())),
        }
    }
}

impl store::HostBucket for View<'_> {
    async fn list_keys(
        &mut self,
        bucket: Resource<PagedBucket>,
        cursor: Option<u64>,
    ) -> Outcome<KeyResponse> {
        Ok(self.table.get_mut(&bucket)?.page(cursor.unwrap_or(0)).await.map_err(Error::from))
    }

    async fn get(&mut self, bucket: Resource<PagedBucket>, key: String) -> Outcome<Option<Vec<u8>>> {
        Ok(self.table.get(&bucket)?.bucket.get(&key).await.map_err(Error::from))
    }

    async fn set(&mut self, bucket: Resource<PagedBucket>, key: String, value: Vec<u8>) -> Outcome<()> {
        Ok(self.table.get(&bucket)?.bucket.set(&key, value).await.map_err(Error::from))
    }

    async fn delete(&mut self, bucket: Resource<PagedBucket>, key: String) -> Outcome<()> {
        Ok(self.table.get(&bucket)?.bucket.delete(&key).await.map_err(Error::from))
    }

    async fn exists(&mut self, bucket: Resource<PagedBucket>, key: String) -> Outcome<bool> {
        Ok(self.table.get(&bucket)?.bucket.exists(&key).await.map_err(Error::from))
    }

    async fn drop(&mut self, bucket: Resource<PagedBucket>) -> wasmtime::Result<()> {
        self.table.delete(bucket)?;
        Ok(())
    }
}

impl atomics::Host for View<'_> {
    async fn increment(&mut self, bucket: Resource<PagedBucket>, key: String, delta: u64) -> Outcome<u64> {
        let out_of_range = || Error::Other(format!("counters must be between 0 and {}", i64::MAX));
        let Ok(delta) = i64::try_from(delta) else { return Ok(Err(out_of_range())) };
        let sum = self.table.get(&bucket)?.bucket.increment(&key, delta).await.map_err(Error::from);
        Ok(sum.and_then(|sum| u64::try_from(sum).map_err(|_| out_of_range())))
    }
}

impl batch::Host for View<'_> {
    async fn get_many(
        &mut self,
        bucket: Resource<PagedBucket>,
        keys: Vec<String>,
    ) -> Outcome<Vec<Option<(String, Vec<u8>)>>> {
        let pairs = self.table.get(&bucket)?.bucket.get_many(keys).await.map_err(Error::from);
        Ok(pairs.map(|pairs| pairs.into_iter().map(|(key, value)| Some((key, value?))).collect()))
    }

    async fn set_many(
        &mut self,
        bucket: Resource<PagedBucket>,
        pairs: Vec<(String, Vec<u8>)>,
    ) -> Outcome<()> {
        Ok(self.table.get(&bucket)?.bucket.set_many(pairs).await.map_err(Error::from))
    }

    async fn delete_many(&mut self, bucket: Resource<PagedBucket>, keys: Vec<String>) -> Outcome<()> {
        Ok(self.table.get(&bucket)?.bucket.delete_many(keys).await.map_err(Error::from))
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
