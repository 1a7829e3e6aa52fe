//! Remote, possibly cross-architecture, compilation for small devices that lack the memory and time to
//! compile. Transporting the module and code is up to the embedding program.

use std::sync::OnceLock;

use bytes::Bytes;
use coracle_confinement::job::JobError;
use coracle_images::{CompilationTarget, Digest, Store};
use coracle_util::fair::Turn;
use futures::future::BoxFuture;
use wasmtime::Engine;

use crate::compiler::Compiler;
use crate::{compiler, config};

/// The path below which a server compiles modules for agents.
pub const PATH_PREFIX: &str = "/coracle/v1/code/";
/// The response header that carries the signature of compiled code, in hexadecimal.
pub const SIGNATURE_HEADER: &str = "coracle-signature";
/// The request header that names a repository of the cluster registry with the module, in place of an upload.
pub const REPOSITORY_HEADER: &str = "coracle-repository";

static COMPILER: OnceLock<Box<dyn RemoteCompiler>> = OnceLock::new();

/// Compiles modules on another machine.
pub trait RemoteCompiler: Send + Sync {
    /// Compiles a module of `images` for `target`.
    ///
    /// The returned native code is trusted completely. An implementation must verify that it is the output of
    /// [`ForeignTarget::compile`] for exactly this module.
    ///
    /// The implementation holds a turn from `wait_for_turn` while the module or its code is in memory, but not while
    /// it waits for the compilation. It returns the code with that turn.
    fn compile<'a>(
        &'a self,
        images: &'a Store,
        module: Digest,
        target: &'a CompilationTarget,
        wait_for_turn: WaitForTurn<'a>,
    ) -> BoxFuture<'a, Result<(Vec<u8>, Turn), RemoteCompileError>>;
}

/// Waits for a turn to transfer a module or its code.
pub type WaitForTurn<'a> = &'a (dyn Fn() -> BoxFuture<'a, Turn> + Sync);

/// A [`RemoteCompiler`] failed. The runtime logs the error and compiles locally.
#[derive(Debug, thiserror::Error)]
#[error("{reason}")]
pub struct RemoteCompileError {
    /// The message of the transport or the remote machine, including its causes.
    pub reason: String,
}

/// Makes every runtime in this process try `compiler` before compiling locally. Only the first call has an
/// effect.
pub fn use_compiler(compiler: impl RemoteCompiler + 'static) {
    let _ = COMPILER.set(Box::new(compiler));
}

pub(crate) fn compiler() -> Option<&'static dyn RemoteCompiler> {
    COMPILER.get().map(|compiler| &**compiler)
}

/// The name of a target in requests, such as `coracle-code-8+aarch64.lse.fp16`. wasmtime checks its own
/// version when loading the code.
#[must_use]
pub fn target_name(target: &CompilationTarget) -> String {
    format!("{}+{}", config::FORMAT, target.processor)
}

/// This build cannot compile for a target.
#[derive(Debug, thiserror::Error)]
pub enum TargetError {
    /// The target uses another format of compiled code.
    #[error("incompatible compiled code format: this server compiles to format {format}, not {name}", format = config::FORMAT)]
    Format {
        /// The target's name.
        name: String,
    },
    /// The CPU architecture or one of its features is not supported.
    #[error("no compiler for {processor}: {cause:#}")]
    Processor {
        /// The architecture and its features.
        processor: String,
        /// The error from configuring the compiler.
        cause: wasmtime::Error,
    },
}

/// A module was not cross-compiled.
#[derive(Debug, thiserror::Error)]
pub enum CrossCompileError {
    /// The binary did not call `coracle_cri_server::run_if_child` at startup.
    #[error("this binary cannot start compiler processes")]
    Unavailable,
    /// The compiler process failed.
    #[error(transparent)]
    Compiler(JobError),
}

/// A cross-compilation target.
#[derive(Debug, Clone)]
pub struct ForeignTarget(CompilationTarget);

impl ForeignTarget {
    /// Parses a [`target_name`].
    ///
    /// # Errors
    /// If this build cannot compile for that CPU type, or has a different code format.
    pub fn parse(name: &str) -> Result<Self, TargetError> {
        let Some((config::FORMAT, processor)) = name.split_once('+') else {
            return Err(TargetError::Format { name: name.to_owned() });
        };
        let engine = config::cross_compile_config(processor).and_then(|config| Engine::new(&config));
        let engine =
            engine.map_err(|cause| TargetError::Processor { processor: processor.to_owned(), cause })?;
        Ok(Self(config::target_of(&engine, processor.to_owned())))
    }

    /// The target's key in the code cache.
    #[must_use]
    pub fn key(&self) -> &CompilationTarget {
        &self.0
    }

    /// Compiles in a child process with memory and time limits. Dropping the future kills it.
    ///
    /// # Errors
    /// If the compiler cannot run, rejects the module or exceeds its limits.
    pub fn compile(&self, wasm: Bytes) -> BoxFuture<'_, Result<Vec<u8>, CrossCompileError>> {
        Box::pin(async move {
            if !coracle_confinement::job::is_available() {
                return Err(CrossCompileError::Unavailable);
            }
            let compiler = Compiler::Cross(self.0.processor.clone());
            compiler::compile(wasm, compiler).await.map_err(CrossCompileError::Compiler)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compiles_for_both_architectures() {
        // The ELF header's `e_machine`: EM_X86_64 and EM_AARCH64.
        for (processor, machine) in
            [("x86_64.sse42.avx.avx2.avx512", [62, 0]), ("aarch64.lse.paca.fp16", [183, 0])]
        {
            let engine = Engine::new(&config::cross_compile_config(processor).unwrap()).unwrap();
            assert_eq!(engine.precompile_module(b"\0asm\x01\0\0\0").unwrap()[18..20], machine);
        }
    }

    #[test]
    fn rejects_unknown_versions_architectures_and_features() {
        for processor in ["", "s390x", "aarch64.avx", "x86_64/../x", "x86_64.avx..avx"] {
            assert!(ForeignTarget::parse(&format!("{}+{processor}", config::FORMAT)).is_err(), "{processor}");
        }
        assert_eq!(
            ForeignTarget::parse("coracle-code-1+aarch64").unwrap_err().to_string(),
            format!(
                "incompatible compiled code format: this server compiles to format {}, not coracle-code-1+aarch64",
                config::FORMAT
            )
        );
        assert!(ForeignTarget::parse(&format!("{}+aarch64", config::FORMAT)).is_ok());
    }
}
