//! End-to-end tests, which run the `coracle` binary. `harness` starts the clusters.
#![allow(clippy::unwrap_used, reason = "tests panic on failure")]

mod access;
mod addons;
mod agents;
mod app_fleet;
mod app_guides;
mod app_replacement;
mod app_restore;
mod app_types;
mod app_updates;
mod appliance;
#[cfg(target_os = "linux")]
mod arm64;
mod autonomy;
mod background;
mod backup;
#[cfg(target_os = "linux")]
mod bench;
mod ca_rotation;
#[cfg(target_os = "linux")]
mod capacity;
mod cli;
mod clocks;
mod clones;
mod compiling;
mod console;
mod controls;
mod corruption;
mod databases;
mod deploy;
mod devices;
mod diagnostics;
mod differential;
mod edge;
mod envtest;
mod failover;
mod fair_shares;
mod formats;
mod harness;
#[cfg(target_os = "linux")]
mod host_commands;
#[cfg(target_os = "linux")]
mod hostile_images;
#[cfg(target_os = "linux")]
mod hostile_tenant;
#[cfg(target_os = "linux")]
mod identity;
mod image_rules;
// These read the memory and CPU time of a process from /proc.
#[cfg(target_os = "linux")]
mod host_functions;
#[cfg(target_os = "linux")]
mod inflation;
mod install;
mod job_network;
mod k3s;
mod key_rotation;
mod kubernetes;
mod languages;
mod libraries;
mod local_routing;
mod lost_servers;
mod metered;
#[cfg(target_os = "linux")]
mod monitoring;
#[cfg(target_os = "linux")]
mod noisy_neighbor;
mod offline;
mod operate;
mod power_cuts;
#[cfg(target_os = "linux")]
mod production;
mod profiling;
mod pytest;
mod releases;
mod rest_api;
mod rolling_upgrade;
mod run_faults;
mod runs;
mod runtimes;
mod safe_mode;
#[cfg(target_os = "linux")]
mod sensor_tutorial;
mod servers;
mod serving;
mod signals;
mod spin;
mod state;
mod stolen_credentials;
mod stolen_device;
mod supervised;
mod tracing;
mod triggers;
mod troubleshooting;
mod tutorial;
mod up;
mod upgrades;
// Only debug builds can inject faults into a worker.
#[cfg(all(target_os = "linux", debug_assertions))]
mod workers;
