//! The host-side state of one instance, and the linkers that expose it. A guest can access nothing outside
//! its own [`Guest`].

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, Instant};

use coracle_host_interfaces::{CapabilitiesView, Context, Grants, View};
use coracle_pod_network::PodNet;
use coracle_telemetry::Scope;
use coracle_util::budget::{Budget, Exhausted};
use wasmtime::component::{Linker, ResourceTable, ResourceTableError};
use wasmtime::{
    AsContextMut as _, CallHook, CallHookHandler, Engine, Store, StoreHookState, UpdateDeadline,
    WasmBacktrace,
};
use wasmtime_wasi::cli::{WasiCli, WasiCliCtxView, WasiCliView};
use wasmtime_wasi::clocks::{WasiClocksCtxView, WasiClocksView};
use wasmtime_wasi::random::WasiRandom;
use wasmtime_wasi::sockets::{WasiSockets, WasiSocketsView};
use wasmtime_wasi::{WasiCtx, WasiCtxView, WasiView, async_trait};
use wasmtime_wasi_http::{WasiHttpCtx, WasiHttpCtxView, WasiHttpView};

use crate::cpu::has_used_time_slice;
use crate::files::{self, ContainerFs, Files, SqliteLocks};
use crate::footprint::Footprint;
use crate::http::{self, OutgoingHttp};
use crate::lifecycle::{self, Lifecycle};
use crate::permissions::{self, PermissionsView};
use crate::process::{MemoryLimiter, Overhead, Process};
use crate::sockets::{self, Sockets};
use crate::spawn::{self, ProcessView, Spawner};
use crate::stacks::{self, Stacks};
use crate::store_limits::{self, Allowance};
use crate::telemetry::TaskScopes;
use crate::{p3, preview1};

/// Handles (files, sockets, streams, pollables …) that a guest may hold at a time. The
/// next one traps, as running out of table space does.
const HANDLES_MAX: usize = 16_384;
/// An instance that keeps more handles between requests is taken to leak them.
const IDLE_HANDLES_MAX: usize = 1024;
/// Bytes of header names and values that one message may carry.
const HEADER_BYTES_MAX: usize = 128 << 10;
/// Host calls between two checks of the handles and the time. One call adds at most 128 KiB behind a handle.
const CALLS_PER_CHECK: u32 = 8;
/// How long a guest may call the host without yielding.
const YIELD_INTERVAL: Duration = Duration::from_millis(20);

/// A store's data.
pub(crate) struct Guest {
    wasi: WasiCtx,
    http: WasiHttpCtx,
    table: ResourceTable,
    capabilities: Capabilities,
    memory: MemoryLimiter,
    footprint: Footprint,
    stacks: Stacks,
    allowance: Allowance,
    host_calls: u32,
    /// When [`HostCallMeter`] last yielded.
    yielded_at: Instant,
    /// A core module's file descriptors; components use `table`.
    preview1: preview1::State,
    sqlite_locks: SqliteLocks,
    /// Whether the current call has returned normally.
    has_finished: bool,
}

impl Drop for Guest {
    fn drop(&mut self) {
        if self.has_finished {
            http::finish_bodies(&mut self.table);
        }
    }
}

/// What a guest can reach beyond its own memory.
pub(crate) struct Capabilities {
    /// None for functions.
    pub(crate) files: Option<ContainerFs>,
    pub(crate) net: PodNet,
    pub(crate) outgoing: OutgoingHttp,
    /// The container's stores and databases.
    pub(crate) context: Arc<Context>,
    pub(crate) grants: Arc<Grants>,
    /// See [`coracle_host_interfaces::never_finishes_blobs`].
    pub(crate) stores_dropped_blobs: bool,
    /// The process that the instance belongs to.
    pub(crate) process: Arc<Process>,
    /// Spawns child processes; `None` for functions.
    pub(crate) spawner: Option<Spawner>,
}

/// Charges for stacks and handles, whichever interface they belong to. Also yields, since code that only returns and
/// calls the host never checks the epoch.
struct HostCallMeter;

#[async_trait]
impl CallHookHandler<Guest> for HostCallMeter {
    async fn handle_call_event(
        &self,
        mut store: StoreHookState<'_, Guest>,
        hook: CallHook,
    ) -> wasmtime::Result<()> {
        let guest = store.data_mut();
        match hook {
            CallHook::CallingWasm => {
                return Ok(guest.memory.use_stacks(guest.stacks.enter(stacks::current_address()))?);
            }
            CallHook::ReturningFromWasm => {
                guest.stacks.leave(stacks::current_address());
                return Ok(());
            }
            CallHook::CallingHost => {}
            CallHook::ReturningFromHost => return Ok(()),
        }

        guest.host_calls = guest.host_calls.wrapping_add(1);
        if !guest.host_calls.is_multiple_of(CALLS_PER_CHECK) {
            return Ok(());
        }

        // Handles are charged after they are created, since wasmtime's own host functions do not use the budget.
        if guest.footprint.is_due() {
            let bytes = guest.footprint.measure(&mut guest.table, guest.preview1.descriptor_count());
            guest.memory.set_handle_bytes(bytes)?;
        }

        if guest.yielded_at.elapsed() > YIELD_INTERVAL && has_used_time_slice() {
            yield_time_slice().await;
            guest.yielded_at = Instant::now();
        }
        Ok(())
    }
}

/// Ends the guest's time slice. The CPU scheduler would take Tokio's deferred wake-up for a guest that blocks.
async fn yield_time_slice() {
    let mut has_yielded = false;
    poll_fn(|cx| {
        if std::mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

impl Capabilities {
    fn budget(&self) -> &Budget {
        self.process.account.budget()
    }
}

impl Guest {
    /// A store for one instance, whose calls yield at every tick of the epoch.
    ///
    /// # Errors
    /// If the container's budget does not allow another instance.
    pub(crate) fn new_store(
        engine: &Engine,
        overhead: Overhead,
        wasi: WasiCtx,
        capabilities: Capabilities,
    ) -> Result<Store<Self>, Exhausted> {
        let mut table = ResourceTable::new();
        table.set_max_capacity(HANDLES_MAX);
        let mut http = WasiHttpCtx::new();
        http.set_field_size_limit(HEADER_BYTES_MAX);

        let mut memory = MemoryLimiter::new(Arc::clone(&capabilities.process))?;
        memory.add_overhead(overhead)?;
        let guest = Self {
            wasi,
            http,
            table,
            memory,
            stacks: Stacks::default(),
            allowance: Allowance::new(Arc::clone(&capabilities.process.account), overhead.is_concurrent),
            footprint: Footprint::default(),
            host_calls: 0,
            yielded_at: Instant::now(),
            capabilities,
            preview1: preview1::State::default(),
            sqlite_locks: SqliteLocks::default(),
            has_finished: false,
        };

        let mut store = Store::new(engine, guest);
        store.limiter(|guest| &mut guest.memory);

        // Every tick interrupts the guest. Only a guest that has yielded can be throttled or killed.
        store.set_epoch_deadline(1);
        store.epoch_deadline_callback(|store| {
            let sampler = store.data().capabilities.process.account.cpu().sampler();
            sampler.interrupt(|| WasmBacktrace::capture(&store));
            Ok(if has_used_time_slice() { UpdateDeadline::Yield(1) } else { UpdateDeadline::Continue(1) })
        });

        store.call_hook_async(HostCallMeter);
        store_limits::renew(store.as_context_mut())?;
        Ok(store)
    }

    /// Marks the start of a call. If the guest is dropped before [`Self::mark_call_returned`], its unfinished HTTP bodies
    /// are aborted, so that readers see an error.
    pub(crate) fn mark_call_started(&mut self) {
        self.has_finished = false;
    }

    /// Marks the call as having returned normally.
    pub(crate) fn mark_call_returned(&mut self) {
        self.has_finished = true;
    }

    /// Checks that the instance can wait for another request.
    ///
    /// # Errors
    /// With what it did, if its state may be inconsistent or if it would keep others waiting.
    pub(crate) fn check_reusable(&mut self) -> Result<(), &'static str> {
        if self.memory.was_denied_memory() {
            Err("ran out of memory")
        } else if http::has_open_body(&mut self.table) {
            Err("left an HTTP body unfinished")
        } else if self.sqlite_locks.holds_any() {
            Err("left a SQLite transaction or cursor open")
        } else if self.table.len() > IDLE_HANDLES_MAX {
            Err("left too many handles open")
        } else {
            Ok(())
        }
    }

    /// Attributes the following host calls to a request, or to none.
    pub(crate) fn enter_scope(&self, scope: Option<&Scope>) {
        if let Some(tracer) = &self.capabilities.outgoing.tracer {
            tracer.enter(scope);
        }
    }

    /// Returns a hook that attributes host calls to the requests of a WASI 0.3 instance, if the node exports traces.
    pub(crate) fn new_task_scopes(&self) -> Option<TaskScopes> {
        let tracer = self.capabilities.outgoing.tracer.clone()?;
        Some(TaskScopes::new(tracer, self.capabilities.budget().clone()))
    }

    /// Whether a call has failed with `error` because of the container's memory limit.
    pub(crate) fn is_out_of_memory(&self, error: &wasmtime::Error) -> bool {
        // The table of handles reports the same error.
        let has_too_many_items =
            matches!(error.downcast_ref(), Some(ResourceTableError::Full)) && self.table.len() < HANDLES_MAX;
        self.memory.was_denied_memory() || (has_too_many_items && self.allowance.is_limited_by_memory())
    }

    pub(crate) fn allowance_and_memory(&mut self) -> (&mut Allowance, &MemoryLimiter) {
        (&mut self.allowance, &self.memory)
    }

    /// The instance's charge against the container's memory limit.
    pub(crate) fn memory_limiter(&self) -> &MemoryLimiter {
        &self.memory
    }

    pub(crate) fn memory_limiter_mut(&mut self) -> &mut MemoryLimiter {
        &mut self.memory
    }

    fn lifecycle(&mut self) -> Lifecycle<'_> {
        Lifecycle { process: &self.capabilities.process, net: &self.capabilities.net, table: &mut self.table }
    }

    fn processes(&mut self) -> ProcessView<'_> {
        ProcessView { spawner: self.capabilities.spawner.as_ref(), table: &mut self.table }
    }

    fn permissions(&mut self) -> PermissionsView<'_> {
        PermissionsView { root: self.capabilities.files.as_ref() }
    }

    fn sockets(&mut self) -> Sockets<'_> {
        Sockets {
            net: &self.capabilities.net,
            budget: self.capabilities.budget(),
            spawner: self.capabilities.spawner.as_ref(),
            table: &mut self.table,
        }
    }

    fn files(&mut self) -> Files<'_> {
        Files {
            root: self.capabilities.files.as_ref(),
            cli: self.wasi.cli(),
            table: &mut self.table,
            sqlite_locks: &mut self.sqlite_locks,
        }
    }
}

impl WasiView for Guest {
    fn ctx(&mut self) -> WasiCtxView<'_> {
        WasiCtxView { ctx: &mut self.wasi, table: &mut self.table }
    }
}

impl CapabilitiesView for Guest {
    fn capabilities(&mut self) -> View<'_> {
        let Capabilities { context, grants, stores_dropped_blobs, .. } = &self.capabilities;
        View { context, grants, stores_dropped_blobs: *stores_dropped_blobs, table: &mut self.table }
    }
}

impl preview1::View for Guest {
    fn state(&mut self) -> &mut preview1::State {
        &mut self.preview1
    }

    fn table(&mut self) -> &mut ResourceTable {
        &mut self.table
    }

    fn cli(&mut self) -> WasiCliCtxView<'_> {
        WasiCliCtxView { ctx: self.wasi.cli(), table: &mut self.table }
    }

    fn clocks(&mut self) -> WasiClocksCtxView<'_> {
        WasiClocksView::clocks(self)
    }

    fn net(&self) -> &PodNet {
        &self.capabilities.net
    }

    fn root(&self) -> Option<&ContainerFs> {
        self.capabilities.files.as_ref()
    }

    fn spawner(&self) -> Option<&Spawner> {
        self.capabilities.spawner.as_ref()
    }
}

impl WasiHttpView for Guest {
    fn http(&mut self) -> WasiHttpCtxView<'_> {
        WasiHttpCtxView {
            hooks: &mut self.capabilities.outgoing,
            table: &mut self.table,
            ctx: &mut self.http,
        }
    }
}

/// The linkers for components and for core modules.
pub(crate) struct Linkers {
    /// WASI 0.2, 0.3 and the like. What it defines is listed in `imports`.
    pub(crate) components: Linker<Guest>,
    /// WASI 0.1.
    pub(crate) modules: wasmtime::Linker<Guest>,
}

impl Linkers {
    /// Defines every host function. This accounts for most of the crate's machine code, so unit tests
    /// must not reach it: their binary would compile it again. Run guests in `cri-server/tests/cri` instead.
    pub(crate) fn new(engine: &Engine) -> wasmtime::Result<Self> {
        let mut modules = wasmtime::Linker::new(engine);
        preview1::add_to_linker(&mut modules)?;
        Ok(Self { components: component_linker(engine)?, modules })
    }
}

fn component_linker(engine: &Engine) -> wasmtime::Result<Linker<Guest>> {
    let mut linker = Linker::new(engine);
    wasmtime_wasi::p2::add_to_linker_proxy_interfaces_async(&mut linker)?;
    wasmtime_wasi_http::p2::add_only_http_to_linker_async(&mut linker)?;
    http::bound_stored_data(&mut linker)?;
    http::detach_request_headers(&mut linker)?;
    add_command_interfaces(&mut linker)?;
    files::add_to_linker(&mut linker, Guest::files)?;
    sockets::add_to_linker(&mut linker, Guest::sockets)?;
    lifecycle::add_to_linker(&mut linker, Guest::lifecycle)?;
    permissions::add_to_linker(&mut linker, Guest::permissions)?;
    spawn::add_to_linker(&mut linker, Guest::processes)?;
    coracle_host_interfaces::add_to_linker(&mut linker)?;
    if engine.get_concurrency_support() {
        p3::add_to_linker(&mut linker)?;
        wasmtime_wasi_http::p3::add_to_linker(&mut linker)?;
        http::bound_stored_data_p3(&mut linker)?;
        files::p3::add_to_linker(&mut linker, Guest::files)?;
        sockets::p3::add_to_linker(&mut linker, Guest::sockets)?;
    }
    Ok(linker)
}

/// Adds what `wasi:cli/command` has beyond `wasi:http/proxy`, except files and sockets, which this crate
/// implements. wasmtime-wasi only offers these bundled with its own files and sockets, which are slow to
/// compile.
fn add_command_interfaces(linker: &mut Linker<Guest>) -> wasmtime::Result<()> {
    use wasmtime_wasi::p2::bindings::{cli, random, sockets};

    random::insecure::add_to_linker::<Guest, WasiRandom>(linker, |guest| guest.wasi.random())?;
    random::insecure_seed::add_to_linker::<Guest, WasiRandom>(linker, |guest| guest.wasi.random())?;
    cli::exit::add_to_linker::<Guest, WasiCli>(linker, WasiCliView::cli)?;
    cli::environment::add_to_linker::<Guest, WasiCli>(linker, WasiCliView::cli)?;
    cli::terminal_input::add_to_linker::<Guest, WasiCli>(linker, WasiCliView::cli)?;
    cli::terminal_output::add_to_linker::<Guest, WasiCli>(linker, WasiCliView::cli)?;
    cli::terminal_stdin::add_to_linker::<Guest, WasiCli>(linker, WasiCliView::cli)?;
    cli::terminal_stdout::add_to_linker::<Guest, WasiCli>(linker, WasiCliView::cli)?;
    cli::terminal_stderr::add_to_linker::<Guest, WasiCli>(linker, WasiCliView::cli)?;
    // The `network` handle is only a placeholder: there is just one network.
    let options = sockets::network::LinkOptions::default();
    sockets::network::add_to_linker::<Guest, WasiSockets>(linker, &options, WasiSocketsView::sockets)?;
    sockets::instance_network::add_to_linker::<Guest, WasiSockets>(linker, WasiSocketsView::sockets)
}
