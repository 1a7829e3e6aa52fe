//! Assembles the Python runtime's extension module from `send.wat`, and the shims for Emscripten libraries. Lists
//! the sources of the JavaScript interpreter.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::{env, fs};

use anyhow::Result;
use walkdir::WalkDir;
use wit_component::StringEncoding;
use wit_parser::Resolve;

const SOURCE: &str = "../../../languages/python/send.wat";
const IMPORTS: &str = "../../../languages/python/send.wit";
const SHIM_DIR: &str = "../../../languages/python/emscripten";
const SHIMS: [&str; 2] = ["builtins", "libc"];

const JAVASCRIPT_DIR: &str = "../../../languages/javascript";
const JAVASCRIPT_SOURCES: [&str; 7] =
    [".npmrc", "build", "package-lock.json", "package.json", "runtime", "wit", "workers"];
const RUNTIME_DIR: &str = "../../runtime";
/// The packages other than WASI's that the JavaScript interpreter's world imports.
const JAVASCRIPT_WIT: [&str; 7] = [
    "host-interfaces/wit/coracle-compression-0.1.0.wit",
    "host-interfaces/wit/coracle-crypto-0.1.0.wit",
    "host-interfaces/wit/coracle-tls-0.1.0.wit",
    "host-interfaces/wit/fermyon-spin-sqlite.wit",
    "host-interfaces/wit/wasi-keyvalue-0.2.0-draft2.wit",
    "wasi/wit/lifecycle.wit",
    "wasi/wit/permissions/permissions.wit",
];

fn main() -> Result<()> {
    let output = PathBuf::from(env::var("OUT_DIR")?);
    fs::write(output.join("javascript.rs"), javascript_sources()?)?;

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
    wit_component::embed_component_metadata(&mut module, &resolve, world, StringEncoding::UTF8, false)?;

    Ok(fs::write(output.join("send.wasm"), module)?)
}

/// Returns an expression with the relative path and the content of each file.
fn javascript_sources() -> Result<String> {
    let root = Path::new(JAVASCRIPT_DIR);
    let mut files = Vec::new();
    for source in JAVASCRIPT_SOURCES {
        println!("cargo::rerun-if-changed={JAVASCRIPT_DIR}/{source}");
        let walker = WalkDir::new(root.join(source)).sort_by_file_name().into_iter();
        for entry in walker.filter_entry(|entry| !entry.path().ends_with("wit/deps")) {
            let path = entry?.into_path();
            if path.is_file() {
                files.push((path.strip_prefix(root)?.to_owned(), path));
            }
        }
    }
    for source in JAVASCRIPT_WIT {
        let path = Path::new(RUNTIME_DIR).join(source);
        files.push((Path::new("wit/deps").join(path.file_name().unwrap_or_default()), path));
    }

    let mut rows = String::new();
    for (name, path) in files {
        // Cargo reuses this output after the checkout has moved, so it must not contain absolute paths.
        let path = format!(r#"concat!(env!("CARGO_MANIFEST_DIR"), "/", {:?})"#, path.to_string_lossy());
        writeln!(rows, "({:?}, include_bytes!({path})),", name.to_string_lossy())?;
    }
    Ok(format!("&[\n{rows}]"))
}
