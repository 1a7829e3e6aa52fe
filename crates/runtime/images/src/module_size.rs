//! The maximum size of a module, which applies to all image stores in a process.

use std::sync::atomic::{AtomicUsize, Ordering};

static BYTES_MAX: AtomicUsize = AtomicUsize::new(256 << 20);

/// The maximum module size, in bytes; 256 MiB by default. Larger modules are rejected, since compiling a module takes
/// tens of times its size in memory.
#[must_use]
pub fn module_bytes_max() -> usize {
    BYTES_MAX.load(Ordering::Relaxed)
}

/// Changes [`module_bytes_max`].
pub fn set_module_bytes_max(bytes: usize) {
    BYTES_MAX.store(bytes, Ordering::Relaxed);
}

/// Describes [`module_bytes_max`] for error messages, with the flag that sets it.
#[must_use]
pub fn describe_module_limit() -> String {
    format!("the module size limit of {} (--max-module-size)", mebibytes(module_bytes_max() as u64))
}

/// Formats a size, rounded up to a tenth of a MiB.
pub(crate) fn mebibytes(bytes: u64) -> String {
    let tenths = (u128::from(bytes) * 10).div_ceil(1 << 20);
    match (tenths / 10, tenths % 10) {
        (whole, 0) => format!("{whole} MiB"),
        (whole, tenth) => format!("{whole}.{tenth} MiB"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_size_just_above_the_limit_differs_from_it() {
        assert_eq!([256 << 20, (256 << 20) + 1].map(mebibytes), ["256 MiB", "256.1 MiB"]);
    }
}
