//! Compiling on one machine for another, whose processor may be of another kind: a small device has neither the
//! memory nor the time for it. How module and code travel is the program's matter.

use std::sync::OnceLock;

use coracle_images::{Digest, Store, Target};
use futures::future::BoxFuture;
use wasmtime::Engine;

use crate::{compiler, engine};

static COMPILER: OnceLock<Box<dyn RemoteCompiler>> = OnceLock::new();

/// Gets code from another machine.
pub trait RemoteCompiler: Send + Sync {
    /// The code of a module of `images` for a target, whose name [`ForeignTarget::parse`] reads.
    ///
    /// The code is run as it is, outside of any sandbox. An implementation must prove that it is what
    /// [`ForeignTarget::compile`] made of this very module.
    fn compile<'a>(
        &'a self,
        images: &'a Store,
        module: Digest,
        target: &'a str,
    ) -> BoxFuture<'a, Result<Vec<u8>, String>>;
}

/// Has every runtime of this process ask `compiler` before it compiles by itself. The first call counts.
pub fn use_compiler(compiler: impl RemoteCompiler + 'static) {
    let _ = COMPILER.set(Box::new(compiler));
}

pub(crate) fn compiler() -> Option<&'static dyn RemoteCompiler> {
    COMPILER.get().map(|compiler| &**compiler)
}

/// What a machine asks for: `coracle-code-4+aarch64.lse.fp16`. wasmtime checks its own version when it loads the code.
pub(crate) fn target_name(target: &Target) -> String {
    format!("{}+{}", engine::FORMAT, target.processor)
}

/// The machine that is compiled for.
#[derive(Debug, Clone)]
pub struct ForeignTarget(Target);

impl ForeignTarget {
    /// Reads the name that a [`RemoteCompiler`] was given.
    ///
    /// # Errors
    /// When this program has no compiler for that processor, or is of a version that compiles otherwise.
    pub fn parse(name: &str) -> Result<Self, String> {
        let Some((engine::FORMAT, processor)) = name.split_once('+') else {
            return Err(format!("this master makes {}, not {name}", engine::FORMAT));
        };
        let engine = engine::cross_compile_config(processor).and_then(|config| Engine::new(&config));
        let engine = engine.map_err(|error| format!("no compiler for {processor}: {error:#}"))?;
        Ok(Self(engine::target_of(&engine, processor.to_owned())))
    }

    /// What its code is kept by.
    #[must_use]
    pub fn key(&self) -> &Target {
        &self.0
    }

    /// Compiles in a child process of bounded memory and time, which ends when this is dropped.
    ///
    /// # Errors
    /// What the compiler says, or that the module takes too much.
    pub async fn compile(&self, wasm: &[u8]) -> Result<Vec<u8>, String> {
        if !compiler::is_available() {
            return Err("this program starts no compilers".to_owned());
        }
        compiler::compile(wasm, Some(&self.0.processor)).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn there_is_a_compiler_for_either_processor() {
        // The fields of an ELF header that say EM_X86_64 and EM_AARCH64.
        for (processor, machine) in
            [("x86_64.sse42.avx.avx2.avx512", [62, 0]), ("aarch64.lse.paca.fp16", [183, 0])]
        {
            let engine = Engine::new(&engine::cross_compile_config(processor).unwrap()).unwrap();
            assert_eq!(engine.precompile_module(b"\0asm\x01\0\0\0").unwrap()[18..20], machine);
        }
    }

    #[test]
    fn other_versions_processors_and_features_are_refused() {
        for processor in ["", "s390x", "aarch64.avx", "x86_64/../x", "x86_64.avx..avx"] {
            assert!(ForeignTarget::parse(&format!("{}+{processor}", engine::FORMAT)).is_err(), "{processor}");
        }
        assert!(ForeignTarget::parse("coracle-code-1+aarch64").is_err());
        assert!(ForeignTarget::parse(&format!("{}+aarch64", engine::FORMAT)).is_ok());
    }
}
