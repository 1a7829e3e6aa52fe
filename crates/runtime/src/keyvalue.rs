//! Implements `wasi:keyvalue` (0.2.0-draft).
//!
//! The empty name opens the pod's bucket: in memory, shared by its containers and deleted with the pod. Any
//! other name is the absolute path of a directory in the container; on a volume, values last as long as the
//! volume. Keys are limited to about 80 to 250 bytes, depending on escaping. Counters are stored as decimal
//! text.

use wasmtime::component::{HasData, Linker, Resource, ResourceTable};
use wasmtime_wasi::p2::bindings::filesystem::types::ErrorCode;

use crate::blocking::spawn_blocking;
use crate::files::{Bucket, ContainerFs};

mod generated {
    wasmtime::component::bindgen!({
        path: "wit/keyvalue",
        world: "wasi:keyvalue/imports",
        imports: { default: async | trappable },
        with: { "wasi:keyvalue/store.bucket": crate::files::Bucket },
    });
}

use generated::wasi::keyvalue::store::{Error, KeyResponse};
use generated::wasi::keyvalue::{atomics, batch, store};

/// Page size of `list_keys`.
const KEYS_PER_PAGE: usize = 1000;

type HostResult<T> = wasmtime::Result<Result<T, Error>>;

/// Host state for the `wasi:keyvalue` bindings.
pub(crate) struct KeyValues<'a> {
    pub(crate) root: Option<&'a ContainerFs>,
    pub(crate) table: &'a mut ResourceTable,
}

struct HasKeyValues;

impl HasData for HasKeyValues {
    type Data<'a> = KeyValues<'a>;
}

pub(crate) fn add_to_linker<T: Send + 'static>(
    linker: &mut Linker<T>,
    values: fn(&mut T) -> KeyValues<'_>,
) -> wasmtime::Result<()> {
    store::add_to_linker::<T, HasKeyValues>(linker, values)?;
    atomics::add_to_linker::<T, HasKeyValues>(linker, values)?;
    batch::add_to_linker::<T, HasKeyValues>(linker, values)
}

fn to_error(code: ErrorCode) -> Error {
    match code {
        ErrorCode::ReadOnly | ErrorCode::Access | ErrorCode::NotPermitted => Error::AccessDenied,
        other => Error::Other(other.to_string()),
    }
}

impl KeyValues<'_> {
    /// Runs a bucket operation on the blocking pool.
    async fn with_bucket<T: Send + 'static>(
        &mut self,
        bucket: &Resource<Bucket>,
        operation: impl FnOnce(Bucket) -> Result<T, ErrorCode> + Send + 'static,
    ) -> HostResult<T> {
        let bucket = self.table.get(bucket)?.clone();
        Ok(spawn_blocking(move || operation(bucket)).await.map_err(to_error))
    }
}

impl store::Host for KeyValues<'_> {
    async fn open(&mut self, identifier: String) -> HostResult<Resource<Bucket>> {
        let Some(root) = self.root.cloned() else { return Ok(Err(Error::NoSuchStore)) };
        match spawn_blocking(move || root.bucket(&identifier)).await {
            None => Ok(Err(Error::NoSuchStore)),
            Some(Err(code)) => Ok(Err(to_error(code))),
            Some(Ok(bucket)) => Ok(Ok(self.table.push(bucket)?)),
        }
    }
}

impl store::HostBucket for KeyValues<'_> {
    async fn get(&mut self, bucket: Resource<Bucket>, key: String) -> HostResult<Option<Vec<u8>>> {
        self.with_bucket(&bucket, move |bucket| bucket.get(&key)).await
    }

    async fn set(&mut self, bucket: Resource<Bucket>, key: String, value: Vec<u8>) -> HostResult<()> {
        self.with_bucket(&bucket, move |bucket| bucket.set(&key, &value)).await
    }

    async fn delete(&mut self, bucket: Resource<Bucket>, key: String) -> HostResult<()> {
        self.with_bucket(&bucket, move |bucket| bucket.delete(&key)).await
    }

    async fn exists(&mut self, bucket: Resource<Bucket>, key: String) -> HostResult<bool> {
        self.with_bucket(&bucket, move |bucket| bucket.exists(&key)).await
    }

    async fn list_keys(&mut self, bucket: Resource<Bucket>, cursor: Option<u64>) -> HostResult<KeyResponse> {
        let skipped = cursor.unwrap_or(0);
        self.with_bucket(&bucket, move |bucket| {
            let (keys, more) = bucket.keys(usize::try_from(skipped)?, KEYS_PER_PAGE)?;
            let cursor = more.then_some(skipped + keys.len() as u64);
            Ok(KeyResponse { keys, cursor })
        })
        .await
    }

    async fn drop(&mut self, bucket: Resource<Bucket>) -> wasmtime::Result<()> {
        self.table.delete(bucket)?;
        Ok(())
    }
}

impl atomics::Host for KeyValues<'_> {
    async fn increment(&mut self, bucket: Resource<Bucket>, key: String, delta: u64) -> HostResult<u64> {
        self.with_bucket(&bucket, move |bucket| bucket.increment(&key, delta)).await
    }
}

impl batch::Host for KeyValues<'_> {
    async fn get_many(
        &mut self,
        bucket: Resource<Bucket>,
        keys: Vec<String>,
    ) -> HostResult<Vec<Option<(String, Vec<u8>)>>> {
        let operation = move |bucket: Bucket| {
            let pair = |key: String| Ok(bucket.get(&key)?.map(|value| (key, value)));
            keys.into_iter().map(pair).collect()
        };
        self.with_bucket(&bucket, operation).await
    }

    async fn set_many(&mut self, bucket: Resource<Bucket>, pairs: Vec<(String, Vec<u8>)>) -> HostResult<()> {
        self.with_bucket(&bucket, move |bucket| {
            pairs.iter().try_for_each(|(key, value)| bucket.set(key, value))
        })
        .await
    }

    async fn delete_many(&mut self, bucket: Resource<Bucket>, keys: Vec<String>) -> HostResult<()> {
        self.with_bucket(&bucket, move |bucket| keys.iter().try_for_each(|key| bucket.delete(key))).await
    }
}
