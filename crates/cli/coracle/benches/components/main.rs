//! Benchmarks of single components, against the real binary. They share one executable, which is linked once.
//!
//! `cargo bench -p coracle -- NAME...` runs the named benchmarks. Without a name, it runs all of them.

#![allow(clippy::unwrap_used, reason = "benchmarks panic on failure")]

mod ephemeral;
mod extend;
mod fleet;
mod gateway;
mod store;
mod up;

use std::process::ExitCode;

// A fast allocator reduces the CPU that a load generator takes from the servers.
use coracle as _;

const BENCHMARKS: [(&str, fn()); 5] = [
    ("ephemeral", ephemeral::run),
    ("extend", extend::run),
    ("fleet", fleet::run),
    ("gateway", gateway::run),
    ("store", store::run),
];

fn main() -> ExitCode {
    let known = BENCHMARKS.map(|(name, _)| name);
    // Cargo adds `--bench`.
    let selected: Vec<String> = std::env::args().skip(1).filter(|argument| argument != "--bench").collect();
    if let Some(unknown) = selected.iter().find(|name| !known.contains(&name.as_str())) {
        eprintln!("error: invalid benchmark {unknown:?}: expected one of {}", known.join(", "));
        return ExitCode::FAILURE;
    }

    for (name, run) in BENCHMARKS {
        if selected.is_empty() || selected.iter().any(|wanted| wanted == name) {
            run();
        }
    }
    ExitCode::SUCCESS
}
