//! Shared helpers: disks that lose power, seeded randomness, seed sweeps, histories with their checkers, and etcd
//! processes.

pub(crate) mod check;
pub(crate) mod disk;
pub(crate) mod entropy;
pub(crate) mod etcd;
pub(crate) mod history;
pub(crate) mod perform;
pub(crate) mod subprocess;
pub(crate) mod sweep;
