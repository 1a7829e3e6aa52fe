//! The cluster harness: starts `coracle` processes, waits for them, connects to them and stops them.
//!
//! [`Cluster`] is the only launcher. Its methods are spread over these modules by subject. [`Process`] owns a child
//! process, and [`Shell`] runs scripts. The harness imports nothing from test modules.

mod api;
mod applications;
mod builder;
mod cluster;
mod command;
mod credentials;
mod faulty_disk;
mod guests;
mod guides;
mod machines;
mod network;
mod objects;
mod power;
mod process;
mod procfs;
mod rest;
mod runbooks;
mod shared;
mod shell;
#[cfg(target_os = "linux")]
mod small_disk;
mod traffic;
mod wait;

pub(crate) use self::api::{client_of, ready_condition, send, send_json, try_client_of, url_of};
pub(crate) use self::builder::Builder;
pub(crate) use self::cluster::Cluster;
pub(crate) use self::command::{
    IGNORE_DISK_USAGE, cold, coracle, coracle_binary, expect_exit, failure, output, run_to_exit, stdout,
    try_stdout, wrap,
};
pub(crate) use self::faulty_disk::{DiskFault, FaultyDisk};
pub(crate) use self::guests::{GUEST_P2, GUEST_P3, exponential_component, typed_module};
pub(crate) use self::guides::{Steps, guide};
pub(crate) use self::machines::{AGENTS, SERVERS};
pub(crate) use self::network::{in_own_network, unique_ip};
pub(crate) use self::power::{Machine, WITHOUT_WORKERS, cut_power};
pub(crate) use self::process::{Process, spawn_until_line};
pub(crate) use self::procfs::children_of;
#[cfg(all(target_os = "linux", debug_assertions))]
pub(crate) use self::procfs::stat_field;
#[cfg(target_os = "linux")]
pub(crate) use self::procfs::{peak_memory_mib, peak_memory_with_workers_mib, worker_of};
pub(crate) use self::shell::Shell;
pub(crate) use self::traffic::{assert_sheds_idle_connections, get_ok, get_web, wait_for_response};
pub(crate) use self::wait::{TIMEOUT, retry, retry_within};

/// Whether sweeps run every case instead of a sample.
pub(crate) fn is_full_sweep() -> bool {
    std::env::var_os("CORACLE_FULL_SWEEP").is_some()
}
