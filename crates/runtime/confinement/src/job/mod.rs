//! Runs work on untrusted input, such as compiling a module or unpacking a layer, in a child process.
//!
//! Parsers can neither be canceled nor limited in their memory, but a process can be killed. The child is this
//! executable with a different `argv[0]`. It has a low priority, and is confined before it reads anything. It has no
//! files: a [`Job`] reads its inputs from its [`Parent`], and sends messages and contents, which the parent receives
//! from [`Running`].
//!
//! A program that has not called [`set_available`] runs the same protocol on a thread, without limits.
//!
//! # Invariants
//!
//! - The parent does not trust a job to finish, to stay within its memory, or to send valid messages.
//! - A child is killed as soon as its result is no longer needed.

mod child;
mod process;
mod running;
#[cfg(test)]
mod tests;
mod wire;

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

pub use child::{Entry, Parent, child_main};
pub use process::command;
pub use process::process_ids;
pub use running::Running;

/// The `argv[0]` that makes this executable run a job.
pub const ARG0: &str = "coracle-compiler";

/// Whether this executable can be started as a child.
static IS_AVAILABLE: AtomicBool = AtomicBool::new(false);

/// Why a job rejects its input. The parent gets its text, with causes and hints.
pub type Failure = Box<dyn std::error::Error + Send + Sync>;

/// Work on untrusted input. The value holds its parameters. [`child_main`] must be given its [`Entry`].
pub trait Job: Serialize + DeserializeOwned {
    /// A unique noun for messages, such as `compilation`.
    const NAME: &'static str;

    /// Does the work, in the child.
    ///
    /// # Errors
    /// If the input is invalid.
    fn run(self, parent: &Parent) -> Result<(), Failure>;
}

/// Data that a job can read.
#[derive(Debug)]
pub enum Input {
    /// Bytes in memory.
    Bytes(Bytes),
    /// A file, which the parent reads.
    File(PathBuf),
}

/// What a child may use. It is killed beyond that.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// Anonymous memory (resident memory on macOS), in bytes. Three quarters of the machine's memory apply if that is less.
    pub memory_bytes: u64,
    /// CPU time, in seconds.
    pub cpu_seconds: u64,
}

/// Why a job has no result.
#[derive(Debug, thiserror::Error)]
pub enum JobError {
    /// The input is invalid or exceeds a limit, so another attempt would fail too.
    #[error("{0}")]
    Rejected(String),
    /// The child could not be started, was killed, or was canceled.
    #[error("{0}")]
    Interrupted(String),
}

/// A job that is ready to start.
pub struct Request {
    entry: Entry,
    parameters: Result<Vec<u8>, String>,
    inputs: Vec<Input>,
    limits: Limits,
    memory_hint: Option<&'static str>,
}

impl Request {
    /// Prepares `job`, which refers to its `inputs` by index.
    #[must_use]
    pub fn new<J: Job>(job: &J, inputs: Vec<Input>, limits: Limits) -> Self {
        Self {
            entry: Entry::of::<J>(),
            parameters: postcard::to_vec(job).map_err(|error| error.to_string()),
            inputs,
            limits,
            memory_hint: None,
        }
    }

    /// Sets the hint for a job that fails because this machine has too little memory.
    #[must_use]
    pub fn with_memory_hint(self, hint: &'static str) -> Self {
        Self { memory_hint: Some(hint), ..self }
    }

    /// Runs a job that sends one message of up to `bytes_max` bytes. Dropping the future kills the child.
    ///
    /// # Errors
    /// See [`JobError`].
    pub async fn reply<T: DeserializeOwned + Send + 'static>(self, bytes_max: usize) -> Result<T, JobError> {
        supervise(move |cancel| self.start(cancel)?.receive(bytes_max)).await?
    }

    /// Starts the job. The result blocks, and must stay on this thread. It fails once `cancel` is canceled.
    ///
    /// # Errors
    /// If the child cannot be started.
    pub fn start(self, cancel: &CancellationToken) -> Result<Running, JobError> {
        Running::start(self, cancel.clone())
    }
}

/// Runs `work`, which starts a [`Request`], on a dedicated thread. Dropping the future cancels the token.
///
/// # Errors
/// If the thread cannot be started, or panics.
pub async fn supervise<T: Send + 'static>(
    work: impl FnOnce(&CancellationToken) -> T + Send + 'static,
) -> Result<T, JobError> {
    let cancel = CancellationToken::new();
    let _guard = cancel.clone().drop_guard();
    let (sender, receiver) = oneshot::channel();

    spawn_thread(Box::new(move || {
        // The caller may have been canceled.
        let _ = sender.send(work(&cancel));
    }))?;
    receiver.await.map_err(|_| JobError::Interrupted("the supervising thread panicked".to_owned()))
}

/// Records that this executable calls [`child_main`] when it is started as [`ARG0`].
pub fn set_available() {
    IS_AVAILABLE.store(true, Ordering::Relaxed);
}

/// Whether jobs run in child processes.
pub fn is_available() -> bool {
    IS_AVAILABLE.load(Ordering::Relaxed)
}

fn spawn_thread(work: Box<dyn FnOnce() + Send>) -> Result<(), JobError> {
    let spawned = std::thread::Builder::new().name("job".to_owned()).spawn(work);
    spawned.map(drop).map_err(|error| JobError::Interrupted(format!("failed to start a thread: {error}")))
}
