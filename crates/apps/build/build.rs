//! Assembles the Python runtime's extension module from `send.wat`, and the shims for Emscripten libraries.

use std::path::PathBuf;
use std::{env, fs};

use anyhow::Result;
use wit_component::StringEncoding;
use wit_parser::Resolve;

const SOURCE: &str = "../../../languages/python/send.wat";
const IMPORTS: &str = "../../../languages/python/send.wit";
const SHIM_DIR: &str = "../../../languages/python/emscripten";
const SHIMS: [&str; 2] = ["builtins", "libc"];

fn main() -> Result<()> {
    let output = PathBuf::from(env::var("OUT_DIR")?);
    for name in SHIMS {
        let source = format!("{SHIM_DIR}/{name}.wat");
        println!("cargo::rerun-if-changed={source}");
        fs::write(output.join(format!("{name}.wasm")), wat::parse_file(source)?)?;
    }

    println!("cargo::rerun-if-changed={SOURCE}");
    println!("cargo::rerun-if-changed={IMPORTS}");
    let mut module = wat::parse_file(SOURCE)?;

    // componentize-py needs the types of the module's imports to link it.
    let mut resolve = Resolve::new();
    let package = resolve.push_file(IMPORTS)?;
    let world = resolve.select_world(&[package], None)?;
    wit_component::embed_component_metadata(&mut module, &resolve, world, StringEncoding::UTF8)?;

    Ok(fs::write(output.join("send.wasm"), module)?)
}
