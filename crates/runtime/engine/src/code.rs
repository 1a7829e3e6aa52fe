//! Gets the native code of a module: from the code cache, a server or the compiler. This is the node's task, since it
//! holds the image store and the keys that verify code.

use std::sync::{Arc, Weak};
use std::time::Instant;
use std::{fmt, thread};

use bytes::Bytes;
use coracle_images::{CompilationTarget, Digest, ModuleReport, Store, embedded};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, oneshot};
use wasmtime::{Engine, Strategy};

use crate::compile_queue::{CompileQueue, SMALL_BYTES_MAX};
use crate::compiler::CompilerError;
use crate::cost::CostError;
use crate::error::HostError;
use crate::error::ProgramError;
use crate::metrics::ModuleMetrics;
use crate::native::{Code, NativeCode};
use crate::remote::{self, RemoteCompiler};
use crate::{compiler, config, cost, instance_size, settings};

/// Modules and cached code that are read at a time, which bounds the memory of those that wait.
const READING_MAX: usize = 2;
/// Larger modules queue by their whole size, since estimating their cost takes several times that much memory.
const ESTIMATED_BYTES_MAX: usize = 8 << 20;

/// Where a process that runs guests gets their code.
pub trait CodeSource: Send + Sync {
    /// Returns a module's code, and whether it was in the code cache.
    fn code(&self, module: Digest) -> BoxFuture<'_, Result<(NativeCode, bool), ProgramError>>;

    /// Estimates the memory of wasmtime's own data for one instance of a module, in bytes.
    fn instance_bytes(&self, module: Digest) -> BoxFuture<'_, Result<u64, ProgramError>>;

    /// Records that a module was needed and already loaded.
    fn count_reuse(&self) {}
}

/// One of wasmtime's compilers. Each has its own entries in the code cache.
#[derive(Clone)]
struct Backend {
    /// Never runs a guest.
    engine: Engine,
    target: CompilationTarget,
    strategy: Strategy,
}

impl Backend {
    fn new(engine: Engine, strategy: Strategy) -> Self {
        Self { target: config::target(&engine), engine, strategy }
    }

    async fn compile(&self, wasm: Bytes) -> Result<Vec<u8>, ProgramError> {
        if !compiler::is_available() {
            let engine = self.engine.clone();
            return in_thread(move || Code::compile(&engine, &wasm)).await;
        }
        let compiled = match self.strategy {
            Strategy::Winch => compiler::compile_with_winch(&wasm).await,
            _ => compiler::compile(&wasm, None).await,
        };
        compiled.map_err(|error| match error {
            CompilerError::Rejected(reason) => ProgramError::Compile(reason),
            CompilerError::Interrupted(reason) => ProgramError::Interrupted(reason),
        })
    }
}

/// The queues and metrics that all nodes in a process share.
pub struct Compilations {
    cranelift: Backend,
    winch: Option<Backend>,
    read_permits: Arc<Semaphore>,
    queue: CompileQueue,
    /// Counts the loads and compilations of all nodes in this process.
    pub metrics: ModuleMetrics,
}

/// Gets the code of the modules in one store. It takes the turns of `namespace` in the compiler's queue.
#[derive(Clone)]
pub struct CodeLoader {
    shared: Arc<Compilations>,
    images: Store,
    namespace: String,
}

static SHARED: Mutex<Weak<Compilations>> = Mutex::new(Weak::new());

impl Compilations {
    /// Returns those of this process, creating them if needed.
    pub fn shared() -> Result<Arc<Self>, HostError> {
        let mut shared = SHARED.lock();
        if let Some(existing) = shared.upgrade() {
            return Ok(existing);
        }
        let engine = Engine::new(&config::compile_config())?;
        let created = Arc::new(Self {
            cranelift: Backend::new(engine, Strategy::Cranelift),
            winch: config::new_winch()?.map(|engine| Backend::new(engine, Strategy::Winch)),
            read_permits: Arc::new(Semaphore::new(READING_MAX)),
            queue: CompileQueue::default(),
            metrics: ModuleMetrics::default(),
        });
        *shared = Arc::downgrade(&created);
        Ok(created)
    }

    /// Returns a loader for the modules in `images`, whose compilations take the turns of `namespace`.
    pub fn loader(self: &Arc<Self>, images: &Store, namespace: &str) -> CodeLoader {
        CodeLoader { shared: Arc::clone(self), images: images.clone(), namespace: namespace.to_owned() }
    }

    /// Returns the code of a module, and the backend that generated it.
    async fn compile(&self, wasm: Bytes) -> Result<(Vec<u8>, Backend), ProgramError> {
        // Components are often instantiated for each request, so they need the pool.
        if let Some((winch, threshold)) = self.winch.as_ref().zip(settings::winch_threshold())
            && wasm.len() >= threshold
            && wasmparser::Parser::is_core_wasm(&wasm)
        {
            match winch.compile(wasm.clone()).await {
                // Winch lacks some proposals, such as tail calls and exceptions.
                Err(ProgramError::Compile(error)) => {
                    tracing::info!(%error, "failed to compile module with Winch; using Cranelift");
                }
                compiled => return Ok((compiled?, winch.clone())),
            }
        }
        Ok((self.cranelift.compile(wasm).await?, self.cranelift.clone()))
    }
}

impl CodeSource for CodeLoader {
    fn code(&self, module: Digest) -> BoxFuture<'_, Result<(NativeCode, bool), ProgramError>> {
        Box::pin(async move {
            let (code, is_cached) = self.load(module).await?;
            Ok((NativeCode::Bytes(code), is_cached))
        })
    }

    fn instance_bytes(&self, module: Digest) -> BoxFuture<'_, Result<u64, ProgramError>> {
        Box::pin(self.read(move |loader| {
            instance_size::estimate(&loader.images.module(&module)?)
                .map_err(|error| ProgramError::Invalid(error.to_string()))
        }))
    }

    fn count_reuse(&self) {
        self.shared.metrics.loads.with(["memory"]).inc();
    }
}

impl CodeLoader {
    /// Returns a module's code, from the cache or freshly compiled, and whether it was cached.
    ///
    /// # Errors
    /// If the module is invalid or too expensive to compile.
    pub fn load(&self, module: Digest) -> BoxFuture<'_, Result<(Vec<u8>, bool), ProgramError>> {
        Box::pin(self.load_inner(module))
    }

    async fn load_inner(&self, module: Digest) -> Result<(Vec<u8>, bool), ProgramError> {
        let count = |source| self.shared.metrics.loads.with([source]).inc();
        if let Some(code) = self.read(move |loader| Ok(loader.cached(module))).await? {
            count("disk");
            return Ok((code, true));
        }

        if let Some(compiler) = remote::compiler() {
            match self.compile_remotely(compiler, module).await {
                Ok(code) => {
                    count("server");
                    return Ok((code, false));
                }
                Err(error) => {
                    tracing::warn!(%module, %error, "failed to get compiled code from a server; compiling locally")
                }
            }
        }

        let code = self.compile(module).await?;
        count("compiler");
        Ok((code, false))
    }

    /// Runs `work`, which reads a large file. It holds a permit even if the caller is canceled.
    async fn read<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Self) -> Result<T, ProgramError> + Send + 'static,
    ) -> Result<T, ProgramError> {
        let permit = Arc::clone(&self.shared.read_permits).acquire_owned().await;
        let loader = self.clone();
        in_thread(move || {
            let _permit = permit;
            work(&loader)
        })
        .await
    }

    async fn compile_remotely(
        &self,
        compiler: &dyn RemoteCompiler,
        module: Digest,
    ) -> Result<Vec<u8>, ProgramError> {
        let code = compiler
            .compile(&self.images, module, &self.shared.cranelift.target)
            .await
            .map_err(|error| ProgramError::Compile(error.reason))?;
        let loader = self.clone();
        in_thread(move || {
            // The server may have another version of wasmtime.
            Code::from_bytes(&loader.shared.cranelift.engine, &code)
                .map_err(|error| compile_error(&format!("{error:#}")))?;
            Ok(loader.cache(module, &loader.shared.cranelift, code))
        })
        .await
    }

    async fn compile(&self, module: Digest) -> Result<Vec<u8>, ProgramError> {
        let code_bytes = self.read(move |loader| check_module(&loader.images.module(&module)?)).await?;
        let _turn = self.shared.queue.wait(&self.namespace, code_bytes).await;

        // Read again, so that queued compilations do not hold their modules in memory.
        let images = self.images.clone();
        let wasm = in_thread(move || Ok(images.module(&module)?)).await?;
        let started_at = Instant::now();
        let compiled = self.shared.compile(wasm).await;
        let result = if compiled.is_ok() { "success" } else { "error" };
        self.shared.metrics.compilation.with([result]).observe(started_at.elapsed());

        let (code, backend) = compiled?;
        let loader = self.clone();
        in_thread(move || Ok(loader.cache(module, &backend, code))).await
    }

    /// Returns cached code if it loads. The node checks that itself, since a worker's report of a failure could force
    /// any number of compilations. Blocking.
    pub fn cached(&self, module: Digest) -> Option<Vec<u8>> {
        // Cranelift's code is faster, so it is preferred.
        self.cached_for(module, &self.shared.cranelift)
            .or_else(|| self.cached_for(module, self.shared.winch.as_ref()?))
    }

    fn cached_for(&self, module: Digest, backend: &Backend) -> Option<Vec<u8>> {
        let code = self.images.code_cache().get(&module, &backend.target)?;
        if let Err(error) = Code::from_bytes(&backend.engine, &code) {
            tracing::warn!(%module, %error, "failed to load cached code; recompiling");
            return None;
        }
        Some(code)
    }

    fn cache(&self, module: Digest, backend: &Backend, code: Vec<u8>) -> Vec<u8> {
        // A failed cache write only costs a recompilation later.
        if let Err(error) = self.images.code_cache().put(&module, &backend.target, &code) {
            tracing::warn!(%module, %error, "failed to cache compiled code");
        }
        code
    }
}

/// Returns the amount of code to queue a module by. Only a compiler process may try one that looks too expensive.
fn check_module(wasm: &[u8]) -> Result<usize, ProgramError> {
    embedded::check_absent(wasm).map_err(|error| ProgramError::Invalid(error.to_string()))?;
    if compiler::is_available() {
        // This parser is bounded for any input, unlike the estimate.
        ModuleReport::of(wasm).map_err(|error| ProgramError::Invalid(error.to_string()))?;
        if wasm.len() > ESTIMATED_BYTES_MAX {
            return Ok(wasm.len());
        }
    }
    match cost::check_compile_cost(wasm) {
        Ok(code_bytes) => Ok(code_bytes),
        Err(CostError::Invalid(error)) => Err(ProgramError::Invalid(error.to_string())),
        Err(_) if compiler::is_available() => Ok(wasm.len().max(SMALL_BYTES_MAX + 1)),
        Err(error) => Err(error.into()),
    }
}

/// Runs slow work on a dedicated thread.
pub async fn in_thread<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, ProgramError> + Send + 'static,
) -> Result<T, ProgramError> {
    let (sender, receiver) = oneshot::channel();
    let thread = thread::Builder::new().name("compile".to_owned()).spawn(move || {
        // The caller may have been canceled; the code is cached regardless.
        let _ = sender.send(work());
    });
    thread.map_err(|error| compile_error(&error))?;
    receiver.await.map_err(|_| compile_error(&"the compiler panicked"))?
}

fn compile_error(reason: &dyn fmt::Display) -> ProgramError {
    ProgramError::Interrupted(reason.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn cached_code_that_fails_to_load_is_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let wasm = wat::parse_str("(module)").unwrap();
        let store = Store::ephemeral(None, Some(dir.path())).unwrap();
        let module = Digest::of(&wasm);
        store.load(&wasm, "coracle.local/app:latest").unwrap();
        let loader = Compilations::shared().unwrap().loader(&store, "a");
        loader.cache(module, &loader.shared.cranelift, b"authentic, but not code".to_vec());
        for is_cached in [false, true] {
            assert_eq!(loader.load(module).await.unwrap().1, is_cached);
        }
    }
}
