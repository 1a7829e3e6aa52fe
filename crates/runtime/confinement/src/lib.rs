//! Confines a child process to its memory, its threads and the descriptors that it is given.
//!
//! A seccomp allow list is the boundary. Landlock, which denies all file and network access, is a second layer.
//! Neither needs privileges. Only Linux on x86-64 and arm64 is supported.
//!
//! A confined process can still read the metadata of a file whose path it knows, and can allocate kernel
//! resources such as threads, page tables and socket buffers.
//!
//! [`job`] runs work on untrusted input in such a process.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod child;
pub mod job;
#[cfg_attr(
    all(target_os = "linux", any(target_arch = "x86_64", target_arch = "aarch64")),
    path = "linux/mod.rs"
)]
#[cfg_attr(
    not(all(target_os = "linux", any(target_arch = "x86_64", target_arch = "aarch64"))),
    path = "unsupported.rs"
)]
mod platform;
#[cfg(test)]
mod tests;

use std::fmt;

pub use child::{die_with_parent, ignore_termination_signals, prepare_child};
use serde::{Deserialize, Serialize};

/// Irreversibly confines this process with the features that the kernel offers. Denied system calls fail with
/// `ENOSYS`.
///
/// Call this before starting threads, and after setting resource limits and reading `/proc` or `/sys`.
///
/// # Errors
/// If an available feature cannot be applied. The process must then exit.
pub fn confine(profile: Profile) -> Result<Level, Error> {
    let support = Support::detect();
    platform::confine(profile, support)?;
    Ok(support.level())
}

/// What a confined process may do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Profile {
    /// Run guests, and use the files and sockets that the node passes.
    Worker,
    /// Use memory, threads and the standard streams.
    Compiler,
}

/// How strongly a process is confined.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Level {
    /// Neither seccomp nor Landlock.
    Unconfined,
    /// Either seccomp or Landlock.
    Partial,
    /// Both seccomp and Landlock.
    Full,
}

/// The confinement features that are available to this process.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Support {
    /// Whether seccomp filters can be installed.
    pub has_seccomp: bool,
    /// The kernel's Landlock ABI version.
    pub landlock_abi: Option<u32>,
}

impl Support {
    /// Queries the kernel, without side effects.
    #[must_use]
    pub fn detect() -> Self {
        platform::detect()
    }

    /// The level that [`confine`] reaches with these features.
    #[must_use]
    pub fn level(&self) -> Level {
        match (self.has_seccomp, self.landlock_abi) {
            (true, Some(_)) => Level::Full,
            (false, None) => Level::Unconfined,
            _ => Level::Partial,
        }
    }
}

impl fmt::Display for Support {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.has_seccomp, self.landlock_abi) {
            (true, Some(abi)) => write!(f, "seccomp and Landlock (ABI {abi}) are available"),
            (true, None) => f.write_str("seccomp is available, but Landlock is not"),
            (false, Some(abi)) => write!(f, "Landlock (ABI {abi}) is available, but seccomp is not"),
            (false, None) => f.write_str("neither seccomp nor Landlock is available"),
        }
    }
}

/// A confinement feature could not be applied.
#[derive(Debug, thiserror::Error)]
#[error("failed to {operation}: {cause}")]
pub struct Error {
    operation: &'static str,
    cause: String,
}
