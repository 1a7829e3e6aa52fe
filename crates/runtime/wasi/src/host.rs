//! State shared by all guests in a process: the engine, guest threads, epoch ticker and loaded programs.
//! Each worker has one host. Nodes that run guests in their own process share one.

use std::sync::{Arc, OnceLock, Weak, mpsc};
use std::time::Instant;
use std::{fmt, thread};

use coracle_engine::HostError;
use coracle_engine::ProgramError;
use coracle_engine::code::{CodeSource, in_thread};
use coracle_engine::config::{Engines, SLOTS};
use coracle_engine::load_cache::{LoadCache, SharedLoad};
use coracle_engine::native::Code;
use coracle_http_server::{MemoryLimits, MemoryPool};
use coracle_util::budget::Resource;
use parking_lot::Mutex;
use tokio::runtime::{Builder, Handle, Runtime};
use wasmtime::Engine;

use crate::account::{Capacity, NodeAccount};
use crate::cpu::CpuScheduler;
use crate::guest::Linkers;
use crate::program::{Origin, Program, ProgramSource};

/// Threads for guests' blocking file operations; more operations wait. A throttled SQL statement holds one.
const BLOCKING_THREADS_MAX: usize = 256;
/// Task polls between checks of timers and sockets. Low, because a CPU-bound guest holds the thread for a
/// whole tick.
const EVENT_INTERVAL: u32 = 3;

/// What runs the guests of a process.
pub struct Host {
    engines: Engines,
    linkers: Linkers,
    /// Created when a module first needs them.
    on_demand_linkers: OnceLock<Result<Linkers, String>>,
    winch_linkers: OnceLock<Result<Linkers, String>>,
    scheduler: CpuScheduler,
    guest_runtime: Option<Runtime>,
    account: NodeAccount,
    /// What the clients of HTTP components hold. It does not count against a container, so that a client cannot cause
    /// an OOM kill.
    pub(crate) client_memory: MemoryPool,
    programs: Arc<LoadCache<ProgramSource, Program>>,
}

/// A program that may still be compiling.
pub type SharedCompilation = SharedLoad<Program>;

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
    pub fn shared() -> Result<Arc<Self>, HostError> {
        let mut shared = SHARED.lock();
        if let Some(host) = shared.upgrade() {
            return Ok(host);
        }
        let (engines, instances) = Engines::new(SLOTS)?;
        let threads = thread::available_parallelism().map_or(1, usize::from);
        let host = Arc::new(Self::new(engines, Capacity::detect(instances), threads)?);
        *shared = Arc::downgrade(&host);
        Ok(host)
    }

    /// Starts `threads` guest threads. Reads no files.
    pub fn new(engines: Engines, capacity: Capacity, threads: usize) -> Result<Self, HostError> {
        let linkers = Linkers::new(&engines.pooled)?;
        let guest_runtime = Builder::new_multi_thread()
            .worker_threads(threads)
            .thread_name("guest")
            .max_blocking_threads(BLOCKING_THREADS_MAX)
            .event_interval(EVENT_INTERVAL)
            .enable_all()
            .build()?;
        let all: Vec<_> = [&engines.pooled, &engines.on_demand].into_iter().chain(&engines.winch).collect();
        let account = NodeAccount::new(capacity);
        account.job_monitor.set_cores(threads);
        let client_bytes = capacity.client_bytes() as usize;
        let limits = MemoryLimits { total_bytes: client_bytes, client_bytes, ..MemoryLimits::COMPONENTS };
        Ok(Self {
            client_memory: MemoryPool::new(limits),
            scheduler: CpuScheduler::new(&all, threads)?,
            engines,
            on_demand_linkers: OnceLock::new(),
            winch_linkers: OnceLock::new(),
            linkers,
            guest_runtime: Some(guest_runtime),
            account,
            programs: LoadCache::new(capacity.memory_bytes, |program: &Program| {
                program.origin.memory.amount()
            }),
        })
    }

    /// The budget of all guests in this process.
    pub fn account(&self) -> &NodeAccount {
        &self.account
    }

    pub(crate) fn scheduler(&self) -> &CpuScheduler {
        &self.scheduler
    }

    /// The tokio runtime for guests, separate from the control plane's.
    pub fn guest_runtime(&self) -> &Handle {
        match &self.guest_runtime {
            Some(runtime) => runtime.handle(),
            None => unreachable!("taken only when dropped"),
        }
    }

    /// The programs that are loaded or loading.
    pub fn programs(&self) -> &LoadCache<ProgramSource, Program> {
        &self.programs
    }

    /// Loads the program in a module.
    pub fn get_or_load_program(
        self: &Arc<Self>,
        code: &Arc<dyn CodeSource>,
        source: ProgramSource,
    ) -> SharedCompilation {
        if self.programs.is_loaded(&source) {
            code.count_reuse();
        } else {
            code.join(source.module);
        }
        let load = Box::pin(Arc::clone(self).load_program(Arc::clone(code), source.clone()));
        self.programs.get_or_load(source, self.guest_runtime(), load)
    }

    async fn load_program(
        self: Arc<Self>,
        code_source: Arc<dyn CodeSource>,
        source: ProgramSource,
    ) -> Result<Program, ProgramError> {
        let started_at = Instant::now();
        let module = source.module;
        let host = Arc::clone(&self);
        let (native, is_cached) = code_source.code(module).await?;

        let memory = self.account.budget().reserve(Resource::Memory, native.private_bytes())?;
        let code = in_thread(move || Code::load(&host.engines, &native)).await?;
        let origin = Origin { module, is_cached, load_time: started_at.elapsed(), memory };
        if Engine::same(code.engine(), &self.engines.pooled) {
            return Program::new(&self.linkers, code, &source, origin);
        }

        // Outside the pool, nothing bounds wasmtime's own data for an instance, so each instance is charged for it.
        let bytes = code_source.instance_bytes(module).await?;
        let linkers = self.unpooled_linkers(code.engine())?;
        let mut program = Program::new(linkers, code, &source, origin)?;
        program.overhead.unpooled_bytes = Some(bytes);
        Ok(program)
    }

    /// Returns the linkers of the on-demand or the Winch engine. A linker works only with its own engine.
    fn unpooled_linkers(&self, engine: &Engine) -> Result<&Linkers, ProgramError> {
        let is_on_demand = Engine::same(engine, &self.engines.on_demand);
        let cell = if is_on_demand { &self.on_demand_linkers } else { &self.winch_linkers };
        let linkers = cell.get_or_init(|| Linkers::new(engine).map_err(|error| format!("{error:#}")));
        linkers.as_ref().map_err(|error| ProgramError::Link(error.clone()))
    }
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
        f.debug_struct("Host").finish_non_exhaustive()
    }
}
