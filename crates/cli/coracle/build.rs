//! Links debug builds at a fixed address.
//!
//! A position-independent debug binary has a million relocations, which the loader applies in every process that the
//! tests start. Optimized builds keep address space randomization.

use std::env;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");

    let is = |variable: &str, expected: &str| env::var(variable).is_ok_and(|value| value == expected);
    if is("OPT_LEVEL", "0") && is("CARGO_CFG_TARGET_OS", "linux") && is("CARGO_CFG_TARGET_ENV", "gnu") {
        println!("cargo::rustc-link-arg=-no-pie");
    }
}
