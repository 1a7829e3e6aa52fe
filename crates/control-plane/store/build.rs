//! Generates gRPC servers and clients from etcd's API in `proto/etcd`. Uses protox instead of protoc, so that
//! the build needs no C++ tool.

use std::{env, error::Error, fs, path::Path};

use prost::Message;

/// The files to compile, relative to `proto/`.
const PROTO_FILES: [&str; 3] = ["etcd/kv.proto", "etcd/auth.proto", "etcd/rpc.proto"];

fn main() -> Result<(), Box<dyn Error>> {
    let root = Path::new(&env::var("CARGO_MANIFEST_DIR")?).join("../../../proto");
    for file in PROTO_FILES {
        println!("cargo:rerun-if-changed={}", root.join(file).display());
    }

    let descriptors = protox::compile(PROTO_FILES, [&root])?;
    // For server reflection.
    let out = env::var("OUT_DIR")?;
    fs::write(Path::new(&out).join("etcd.bin"), descriptors.encode_to_vec())?;
    tonic_prost_build::configure()
        // Keys and values move as reference-counted slices, never copied.
        .bytes(".")
        .emit_rerun_if_changed(false)
        .compile_fds(descriptors)?;
    Ok(())
}
