//! Loads the WIT definitions of WASI 0.2, the extensions, and the host capabilities that need no back end.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use wit_parser::{Resolve, WorldId};

const ROOT: &str = env!("CORACLE_ROOT");
/// Interfaces that guests implement.
const EXPORTS: [&str; 2] = ["wasi:http/incoming-handler@", "wasi:cli/run@"];

/// Interfaces that the host defines without a WIT file.
const WITHOUT_FILES: [&str; 2] = [
    "package wasi:config@0.2.0-rc.1;
     interface store {
         variant error { upstream(string), io(string) }
         get: func(key: string) -> result<option<string>, error>;
         get-all: func() -> result<list<tuple<string, string>>, error>;
     }",
    "package wasi:logging@0.1.0-draft;
     interface logging {
         enum level { trace, debug, info, warn, error, critical }
         log: func(level: level, context: string, message: string);
     }",
];

/// Returns a world that imports every interface and exports an HTTP handler and a command.
pub(super) fn world() -> Result<(Resolve, WorldId)> {
    let mut resolve = Resolve::new();
    resolve.push_dir(source_of("wasmtime-wasi-http")?.join("wit"))?;
    resolve.push_file(
        Path::new(ROOT).join("crates/runtime/host-interfaces/wit/wasi-keyvalue-0.2.0-draft.wit"),
    )?;
    for text in WITHOUT_FILES {
        resolve.push_str("interface.wit", text)?;
    }
    let io = resolve.packages.iter().find(|(_, package)| package.name.name == "io");
    let version = io.and_then(|(_, package)| package.name.version.clone()).context("wasi:io is missing")?;
    for file in wit_files(&Path::new(ROOT).join("crates/runtime/wasi/wit"))? {
        let text = std::fs::read_to_string(&file)?.replace("@0.2.0.{", &format!("@{version}.{{"));
        resolve.push_str(file, &text)?;
    }
    let names = resolve.interfaces.iter().filter_map(|(id, _)| resolve.id_of(id));
    let imports = names.filter(|name| !EXPORTS.iter().any(|export| name.starts_with(export)));
    let imports = imports.map(|name| format!("import {name};")).collect::<Vec<_>>().join("\n");
    let exports = EXPORTS.map(|name| format!("export {name}{version};")).concat();
    let text = format!("package test:all; world all {{ {imports} {exports} }}");
    let package = resolve.push_str("all.wit", &text)?;
    let world = resolve.select_world(&[package], None)?;
    Ok((resolve, world))
}

/// The directory into which Cargo has unpacked a dependency.
fn source_of(package: &str) -> Result<PathBuf> {
    let lock = std::fs::read_to_string(Path::new(ROOT).join("Cargo.lock"))?;
    let entry = lock.split_once(&format!("name = \"{package}\"\nversion = \""));
    let (version, _) = entry.and_then(|(_, rest)| rest.split_once('"')).context("not in Cargo.lock")?;
    let home = option_env!("CARGO_HOME").unwrap_or(concat!(env!("HOME"), "/.cargo"));
    let registries = std::fs::read_dir(Path::new(home).join("registry/src"))?.flatten();
    let mut candidates = registries.map(|registry| registry.path().join(format!("{package}-{version}")));
    candidates.find(|path| path.is_dir()).with_context(|| format!("{package} {version} is not in {home}"))
}

/// The WIT files below `dir`, except those of dependencies.
fn wit_files(dir: &Path) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        match entry?.path() {
            path if path.ends_with("deps") => {}
            path if path.is_dir() => files.extend(wit_files(&path)?),
            path => files.push(path),
        }
    }
    Ok(files)
}
