//! Assembles the Python runtime's extension module from `send.wat`.

use std::path::Path;
use std::{env, fs};

use anyhow::Result;
use wit_component::StringEncoding;
use wit_parser::Resolve;

const SOURCE: &str = "../../../languages/python/send.wat";
const IMPORTS: &str = "../../../languages/python/send.wit";

fn main() -> Result<()> {
    println!("cargo::rerun-if-changed={SOURCE}");
    println!("cargo::rerun-if-changed={IMPORTS}");
    let mut module = wat::parse_file(SOURCE)?;

    // componentize-py needs the types of the module's imports to link it.
    let mut resolve = Resolve::new();
    let package = resolve.push_file(IMPORTS)?;
    let world = resolve.select_world(&[package], None)?;
    wit_component::embed_component_metadata(&mut module, &resolve, world, StringEncoding::UTF8)?;

    Ok(fs::write(Path::new(&env::var("OUT_DIR")?).join("send.wasm"), module)?)
}
