//! Compiled code, and how it is loaded into an engine. Only this module deserializes code.

use std::fs::File;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::FileExt as _;

use wasmtime::component::Component;
use wasmtime::{Engine, Module, Precompiled};

use crate::config::Engines;
use crate::error::ProgramError;

/// Compiled code that the node has verified.
pub enum NativeCode {
    /// A private copy.
    Bytes(Vec<u8>),
    /// A file that cannot change. All workers map the same one.
    Shared {
        /// A sealed memory file.
        file: File,
        /// Whether it holds a component rather than a core module.
        is_component: bool,
    },
}

impl NativeCode {
    /// The memory that this process needs for its own copy, in bytes.
    pub fn private_bytes(&self) -> u64 {
        if let Self::Bytes(bytes) = self { bytes.len() as u64 } else { 0 }
    }
}

/// Native code loaded for this machine.
pub enum Code {
    /// A component, which uses WASI 0.2 or 0.3.
    Component(Component),
    /// A core module, which uses WASI 0.1.
    Module(Module),
}

impl Code {
    /// The engine that has loaded it.
    pub fn engine(&self) -> &Engine {
        match self {
            Self::Component(component) => component.engine(),
            Self::Module(module) => module.engine(),
        }
    }

    /// Loads code into the first engine that accepts it, starting with the pooled one. Blocking.
    ///
    /// # Errors
    /// If the code cannot be mapped.
    pub fn load(engines: &Engines, code: &NativeCode) -> Result<Self, ProgramError> {
        let load = |engine| match code {
            NativeCode::Bytes(bytes) => Self::from_bytes(engine, bytes),
            NativeCode::Shared { file, is_component } => Self::from_file(engine, file, *is_component),
        };
        let loaded = load(&engines.pooled)
            .or_else(|error| engines.winch.as_ref().map_or(Err(error), load))
            .or_else(|_| load(&engines.on_demand));
        loaded.map_err(|error| ProgramError::Interrupted(format!("{error:#}")))
    }

    fn from_file(engine: &Engine, file: &File, is_component: bool) -> wasmtime::Result<Self> {
        // wasmtime maps a component only by path. Where Landlock is missing, seccomp must deny all paths.
        let path = format!("/proc/self/fd/{}", file.as_raw_fd());
        if is_component && File::open(&path).is_err() {
            let mut bytes = vec![0; usize::try_from(file.metadata()?.len())?];
            file.read_exact_at(&mut bytes, 0)?;
            return Self::from_bytes(engine, &bytes);
        }
        #[expect(unsafe_code, reason = "only code compiled by Coracle is deserialized")]
        // SAFETY: as in `from_bytes`. The node has also sealed the file against changes.
        unsafe {
            match is_component {
                true => Component::deserialize_file(engine, path).map(Self::Component),
                false => Module::deserialize_open_file(engine, file.try_clone()?).map(Self::Module),
            }
        }
    }

    pub(crate) fn from_bytes(engine: &Engine, code: &[u8]) -> wasmtime::Result<Self> {
        let kind = Engine::detect_precompiled(code);
        #[expect(unsafe_code, reason = "only code compiled by Coracle is deserialized")]
        // SAFETY: the bytes come from an engine of this identity, by way of a child process, of the cache, which
        // gives out only what this node's key signed, or of a remote compiler, which checks the cluster's signature.
        unsafe {
            match kind {
                Some(Precompiled::Component) => Component::deserialize(engine, code).map(Self::Component),
                Some(Precompiled::Module) => Module::deserialize(engine, code).map(Self::Module),
                None => Err(wasmtime::Error::msg("not a precompiled module or component")),
            }
        }
    }
}
