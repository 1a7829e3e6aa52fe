//! The right to keep one file or directory open.

use std::sync::Arc;

use bytes::Bytes;
use coracle_util::budget::{Budget, Reservation, Resource};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use wasmtime_wasi::p2::bindings::filesystem::types::ErrorCode;

use super::node::Result;

/// The memory of an open file, in bytes, including a small batch of directory entries.
const OPEN_FILE_BYTES: u64 = 4 << 10;

/// Counts toward the container's limit on open files and the pod's budget. Streams hold a clone, since they keep
/// the file open.
#[derive(Clone)]
pub struct OpenPermit(Arc<Held>);

struct Held {
    _permit: OwnedSemaphorePermit,
    _descriptor: Reservation,
    memory: Reservation,
}

impl OpenPermit {
    pub(crate) fn acquire(permits: &Arc<Semaphore>, budget: &Budget) -> Option<Self> {
        Some(Self(Arc::new(Held {
            _permit: Arc::clone(permits).try_acquire_owned().ok()?,
            _descriptor: budget.reserve(Resource::Descriptors, 1).ok()?,
            memory: budget.reserve(Resource::Memory, OPEN_FILE_BYTES).ok()?,
        })))
    }

    /// Charges for data on its way from or to the file.
    pub(super) fn charge(&self, bytes: Bytes) -> Result<Bytes> {
        self.budget().charge_buffer(Resource::Memory, bytes).map_err(|_| ErrorCode::InsufficientMemory)
    }

    /// The budget that the file is charged to.
    pub(super) fn budget(&self) -> &Budget {
        self.0.memory.budget()
    }
}
