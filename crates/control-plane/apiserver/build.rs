//! Generates the KMS plugin protocol, with protox in place of protoc so that no build needs a C++ tool.

use std::env;
use std::error::Error;
use std::path::Path;

/// The protocol definition, relative to `proto/`.
const KMS: &str = "kms/v2/api.proto";

fn main() -> Result<(), Box<dyn Error>> {
    let root = Path::new(&env::var("CARGO_MANIFEST_DIR")?).join("../../../proto");
    println!("cargo:rerun-if-changed={}", root.join(KMS).display());

    let descriptors = protox::compile([KMS], [&root])?;
    tonic_prost_build::configure().emit_rerun_if_changed(false).compile_fds(descriptors)?;
    Ok(())
}
