//! What is wrong with the disk at the moment. Whoever writes waits until a full or failing
//! disk takes it; until then new writes are refused.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

use parking_lot::RwLock;

use crate::{
    datadir::{LOG_FILE, STATE_FILE},
    fault::Fault,
    kv::Error,
};

/// How long to wait before a write that failed is tried again: at first, and at most.
const RETRY_AFTER: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(500));
/// How often whoever waits looks whether the store is being closed.
const GIVE_UP_CHECK: Duration = Duration::from_millis(20);

/// Shared by everything that writes to the same disk; clones are the same.
#[derive(Debug, Clone, Default)]
pub(crate) struct DiskHealth(Arc<Inner>);

#[derive(Debug, Default)]
struct Inner {
    /// Of the log and of the state file.
    now: RwLock<[Option<Error>; 2]>,
    giving_up: AtomicBool,
}

/// The file that a write failed on.
#[derive(Debug, Clone, Copy)]
pub(crate) enum DiskFile {
    Log,
    State,
}

impl DiskFile {
    fn description(self) -> &'static str {
        match self {
            Self::Log => LOG_FILE,
            Self::State => STATE_FILE,
        }
    }
}

impl DiskHealth {
    /// Why writes are refused at the moment.
    pub(crate) fn error(&self) -> Option<Error> {
        self.0.now.read().iter().flatten().next().cloned()
    }

    /// Stops all retries: the store is being closed.
    pub(crate) fn give_up(&self) {
        self.0.giving_up.store(true, Ordering::Release);
    }

    /// Whether the store is being closed.
    pub(crate) fn is_giving_up(&self) -> bool {
        self.0.giving_up.load(Ordering::Acquire)
    }

    fn set_error(&self, file: DiskFile, error: Option<Error>) {
        self.0.now.write()[file as usize] = error;
    }

    /// Retries a write until it succeeds. Blocks the thread. Fails only when the store is being closed.
    pub(crate) fn persist<T>(
        &self,
        file: DiskFile,
        mut write: impl FnMut() -> io::Result<T>,
    ) -> io::Result<T> {
        let (first, most) = RETRY_AFTER;
        let (mut pause, mut told) = (first, false);
        loop {
            let e = match write() {
                Ok(done) => {
                    if told {
                        tracing::warn!(description = file.description(), "the disk takes writes again");
                        self.set_error(file, None);
                    }
                    return Ok(done);
                }
                Err(e) => e,
            };
            if self.is_giving_up() {
                return Err(e);
            }
            if !told {
                let description = file.description();
                tracing::error!(description, error = %e, "the disk takes no writes; they are refused until it does");
                told = true;
            }
            self.set_error(file, Some(refusal(file, &e)));
            self.pause(pause);
            pause = (pause * 2).min(most);
        }
    }

    /// Tries some work once, for callers that must not block; after an earlier failure it calls `recover` first. A
    /// failure of the disk [is recorded](Self::has_error), and the caller retries later.
    pub(crate) fn attempt<T>(
        &self,
        file: DiskFile,
        work: impl FnOnce() -> Result<T, Fault>,
        recover: impl FnOnce() -> Result<(), Fault>,
    ) -> Result<T, Fault> {
        let recovered = if self.has_error(file) { recover() } else { Ok(()) };
        let done = recovered.and_then(|()| work());
        self.set_error(file, done.as_ref().err().and_then(|fault| error(file, fault)));
        done
    }

    /// Whether the last write to the file failed for a reason that may be transient.
    pub(crate) fn has_error(&self, file: DiskFile) -> bool {
        self.0.now.read()[file as usize].is_some()
    }

    fn pause(&self, pause: Duration) {
        let mut left = pause;
        while !left.is_zero() && !self.is_giving_up() {
            let step = left.min(GIVE_UP_CHECK);
            thread::sleep(step);
            left -= step;
        }
    }
}

/// What a fault means to whoever wants to write, if it is the disk's and may pass.
fn error(file: DiskFile, fault: &Fault) -> Option<Error> {
    match fault.redb() {
        redb::Error::Io(e) if e.kind() == io::ErrorKind::InvalidData => None,
        redb::Error::Io(e) => Some(refusal(file, e)),
        redb::Error::PreviousIo => {
            Some(Error::Io(format!("{}: it does not open again yet", file.description())))
        }
        _ => None,
    }
}

/// What whoever wants to write is told meanwhile.
fn refusal(file: DiskFile, e: &io::Error) -> Error {
    if is_full(e) { Error::NoSpace } else { Error::Io(format!("{}: {e}", file.description())) }
}

fn is_full(e: &io::Error) -> bool {
    matches!(
        e.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded | io::ErrorKind::FileTooLarge
    )
}
