//! Settings of the engine, which all runtimes in a process share.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

/// Why a component that needs WASI 0.3 cannot run.
pub const WASI_P3_DISABLED: &str = "WASI 0.3 is disabled on this node by --disable-wasi-p3";

static HAS_WASI_P3: AtomicBool = AtomicBool::new(true);
static WINCH_THRESHOLD: OnceLock<usize> = OnceLock::new();

/// Disables WASI 0.3 and the component model's async feature. Call this before starting a runtime.
pub fn disable_wasi_p3() {
    HAS_WASI_P3.store(false, Ordering::Relaxed);
}

/// Whether WASI 0.3 is enabled. See [`disable_wasi_p3`].
pub fn has_wasi_p3() -> bool {
    HAS_WASI_P3.load(Ordering::Relaxed)
}

/// Compiles core modules of at least `bytes` with Winch, which is faster than Cranelift but generates slower code.
/// Call this before starting a runtime. Only the first call has an effect.
///
/// Without this call, the process neither generates nor loads Winch's code. See decision 5.
pub fn set_winch_threshold(bytes: usize) {
    WINCH_THRESHOLD.get_or_init(|| bytes);
}

/// The size in bytes that was passed to [`set_winch_threshold`].
#[must_use]
pub fn winch_threshold() -> Option<usize> {
    WINCH_THRESHOLD.get().copied()
}
