//! The memory and CPU time that the machine and its processes use.
//!
//! Linux reads single files in `/proc`, which is cheap enough to poll. Other systems use the `sysinfo` crate.

#[cfg(any(test, not(target_os = "linux")))]
mod portable;
#[cfg(target_os = "linux")]
mod procfs;

#[cfg(not(target_os = "linux"))]
pub use portable::{machine_cpu_time, physical_memory, process_cpu_time, process_memory_bytes};
#[cfg(target_os = "linux")]
pub use procfs::{machine_cpu_time, physical_memory, process_cpu_time, process_memory_bytes};

/// Memory of the machine, in bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Memory {
    /// Installed memory.
    pub total: u64,
    /// Memory available without swapping.
    pub available: u64,
}
