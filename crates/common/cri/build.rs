//! Compiles the wire contracts in `proto/` into the modules of this crate, with protox
//! in place of protoc so that no build needs a C++ tool.

use std::env;
use std::error::Error;
use std::path::Path;

/// The protocol definitions, relative to `proto/`.
const CONTRACTS: [&str; 5] = [
    "runtime/v1/api.proto",
    "coracle/databases/v1/databases.proto",
    "coracle/network/v1/network.proto",
    "coracle/runs/v1/runs.proto",
    "grpc/health/v1/health.proto",
];

fn main() -> Result<(), Box<dyn Error>> {
    let root = Path::new(&env::var("CARGO_MANIFEST_DIR")?).join("../../../proto");
    for contract in CONTRACTS {
        println!("cargo:rerun-if-changed={}", root.join(contract).display());
    }

    let descriptors = protox::compile(CONTRACTS, [&root])?;
    tonic_prost_build::configure()
        // Stream payloads move as reference-counted slices, never copied.
        .bytes(".coracle.network.v1")
        .bytes(".coracle.runs.v1")
        .emit_rerun_if_changed(false)
        .compile_fds(descriptors)?;
    Ok(())
}
