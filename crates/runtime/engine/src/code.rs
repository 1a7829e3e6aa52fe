//! Gets the native code of a module: from the code cache, a server or the compiler. This is the node's task, since it
//! holds the image store and the keys that verify code. It leaves parsing to the [`compiler`] jobs, and loading to the
//! process that runs the guests.

use std::sync::{Arc, Weak};
use std::time::Instant;
use std::{fmt, thread};

use bytes::Bytes;
use coracle_confinement::job::{JobError, Request};
use coracle_images::{CompilationTarget, Digest, Store};
use coracle_util::fair::{Turn, Turns};
use coracle_util::lru::{self, LruCache};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use tokio::sync::oneshot;
use wasmtime::Engine;

use crate::compile_queue::{CompileQueue, Demand, Demands};
use crate::compiler::{
    CheckCode, Compiler, EstimateCost, EstimateInstance, REPLY_BYTES_MAX, Settings, Unfit,
};
use crate::error::HostError;
use crate::error::ProgramError;
use crate::metrics::ModuleMetrics;
use crate::native::NativeCode;
use crate::remote::{self, RemoteCompiler};
use crate::{compiler, config, settings};

/// Files of cached code that are read at a time, in total and for one namespace. This bounds their memory.
const READING_MAX: usize = 3;
const NAMESPACE_READING_MAX: usize = 2;
/// Modules whose code is fetched from a server at a time, in total and for one namespace. Others wait.
const FETCHING_MAX: usize = 3;
const NAMESPACE_FETCHING_MAX: usize = 2;
/// Modules that are inspected at a time, each for a different namespace. Others wait.
const INSPECTIONS_MAX: usize = 2;
/// Estimates of instance sizes that are remembered. The least recently used is evicted.
const INSTANCE_SIZES_MAX: usize = 256;

/// Where a process that runs guests gets their code.
pub trait CodeSource: Send + Sync {
    /// Returns a module's code, and whether it was in the code cache.
    fn code(&self, module: Digest) -> BoxFuture<'_, Result<(NativeCode, bool), ProgramError>>;

    /// Estimates the memory of wasmtime's own data for one instance of a module, in bytes.
    fn instance_bytes(&self, module: Digest) -> BoxFuture<'_, Result<u64, ProgramError>>;

    /// Records that a module was needed and already loaded.
    fn count_reuse(&self) {}

    /// Records that a module is needed, which another namespace may already be loading.
    fn join(&self, _module: Digest) {}
}

/// One of wasmtime's compilers. Each has its own entries in the code cache.
#[derive(Clone)]
struct Backend {
    target: CompilationTarget,
    compiler: Compiler,
}

impl Backend {
    fn new(engine: &Engine, compiler: Compiler) -> Self {
        Self { target: config::target(engine), compiler }
    }

    async fn compile(&self, wasm: Bytes) -> Result<Vec<u8>, ProgramError> {
        Ok(compiler::compile(wasm, self.compiler.clone()).await?)
    }
}

/// The queues and metrics that all nodes in a process share.
pub struct Compilations {
    cranelift: Backend,
    winch: Option<Backend>,
    reading: Turns,
    fetching: Turns,
    inspections: Turns,
    queue: CompileQueue,
    demands: Demands,
    instance_sizes: Mutex<LruCache<Digest, u64>>,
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
            cranelift: Backend::new(&engine, Compiler::Cranelift),
            winch: config::new_winch()?.map(|engine| Backend::new(&engine, Compiler::Winch)),
            reading: Turns::new(READING_MAX, NAMESPACE_READING_MAX),
            fetching: Turns::new(FETCHING_MAX, NAMESPACE_FETCHING_MAX),
            inspections: Turns::new(INSPECTIONS_MAX, 1),
            queue: CompileQueue::default(),
            demands: Demands::default(),
            instance_sizes: Mutex::new(lru::new(INSTANCE_SIZES_MAX)),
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
        Box::pin(async move {
            if let Some(bytes) = self.shared.instance_sizes.lock().get(&module) {
                return Ok(*bytes);
            }
            let estimate = |wasm| compiler::request(&EstimateInstance, wasm);
            let bytes = self.inspect(module, estimate, REPLY_BYTES_MAX).await?;
            self.shared.instance_sizes.lock().insert(module, bytes);
            Ok(bytes)
        })
    }

    fn count_reuse(&self) {
        self.shared.metrics.loads.with(["memory"]).inc();
    }

    fn join(&self, module: Digest) {
        self.demand(module);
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
        let demand = self.demand(module);
        let turn = demand.wait(&self.shared.reading).await;
        let loader = self.clone();
        if let Some(code) = with_turn(turn, move || Ok(loader.cached(module))).await?.0 {
            count("disk");
            return Ok((code, true));
        }

        if let Some(compiler) = remote::compiler() {
            match self.compile_remotely(compiler, module, &demand).await {
                Ok(code) => {
                    count("server");
                    return Ok((code, false));
                }
                Err(error) => {
                    tracing::warn!(%module, %error, "failed to get compiled code from a server; compiling locally")
                }
            }
        }

        let code = self.compile(module, &demand).await?;
        count("compiler");
        Ok((code, false))
    }

    /// Runs the job that `prepare` returns for a module, and returns its reply of up to `bytes_max` bytes.
    ///
    /// # Errors
    /// If the module cannot be read, or the job fails.
    pub async fn inspect<T: DeserializeOwned + Send + 'static>(
        &self,
        module: Digest,
        prepare: fn(Bytes) -> Request,
        bytes_max: usize,
    ) -> Result<T, ProgramError> {
        let turn = self.demand(module).wait(&self.shared.inspections).await;
        let (wasm, _turn) = self.read_module(module, turn).await?;
        prepare(wasm).reply(bytes_max).await.map_err(|error| match error {
            JobError::Rejected(problem) => ProgramError::Invalid(problem),
            JobError::Interrupted(cause) => ProgramError::Interrupted(cause),
        })
    }

    fn demand(&self, module: Digest) -> Arc<Demand> {
        self.shared.demands.add(module, &self.namespace)
    }

    async fn read_module(&self, module: Digest, turn: Turn) -> Result<(Bytes, Turn), ProgramError> {
        let images = self.images.clone();
        with_turn(turn, move || Ok(images.module(&module)?)).await
    }

    async fn compile_remotely(
        &self,
        compiler: &dyn RemoteCompiler,
        module: Digest,
        demand: &Demand,
    ) -> Result<Vec<u8>, ProgramError> {
        let wait_for_turn = || demand.wait(&self.shared.fetching).boxed();
        let (code, _turn) = compiler
            .compile(&self.images, module, &self.shared.cranelift.target, &wait_for_turn)
            .await
            .map_err(|error| ProgramError::Compile(error.reason))?;
        let code = Bytes::from(code);

        // The server may have another version of wasmtime.
        let check = compiler::request(&CheckCode(Settings::current()), code.clone());
        match check.reply(0).await {
            Ok(()) => {}
            Err(rejected @ JobError::Rejected(_)) => return Err(rejected.into()),
            // The code is checked again when it is loaded, but must not be cached.
            Err(JobError::Interrupted(_)) => return Ok(code.into()),
        }
        let loader = self.clone();
        in_thread(move || Ok(loader.cache(module, &loader.shared.cranelift, code.into()))).await
    }

    async fn compile(&self, module: Digest, demand: &Demand) -> Result<Vec<u8>, ProgramError> {
        let estimate = |wasm| {
            compiler::request(&EstimateCost { has_limits: coracle_confinement::job::is_available() }, wasm)
        };
        let code_bytes: Result<usize, Unfit> = self.inspect(module, estimate, REPLY_BYTES_MAX).await?;
        let turn = demand.wait(self.shared.queue.for_size(code_bytes?)).await;

        // Read again, so that queued compilations do not hold their modules in memory.
        let (wasm, _turn) = self.read_module(module, turn).await?;
        let started_at = Instant::now();
        let compiled = self.shared.compile(wasm).await;
        let result = if compiled.is_ok() { "success" } else { "error" };
        self.shared.metrics.compilation.with([result]).observe(started_at.elapsed());

        let (code, backend) = compiled?;
        let loader = self.clone();
        in_thread(move || Ok(loader.cache(module, &backend, code))).await
    }

    /// Returns cached code. Its signature covers the engine's identity, so it need not be loaded to be checked. Blocking.
    pub fn cached(&self, module: Digest) -> Option<Vec<u8>> {
        // Cranelift's code is faster, so it is preferred.
        self.cached_for(module, &self.shared.cranelift)
            .or_else(|| self.cached_for(module, self.shared.winch.as_ref()?))
    }

    fn cached_for(&self, module: Digest, backend: &Backend) -> Option<Vec<u8>> {
        let code = self.images.code_cache().get(&module, &backend.target)?;
        if Engine::detect_precompiled(&code).is_none() {
            tracing::warn!(%module, "cached code has an unknown format; recompiling");
            return None;
        }
        Some(code)
    }

    fn cache(&self, module: Digest, backend: &Backend, code: Vec<u8>) -> Vec<u8> {
        // A failed cache write only costs a recompilation later.
        if let Err(error) = self.images.cache_code(&module, &backend.target, &code) {
            tracing::warn!(%module, %error, "failed to cache compiled code");
        }
        code
    }
}

/// Runs `work`, which reads a large file. It holds the turn even if the caller is canceled.
async fn with_turn<T: Send + 'static>(
    turn: Turn,
    work: impl FnOnce() -> Result<T, ProgramError> + Send + 'static,
) -> Result<(T, Turn), ProgramError> {
    in_thread(move || Ok((work()?, turn))).await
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
