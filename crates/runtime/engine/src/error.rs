//! The errors of setting up the engine and of loading a module.

use coracle_confinement::job::JobError;
use coracle_util::budget::Exhausted;

/// The process could not be made ready to run guests.
#[derive(Debug, thiserror::Error)]
pub enum HostError {
    /// The wasmtime engine could not be created.
    #[error("failed to set up the WebAssembly engine: {0}")]
    Engine(String),
    /// A thread could not be spawned.
    #[error("failed to start the threads that run WebAssembly containers")]
    Threads(#[from] std::io::Error),
}

impl From<wasmtime::Error> for HostError {
    fn from(error: wasmtime::Error) -> Self {
        Self::Engine(format!("{error:#}"))
    }
}

/// Why a module cannot be started.
#[derive(Debug, thiserror::Error)]
pub enum ProgramError {
    /// The module cannot be parsed or fails validation.
    #[error("not valid WebAssembly: {0}")]
    Invalid(String),
    /// The named entry function cannot be called, for the given reason.
    #[error("invalid entry point {0:?}: {1}")]
    Function(String, &'static str),
    /// The runtime does not provide an import.
    #[error("failed to link module: {0}")]
    UnsupportedImport(#[from] UnsupportedImport),
    /// An import or export has the wrong type, or the linker failed.
    #[error("failed to link module: {0}")]
    Link(String),
    /// The compiler rejected the module, or exceeded a limit.
    #[error("failed to compile module: {0}")]
    Compile(String),
    /// Compiling may succeed at the next attempt.
    #[error("failed to compile module: {0}")]
    Interrupted(String),
    /// The compiled code does not fit the node's budget.
    #[error("failed to load module: the node is out of memory")]
    OutOfMemory(#[from] Exhausted),
    /// The estimated cost is too high for compiling in this process.
    #[error("the module is too complex to compile: {0}")]
    TooExpensive(String),
    /// No export can start the module.
    #[error(
        "no entry point: the module must export wasi:cli/run, wasi:http/incoming-handler (WASI 0.2), \
         wasi:http/handler (WASI 0.3) or _start (WASI 0.1)"
    )]
    NoEntryPoint,
    /// The named export cannot start the module, for the given reason.
    #[error("unsupported entry point {0}: {1}")]
    UnsupportedEntryPoint(String, &'static str),
    /// Reported by the node to a worker.
    #[error("{0}")]
    Node(String),
    /// The image store cannot provide the module.
    #[error(transparent)]
    Read(#[from] coracle_images::ReadError),
}

impl From<JobError> for ProgramError {
    fn from(error: JobError) -> Self {
        match error {
            JobError::Rejected(reason) => Self::Compile(reason),
            JobError::Interrupted(reason) => Self::Interrupted(reason),
        }
    }
}

impl ProgramError {
    /// Whether the failure is worth remembering: it would recur, and is not caused by a name that a guest chose.
    pub(crate) fn is_permanent(&self) -> bool {
        !matches!(
            self,
            Self::Function(..) | Self::Interrupted(_) | Self::OutOfMemory(_) | Self::Node(_) | Self::Read(_)
        )
    }
}

/// A guest has an import that this runtime does not provide.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error("unsupported import {import}: {advice}")]
pub struct UnsupportedImport {
    /// An interface, or `module#function` for a core module.
    pub import: String,
    /// How to avoid the import.
    pub advice: &'static str,
}
