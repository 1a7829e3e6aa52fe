//! Charges SQLite's allocations to the connection that the current thread works for.
//!
//! SQLite's own heap limit applies to the whole process, so one tenant could use it up for all. Instead, its
//! allocator is wrapped. SQLite fails a statement cleanly when an allocation fails, so the wrapper also stops deep
//! recursion, and work on large values between two calls of the progress handler.

#![expect(unsafe_code, reason = "rusqlite has no API for SQLite's allocator")]

use std::cell::RefCell;
use std::ffi::{c_int, c_void};
use std::ptr;
use std::sync::{Arc, LazyLock, OnceLock};
use std::time::{Duration, Instant};

use coracle_util::budget::{Budget, Reservation, Resource};
use parking_lot::Mutex;
use rusqlite::ffi;

use super::Error;
use super::control::Control;

/// Maximum heap of one connection. A statement that needs more fails with `out of memory`.
const HEAP_BYTES_MAX: u64 = 256 << 20;
/// Maximum stack depth at which SQLite may allocate. Threads have at least 2 MiB.
const STACK_BYTES_MAX: usize = 512 << 10;
/// The granularity of charges. An interrupted statement can still allocate this much at once, to roll back.
const STEP_BYTES: u64 = 128 << 10;
/// The smallest allocation at which a statement is throttled. SQLite makes smaller ones while holding global locks.
const THROTTLED_BYTES_MIN: u64 = 16 << 10;
/// The time between checks of the CPU limit, each of which takes a system call.
const THROTTLE_INTERVAL: Duration = Duration::from_millis(1);

thread_local! {
    static CURRENT: RefCell<Option<Scope>> = const { RefCell::new(None) };
}

static ORIGINAL: OnceLock<Allocator> = OnceLock::new();
static IS_INSTALLED: LazyLock<bool> = LazyLock::new(|| install().is_some());

/// The memory of one connection.
pub(super) struct Heap(Arc<Mutex<Usage>>);

struct Usage {
    bytes: u64,
    memory: Reservation,
}

struct Scope {
    usage: Arc<Mutex<Usage>>,
    control: Arc<Control>,
    throttled_at: Instant,
    stack_start: usize,
    is_exempt: bool,
}

#[derive(Clone, Copy)]
struct Allocator {
    malloc: unsafe extern "C" fn(c_int) -> *mut c_void,
    realloc: unsafe extern "C" fn(*mut c_void, c_int) -> *mut c_void,
    free: unsafe extern "C" fn(*mut c_void),
    size: unsafe extern "C" fn(*mut c_void) -> c_int,
}

impl Heap {
    /// Creates an empty heap. The first call must precede any other use of SQLite in the process.
    pub(super) fn new(budget: &Budget) -> Result<Self, Error> {
        // SQLite must be initialized outside a scope, since its global state belongs to no connection.
        if !*IS_INSTALLED {
            return Err(Error::Other("failed to initialize SQLite".to_owned()));
        }
        let memory = budget.reserve(Resource::Memory, STEP_BYTES)?;
        Ok(Self(Arc::new(Mutex::new(Usage { bytes: 0, memory }))))
    }

    /// Runs `operation`, and charges what SQLite allocates meanwhile.
    pub(super) fn run<T>(&self, control: Arc<Control>, operation: impl FnOnce() -> T) -> T {
        struct Leave;
        impl Drop for Leave {
            fn drop(&mut self) {
                CURRENT.set(None);
            }
        }
        let usage = Arc::clone(&self.0);
        CURRENT.set(Some(Scope {
            usage,
            control,
            throttled_at: Instant::now(),
            stack_start: stack_position(),
            is_exempt: false,
        }));
        let _leave = Leave;
        operation()
    }
}

/// Pauses the current thread's statement while it is at its CPU limit. Returns whether it should end.
pub(super) fn should_stop() -> bool {
    let check = |scope: &mut Scope| {
        scope.throttle();
        scope.control.is_stopped()
    };
    with_scope(check).unwrap_or(false)
}

/// Runs `operation` without failing its allocations, because rusqlite panics if it cannot read a value. They still
/// count against later ones.
pub(super) fn exempt<T>(operation: impl FnOnce() -> T) -> T {
    with_scope(|scope| scope.is_exempt = true);
    let result = operation();
    with_scope(|scope| scope.is_exempt = false);
    result
}

impl Scope {
    /// Whether SQLite may allocate `more` bytes.
    fn admit(&mut self, more: u64) -> bool {
        if more >= THROTTLED_BYTES_MIN {
            self.throttle();
        }
        let mut usage = self.usage.lock();
        let total = usage.bytes + more;
        let is_allowed = total <= HEAP_BYTES_MAX
            && self.stack_start.abs_diff(stack_position()) <= STACK_BYTES_MAX
            && (more <= STEP_BYTES || !self.control.is_stopped())
            && (total <= usage.memory.amount()
                || usage.memory.resize(total.next_multiple_of(STEP_BYTES)).is_ok());
        is_allowed || self.is_exempt
    }

    fn throttle(&mut self) {
        if self.throttled_at.elapsed() >= THROTTLE_INTERVAL {
            self.control.throttle();
            self.throttled_at = Instant::now();
        }
    }

    fn record(&mut self, freed: u64, allocated: u64) {
        let mut usage = self.usage.lock();
        usage.bytes = (usage.bytes + allocated).saturating_sub(freed);
        let spare = usage.memory.amount().saturating_sub(usage.bytes);
        if spare > 2 * STEP_BYTES {
            usage.memory.shrink(spare - STEP_BYTES);
        }
    }
}

/// Never panics, since SQLite calls it.
fn with_scope<T>(operation: impl FnOnce(&mut Scope) -> T) -> Option<T> {
    CURRENT.try_with(|current| current.try_borrow_mut().ok()?.as_mut().map(operation)).ok().flatten()
}

fn stack_position() -> usize {
    let marker = 0_u8;
    ptr::from_ref(std::hint::black_box(&marker)).addr()
}

/// Wraps SQLite's allocator, and initializes SQLite.
fn install() -> Option<()> {
    let check = |code: c_int| (code == ffi::SQLITE_OK).then_some(());
    // SAFETY: All fields are nullable pointers. Each option gets the argument that SQLite documents, and SQLite
    // copies the methods. `IS_INSTALLED` keeps other threads out of SQLite meanwhile.
    unsafe {
        let mut methods: ffi::sqlite3_mem_methods = std::mem::zeroed();
        check(ffi::sqlite3_config(ffi::SQLITE_CONFIG_GETMALLOC, &raw mut methods))?;
        let original = Allocator {
            malloc: methods.xMalloc?,
            realloc: methods.xRealloc?,
            free: methods.xFree?,
            size: methods.xSize?,
        };
        ORIGINAL.set(original).ok()?;
        methods.xMalloc = Some(charged_malloc);
        methods.xRealloc = Some(charged_realloc);
        methods.xFree = Some(charged_free);
        check(ffi::sqlite3_config(ffi::SQLITE_CONFIG_MALLOC, &raw const methods))?;
        // Statistics take a global lock for every allocation.
        check(ffi::sqlite3_config(ffi::SQLITE_CONFIG_MEMSTATUS, c_int::from(false)))?;
        check(ffi::sqlite3_initialize())
    }
}

impl Allocator {
    /// # Safety
    /// `block` is null or a live allocation of this allocator.
    unsafe fn bytes(&self, block: *mut c_void) -> u64 {
        // SAFETY: Guaranteed by the caller.
        if block.is_null() { 0 } else { unsafe { (self.size)(block) }.unsigned_abs().into() }
    }
}

unsafe extern "C" fn charged_malloc(bytes: c_int) -> *mut c_void {
    let Some(original) = ORIGINAL.get() else { return ptr::null_mut() };
    if with_scope(|scope| scope.admit(bytes.unsigned_abs().into())) == Some(false) {
        return ptr::null_mut();
    }
    // SAFETY: SQLite's argument is passed on unchanged.
    let block = unsafe { (original.malloc)(bytes) };
    // SAFETY: The block was just allocated.
    let allocated = unsafe { original.bytes(block) };
    with_scope(|scope| scope.record(0, allocated));
    block
}

unsafe extern "C" fn charged_realloc(block: *mut c_void, bytes: c_int) -> *mut c_void {
    let Some(original) = ORIGINAL.get() else { return ptr::null_mut() };
    // SAFETY: SQLite passes a live allocation.
    let before = unsafe { original.bytes(block) };
    let more = u64::from(bytes.unsigned_abs()).saturating_sub(before);
    if more > 0 && with_scope(|scope| scope.admit(more)) == Some(false) {
        return ptr::null_mut();
    }
    // SAFETY: SQLite's arguments are passed on unchanged.
    let moved = unsafe { (original.realloc)(block, bytes) };
    if !moved.is_null() {
        // SAFETY: The block was just allocated.
        let after = unsafe { original.bytes(moved) };
        with_scope(|scope| scope.record(before, after));
    }
    moved
}

unsafe extern "C" fn charged_free(block: *mut c_void) {
    let Some(original) = ORIGINAL.get() else { return };
    // SAFETY: SQLite passes a live allocation.
    let freed = unsafe { original.bytes(block) };
    // SAFETY: SQLite's argument is passed on unchanged.
    unsafe { (original.free)(block) };
    with_scope(|scope| scope.record(freed, 0));
}
