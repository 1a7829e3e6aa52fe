//! Support for the fault tests: disks that lose power, seeded randomness, seed sweeps, and histories with
//! their checkers.
#![allow(dead_code, reason = "each test binary uses only some of these helpers")]

pub(crate) mod check;
pub(crate) mod disk;
pub(crate) mod entropy;
pub(crate) mod history;
pub(crate) mod perform;
pub(crate) mod sweep;
