//! The fabric as the runtime and the proxy meet it: pods of one node and of two.
#![allow(clippy::unwrap_used)]

mod activation;
mod datagrams;
mod fixtures;
mod load_balancers;
mod local;
mod names;
mod policies;
mod services;
mod tunnel;
