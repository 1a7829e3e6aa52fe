//! Replaces the imports that `wasmtime serve` lacks with functions that trap. The templates never call them.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;
use wasmprinter::{Config, PrintFmtWrite};

use crate::programs::output;
use crate::system::System;

const INTERFACES: [&str; 4] = [
    "coracle:crypto/primitives@0.1.0",
    "fermyon:spin/sqlite@2.0.0",
    "wasi:keyvalue/atomics@0.2.0-draft2",
    "wasi:keyvalue/store@0.2.0-draft2",
];
const PACKAGES: [&str; 3] = [
    include_str!("../../../../../runtime/host-interfaces/wit/coracle-crypto-0.1.0.wit"),
    include_str!("../../../../../runtime/host-interfaces/wit/fermyon-spin-sqlite.wit"),
    include_str!("../../../../../runtime/host-interfaces/wit/wasi-keyvalue-0.2.0-draft2.wit"),
];

/// Writes `component` with the stubs, in the text format, and returns its path.
pub fn link(system: &System, component: &[u8]) -> Result<PathBuf> {
    let stubs = print(&generate(system)?)?;
    let mut linked = format!("(component (component $stubs {stubs} (instance $stubs (instantiate $stubs))\n");
    for line in print(component)?.lines() {
        let words = line.strip_prefix(" (import ").map(|rest| rest.split(' ').collect::<Vec<_>>());
        match words.as_deref() {
            Some([name, "(instance", id, ..]) if INTERFACES.contains(&name.trim_matches('"')) => {
                linked += &format!("(alias export $stubs {name} (instance {id}))\n");
            }
            _ => linked.extend([line, "\n"]),
        }
    }
    system.write("app.wat", linked)
}

/// Returns a component that exports the interfaces.
fn generate(system: &System) -> Result<Vec<u8>> {
    fs::create_dir_all(system.dir().join("wit/deps"))?;
    for (index, package) in PACKAGES.iter().enumerate() {
        system.write(&format!("wit/deps/{index}.wit"), package)?;
    }
    let exports = INTERFACES.map(|name| format!("export {name};")).concat();
    system.write("wit/world.wit", format!("package bench:stubs; world stubs {{ {exports} }}"))?;
    for arguments in ["embed --dummy --wit wit -o core.wasm", "new core.wasm -o stubs.wasm"] {
        output(Command::new("jco").args(arguments.split(' ')).current_dir(system.dir()))?;
    }
    Ok(fs::read(system.dir().join("stubs.wasm"))?)
}

/// Returns a component's text after its opening line. It refers to items by name, so that others can be inserted.
fn print(component: &[u8]) -> Result<String> {
    let mut text = String::new();
    Config::new().name_unnamed(true).indent_text(" ").print(component, &mut PrintFmtWrite(&mut text))?;
    Ok(text
        .lines()
        .skip(1)
        .map(|line| move_export_id(line).unwrap_or_else(|| line.to_owned()) + "\n")
        .collect())
}

/// In a type, wasmprinter 0.254 prints an export's identifier before its name, where parsers reject it.
fn move_export_id(line: &str) -> Option<String> {
    let words: Vec<_> = line.trim_start().strip_prefix("(export $#")?.splitn(5, ' ').collect();
    let [id, _index, name, kind @ ("(type" | "(func"), rest] = words[..] else { return None };
    rest.starts_with('(').then(|| format!("(export {name} {kind} $#{id} {rest}"))
}
