//! A hash of all events in a run, which must be equal for two runs of the same seed.

use std::{
    fmt,
    hash::{DefaultHasher, Hasher},
    sync::{Arc, Mutex, PoisonError},
};

/// Set to see every event of a run, but not the bytes between members.
pub(crate) const SHOW: &str = "CORACLE_SIM_TRACE";

/// The trace so far. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct Trace {
    inner: Arc<Mutex<Inner>>,
}

#[derive(Default)]
struct Inner {
    // This hasher has fixed keys, unlike a `HashMap`'s.
    hasher: DefaultHasher,
    events: u64,
    bytes: u64,
    show: bool,
}

impl Trace {
    pub(crate) fn new() -> Self {
        let trace = Self::default();
        trace.with(|inner| inner.show = std::env::var_os(SHOW).is_some());
        trace
    }

    fn with<T>(&self, look: impl FnOnce(&mut Inner) -> T) -> T {
        look(&mut self.inner.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// An event of clients or faults.
    pub(crate) fn note(&self, ms: u64, event: fmt::Arguments<'_>) {
        self.with(|inner| {
            let event = format!("{ms:>6} {event}");
            if inner.show {
                eprintln!("{event}");
            }
            inner.events += 1;
            inner.hasher.write(event.as_bytes());
        });
    }

    /// Bytes that one member sends to another.
    pub(crate) fn sent(&self, ms: u64, from: &str, to: &str, bytes: &[u8]) {
        self.with(|inner| {
            inner.bytes += bytes.len() as u64;
            inner.hasher.write_u64(ms);
            inner.hasher.write(from.as_bytes());
            inner.hasher.write(to.as_bytes());
            inner.hasher.write(bytes);
        });
    }

    /// The hash, with the counts of events and bytes.
    pub(crate) fn summary(&self) -> String {
        self.with(|inner| {
            format!("{:016x} of {} events and {} bytes", inner.hasher.finish(), inner.events, inner.bytes)
        })
    }
}
