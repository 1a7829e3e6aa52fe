//! The key-value store in a directory of a container. Its operations run on the blocking pool.

use async_trait::async_trait;
use coracle_host_interfaces::keyvalue::{Error, KeyPage, Store};
use coracle_keyvalue_protocol::add_to_counter;
use coracle_util::budget::{Budget, Reservation, Resource};
use wasmtime_wasi::p2::bindings::filesystem::types::ErrorCode;

use crate::blocking::spawn_blocking;
use crate::files::{Bucket, ContainerFs, FileResult, OpenPermit};

/// The number of keys in a page.
const KEYS_PER_PAGE: usize = 1000;

pub(super) struct DirectoryStore {
    bucket: Bucket,
    budget: Budget,
    _permit: OpenPermit,
}

impl DirectoryStore {
    pub(super) async fn open(
        files: ContainerFs,
        budget: Budget,
        name: &str,
        find: fn(&ContainerFs, &str) -> FileResult<Bucket>,
    ) -> Result<Self, Error> {
        let _permit = files.open_file_permit().ok_or_else(|| Error::other("too many open files"))?;
        let name = name.to_owned();
        let bucket = spawn_blocking(move || find(&files, &name)).await;
        Ok(Self { bucket: bucket.map_err(to_error)?, budget, _permit })
    }

    /// Runs an operation that holds `bytes` of arguments, and adds what it reads to the same reservation.
    async fn run<T: Send + 'static>(
        &self,
        bytes: usize,
        operation: impl FnOnce(&Bucket, &mut Reservation) -> FileResult<T> + Send + 'static,
    ) -> Result<T, Error> {
        // The operation outlives a guest that cancels it, so it has a separate reservation.
        let bucket = self.bucket.clone();
        let mut memory = self.budget.reserve(Resource::Memory, bytes as u64)?;
        spawn_blocking(move || operation(&bucket, &mut memory)).await.map_err(to_error)
    }
}

#[async_trait]
impl Store for DirectoryStore {
    async fn get(&self, key: &str, memory: &mut Reservation) -> Result<Option<Vec<u8>>, Error> {
        let key = key.to_owned();
        let value = self.run(0, move |bucket, memory| bucket.get(&key, memory)).await?;
        memory.grow(value.as_ref().map_or(0, Vec::len) as u64)?;
        Ok(value)
    }

    async fn exists(&self, key: &str) -> Result<bool, Error> {
        let key = key.to_owned();
        self.run(0, move |bucket, _| bucket.exists(&key)).await
    }

    async fn set(&self, key: &str, value: Vec<u8>) -> Result<(), Error> {
        let key = key.to_owned();
        self.run(value.len(), move |bucket, _| bucket.locked(&key, || bucket.set(&key, &value))).await
    }

    async fn delete(&self, key: &str) -> Result<(), Error> {
        let key = key.to_owned();
        self.run(0, move |bucket, _| bucket.locked(&key, || bucket.delete(&key))).await
    }

    async fn keys(&self, cursor: Option<&str>, memory: &mut Reservation) -> Result<KeyPage, Error> {
        let after = cursor.unwrap_or_default().to_owned();
        let (keys, cursor) = self.run(0, move |bucket, _| bucket.keys(&after, KEYS_PER_PAGE)).await?;
        memory.grow(keys.iter().map(String::len).sum::<usize>() as u64)?;
        Ok(KeyPage { keys, cursor })
    }

    async fn increment(&self, key: &str, delta: i64) -> Result<i64, Error> {
        let key = key.to_owned();
        let increment = move |bucket: &Bucket, memory: &mut Reservation| {
            bucket.locked(&key, || {
                let sum = add_to_counter(bucket.get(&key, memory)?.as_deref(), delta);
                if let Ok(sum) = &sum {
                    bucket.set(&key, sum.to_string().as_bytes())?;
                }
                Ok(sum.map_err(Error::other))
            })
        };
        self.run(0, increment).await?
    }

    async fn swap(&self, key: &str, expected: Option<Vec<u8>>, value: Vec<u8>) -> Result<bool, Error> {
        let key = key.to_owned();
        let bytes = expected.as_ref().map_or(0, Vec::len) + value.len();
        let swap = move |bucket: &Bucket, memory: &mut Reservation| {
            bucket.locked(&key, || {
                if bucket.get(&key, memory)? != expected {
                    return Ok(false);
                }
                bucket.set(&key, &value).map(|()| true)
            })
        };
        self.run(bytes, swap).await
    }
}

fn to_error(code: ErrorCode) -> Error {
    match code {
        ErrorCode::ReadOnly | ErrorCode::Access | ErrorCode::NotPermitted => Error::AccessDenied,
        ErrorCode::Quota | ErrorCode::InsufficientSpace => {
            Error::other("failed to write to the key-value store: quota exceeded")
        }
        other => Error::other(other),
    }
}
