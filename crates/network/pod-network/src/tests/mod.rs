//! Tests the fabric as the runtime and the proxy use it, on one node and across two.

mod activation;
mod allowed_hosts;
mod datagrams;
mod fixtures;
mod load_balancers;
mod local;
mod names;
mod policies;
mod proxy;
#[cfg(target_os = "linux")]
mod remote;
mod services;
mod tunnel;
