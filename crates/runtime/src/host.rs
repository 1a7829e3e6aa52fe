//! State shared by all guests in a process: the engine, guest threads, epoch ticker and loaded programs.
//! Nodes in one process share one host.

use std::collections::HashMap;
use std::fmt;
use std::future::ready;
use std::sync::{Arc, Weak, mpsc};
use std::thread;

use coracle_images::{CompilationTarget, Digest};
use futures::FutureExt;
use futures::future::{BoxFuture, Shared, WeakShared};
use parking_lot::Mutex;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::{Semaphore, oneshot};
use tokio_util::task::AbortOnDropHandle;
use wasmtime::Engine;

use crate::cost::CostError;
use crate::cpu::CpuScheduler;
use crate::guest::Linkers;
use crate::program::{Code, Origin, Program, ProgramError, ProgramSource};
use crate::remote::{self, RemoteCompiler};
use crate::{compiler, cost, engine};

/// Maximum concurrent in-process compilations; each uses one thread per core.
const COMPILING_MAX: usize = 2;
/// Modules up to this size have their own queue, so they do not wait behind larger ones. Each queue runs one
/// compiler child at a time: more would not finish sooner.
const MEDIUM_MODULE_BYTES: usize = 32 << 20;
/// Largest code size that is compiled in-process, which takes a second or two.
const SMALL_CODE_BYTES: usize = 1 << 20;
/// Threads for guests' blocking file operations; more operations wait.
const BLOCKING_THREADS_MAX: usize = 32;
/// Task polls between checks of timers and sockets. Low, because a CPU-bound guest holds the thread for a
/// whole tick.
const EVENT_INTERVAL: u32 = 3;
/// Cache size above which unused programs are evicted.
const IDLE_PROGRAMS_MAX: usize = 64;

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

/// The shared part of every runtime in a process.
pub(crate) struct Host {
    linkers: Linkers,
    target: CompilationTarget,
    scheduler: CpuScheduler,
    guest_runtime: Option<Runtime>,
    compile_permits: Semaphore,
    /// Permits for compiler children: one for medium modules, one for large ones.
    child_permits: [Semaphore; 2],
    programs: Mutex<HashMap<ProgramSource, Entry>>,
}

type CompilationFuture = BoxFuture<'static, Result<Arc<Program>, Arc<ProgramError>>>;

/// A compilation, running or finished. Clones wait for the same one; dropping the last cancels it.
pub(crate) type SharedCompilation = Shared<CompilationFuture>;

enum Entry {
    Compiling(WeakShared<CompilationFuture>),
    Compiled(Arc<Program>),
}

impl Entry {
    fn is_used(&self) -> bool {
        match self {
            Self::Compiling(compilation) => compilation.upgrade().is_some(),
            Self::Compiled(program) => Arc::strong_count(program) > 1,
        }
    }
}

/// Keeps this process's engine alive for a runtime that starts later.
pub struct WarmEngine(#[expect(dead_code, reason = "held only to keep the engine alive")] Arc<Host>);

/// Creates the engine ahead of the first runtime. Blocks for tens of milliseconds to map the pool.
///
/// # Errors
/// If the engine or its threads cannot be created.
pub fn warm_engine() -> Result<WarmEngine, HostError> {
    Host::shared().map(WarmEngine)
}

/// The host of this process, while anybody uses it.
static SHARED: Mutex<Weak<Host>> = Mutex::new(Weak::new());

impl Host {
    /// Returns the process's host, creating it if there is none.
    pub(crate) fn shared() -> Result<Arc<Self>, HostError> {
        let mut shared = SHARED.lock();
        if let Some(host) = shared.upgrade() {
            return Ok(host);
        }
        let host = Arc::new(Self::new()?);
        *shared = Arc::downgrade(&host);
        Ok(host)
    }

    fn new() -> Result<Self, HostError> {
        let engine = engine::new().map_err(|error| HostError::Engine(format!("{error:#}")))?;
        let linkers = Linkers::new(&engine).map_err(|error| HostError::Engine(format!("{error:#}")))?;
        let threads = thread::available_parallelism().map_or(1, usize::from);
        let guest_runtime = Builder::new_multi_thread()
            .worker_threads(threads)
            .thread_name("guest")
            .max_blocking_threads(BLOCKING_THREADS_MAX)
            .event_interval(EVENT_INTERVAL)
            .enable_all()
            .build()?;
        Ok(Self {
            target: engine::target(&engine),
            scheduler: CpuScheduler::new(&engine, threads)?,
            linkers,
            guest_runtime: Some(guest_runtime),
            compile_permits: Semaphore::new(COMPILING_MAX),
            child_permits: [Semaphore::new(1), Semaphore::new(1)],
            programs: Mutex::default(),
        })
    }

    pub(crate) fn engine(&self) -> &Engine {
        self.linkers.components.engine()
    }

    pub(crate) fn scheduler(&self) -> &CpuScheduler {
        &self.scheduler
    }

    /// The tokio runtime for guests, separate from the control plane's.
    pub(crate) fn guest_runtime(&self) -> &Handle {
        match &self.guest_runtime {
            Some(runtime) => runtime.handle(),
            None => unreachable!("taken only when dropped"),
        }
    }

    /// Whether a program is already loaded.
    pub(crate) fn has_program(&self, source: &ProgramSource) -> bool {
        matches!(self.programs.lock().get(source), Some(Entry::Compiled(_)))
    }

    /// Loads the program in a module. Concurrent callers share one compilation, which runs while any of them
    /// waits.
    pub(crate) fn get_or_load_program(
        self: &Arc<Self>,
        images: &coracle_images::Store,
        source: ProgramSource,
    ) -> SharedCompilation {
        let mut programs = self.programs.lock();
        match programs.get(&source) {
            Some(Entry::Compiled(program)) => return ready(Ok(Arc::clone(program))).boxed().shared(),
            Some(Entry::Compiling(compilation)) => {
                if let Some(compilation) = compilation.upgrade() {
                    return compilation;
                }
            }
            None => {}
        }
        if programs.len() > IDLE_PROGRAMS_MAX {
            programs.retain(|_, entry| entry.is_used());
        }
        let (host, images, key) = (Arc::clone(self), images.clone(), source.clone());
        let task = AbortOnDropHandle::new(self.guest_runtime().spawn(async move {
            let loaded = host.load_program(&images, &source).await.map(Arc::new);
            let mut programs = host.programs.lock();
            match &loaded {
                Ok(program) => drop(programs.insert(source, Entry::Compiled(Arc::clone(program)))),
                // Failures are not cached: the next caller retries.
                Err(_) => drop(programs.remove(&source)),
            }
            loaded.map_err(Arc::new)
        }));
        let compilation =
            async move { task.await.unwrap_or_else(|error| Err(Arc::new(compile_error(&error)))) };
        let compilation = compilation.boxed().shared();
        if let Some(weak) = compilation.downgrade() {
            programs.insert(key, Entry::Compiling(weak));
        }
        compilation
    }

    async fn load_program(
        self: &Arc<Self>,
        images: &coracle_images::Store,
        source: &ProgramSource,
    ) -> Result<Program, ProgramError> {
        let (started_at, module) = (std::time::Instant::now(), source.module);
        let (code, is_cached) = self.load_or_compile(images, &module).await?;
        let origin = Origin { module, is_cached, load_time: started_at.elapsed(), info: Default::default() };
        Program::new(&self.linkers, code, source, origin)
    }

    /// Returns a module's code, from the cache or freshly compiled, and whether it was cached.
    ///
    /// # Errors
    /// If the module is invalid or too expensive to compile.
    pub(crate) async fn load_or_compile(
        self: &Arc<Self>,
        images: &coracle_images::Store,
        module: &Digest,
    ) -> Result<(Code, bool), ProgramError> {
        let (host, store, id) = (Arc::clone(self), images.clone(), *module);
        let cached =
            in_thread(move || Ok(Code::from_cached(host.engine(), store.code_cache(), &id, &host.target)))
                .await?;
        if let Some(code) = cached {
            return Ok((code, true));
        }
        if let Some(compiler) = remote::compiler() {
            match self.compile_remotely(compiler, images, module).await {
                Ok(code) => return Ok((code, false)),
                Err(error) => {
                    tracing::warn!(%module, %error, "failed to get compiled code from a server; compiling locally")
                }
            }
        }
        Ok((self.compile(images, module).await?, false))
    }

    async fn compile_remotely(
        self: &Arc<Self>,
        compiler: &dyn RemoteCompiler,
        images: &coracle_images::Store,
        module: &Digest,
    ) -> Result<Code, ProgramError> {
        let (host, images, module) = (Arc::clone(self), images.clone(), *module);
        let code = compiler
            .compile(&images, module, &remote::target_name(&self.target))
            .await
            .map_err(ProgramError::Compile)?;
        in_thread(move || {
            Code::load_and_cache(host.engine(), &code, images.code_cache(), &module, &host.target)
        })
        .await
    }

    async fn compile(
        self: &Arc<Self>,
        images: &coracle_images::Store,
        module: &Digest,
    ) -> Result<Code, ProgramError> {
        let (host, images, module) = (Arc::clone(self), images.clone(), *module);
        let source = images.clone();
        let (wasm, cost) = in_thread(move || {
            let wasm = source.module(&module)?;
            let cost = cost::check_compile_cost(&wasm);
            Ok((wasm, cost))
        })
        .await?;
        match cost {
            Err(CostError::Invalid(error)) => return Err(ProgramError::Invalid(error.to_string())),
            Ok(code_bytes) if code_bytes <= SMALL_CODE_BYTES || !compiler::is_available() => {}
            Err(error) if !compiler::is_available() => return Err(error.into()),
            _ => {
                let is_large = wasm.len() > MEDIUM_MODULE_BYTES;
                let _permit = self.child_permits[usize::from(is_large)].acquire().await;
                let code = compiler::compile(&wasm, None).await.map_err(ProgramError::Compile)?;
                let keep = move || {
                    Code::load_and_cache(host.engine(), &code, images.code_cache(), &module, &host.target)
                };
                return in_thread(keep).await;
            }
        }
        let _permit = self.compile_permits.acquire().await;
        in_thread(move || {
            let code = Code::compile(host.engine(), &wasm)?;
            Code::load_and_cache(host.engine(), &code, images.code_cache(), &module, &host.target)
        })
        .await
    }
}

/// Runs slow work on a dedicated thread.
async fn in_thread<T: Send + 'static>(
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
    ProgramError::Compile(reason.to_string())
}

impl Drop for Host {
    fn drop(&mut self) {
        let Some(guest_runtime) = self.guest_runtime.take() else { return };
        // Dropping a runtime joins its threads, which an async caller must not wait for. Detaching them as they
        // exit can crash (glibc bug 19951), so that is left for when no thread can be started.
        let (sender, receiver) = mpsc::sync_channel::<Runtime>(1);
        let _ = thread::Builder::new().name("guest-join".to_owned()).spawn(move || drop(receiver.recv()));
        if let Err(mpsc::SendError(guest_runtime)) = sender.send(guest_runtime) {
            guest_runtime.shutdown_background();
        }
    }
}

impl fmt::Debug for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Host").field("engine", &self.target).finish_non_exhaustive()
    }
}
