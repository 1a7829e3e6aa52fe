//! Storage limits of pods, which are enforced when a file is written.
//!
//! Every byte that a pod writes counts against a [`Quota`] and its ancestors:
//!
//! ```text
//! namespace             a share of the disk's free space
//! ├── claim             its capacity
//! ├── node-local stores a fixed size
//! └── pod               the sum of its containers' ephemeral storage limits
//!     ├── emptyDir      its size limit
//!     ├── /etc/hosts, the termination message
//!     └── container     its ephemeral storage limit
//!         ├── writable layer
//!         └── log
//! ```
//!
//! A [`VolumeQuota`] keeps a quota in step with a directory on the host. An operation that does not fit fails with
//! `ENOSPC`. The counters are in the memory of the process that runs the pods.
#![cfg_attr(test, allow(clippy::unwrap_used))]

mod quota;
#[cfg(test)]
mod tests;
mod volume;

pub use coracle_util::disk_usage::ENTRY_BYTES;
pub use quota::Quota;
pub use volume::{OpenInode, VolumeLimit, VolumeQuota};
