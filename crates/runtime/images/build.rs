//! Compresses the modules that `src/builtin.rs` embeds, which saves 4 MB in every binary.

use std::error::Error;
use std::fs::{self, File};
use std::io;
use std::path::PathBuf;

use flate2::Compression;
use flate2::write::GzEncoder;

fn main() -> Result<(), Box<dyn Error>> {
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    for dir in ["../../../images/prebuilt", "../../../wasm-samples/prebuilt"] {
        println!("cargo::rerun-if-changed={dir}");
        for entry in fs::read_dir(dir)? {
            let entry = entry?;
            let compressed = File::create(out.join(entry.file_name()).with_extension("gz"))?;
            let mut encoder = GzEncoder::new(compressed, Compression::best());
            io::copy(&mut File::open(entry.path())?, &mut encoder)?;
            encoder.finish()?;
        }
    }
    Ok(())
}
