//! Replaces the imports that `wasmtime serve` lacks with functions that trap. The templates never call them.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;
use wasmprinter::{Config, PrintFmtWrite};

use crate::programs::output;
use crate::system::System;

/// Each group is one component, because its interfaces share types.
const GROUPS: [&[&str]; 7] = [
    &["coracle:crypto/primitives@0.1.0"],
    &["coracle:lifecycle/stop@0.1.0"],
    &["coracle:permissions/permissions@0.1.0"],
    &["coracle:process/processes@0.1.0"],
    &["coracle:tls/sessions@0.1.0"],
    &["fermyon:spin/sqlite@2.0.0"],
    &["wasi:keyvalue/atomics@0.2.0-draft2", "wasi:keyvalue/store@0.2.0-draft2"],
];
const PACKAGES: [&str; 8] = [
    include_str!("../../../../../runtime/host-interfaces/wit/coracle-crypto-0.1.0.wit"),
    include_str!("../../../../../runtime/host-interfaces/wit/coracle-tls-0.1.0.wit"),
    include_str!("../../../../../runtime/host-interfaces/wit/fermyon-spin-sqlite.wit"),
    include_str!("../../../../../runtime/host-interfaces/wit/wasi-keyvalue-0.2.0-draft2.wit"),
    include_str!("../../../../../runtime/wasi/wit/lifecycle.wit"),
    include_str!("../../../../../runtime/wasi/wit/permissions/permissions.wit"),
    include_str!("../../../../../runtime/wasi/wit/process/deps/io.wit"),
    include_str!("../../../../../runtime/wasi/wit/process/process.wit"),
];

/// Writes `component` with the stubs, in the text format, and returns its path.
pub fn link(system: &System, component: &[u8]) -> Result<PathBuf> {
    let mut linked = "(component\n".to_owned();
    let mut instantiated = BTreeSet::new();
    // Some stubs use the component's `wasi:io` types, which it imports before them.
    let mut arguments = String::new();
    for line in print(component)?.lines() {
        let words: Vec<_> = line.strip_prefix(" (import ").unwrap_or_default().split(' ').collect();
        let [quoted, "(instance", id, ..] = words[..] else {
            linked.extend([line, "\n"]);
            continue;
        };
        let name = quoted.trim_matches('"');
        if let Some((interface, _)) = name.split_once('@').filter(|_| name.starts_with("wasi:io/")) {
            arguments += &format!(" (with \"{interface}@0.2.0\" (instance {id}))");
        }
        let Some(group) = GROUPS.iter().position(|group| group.contains(&name)) else {
            linked.extend([line, "\n"]);
            continue;
        };
        if instantiated.insert(group) {
            let stubs = print(&generate(system, GROUPS[group])?)?;
            linked += &format!("(component $stubs{group} {stubs}\n");
            linked += &format!("(instance $stubs{group} (instantiate $stubs{group}{arguments}))\n");
        }
        linked += &format!("(alias export $stubs{group} {quoted} (instance {id}))\n");
    }
    system.write("app.wat", linked)
}

/// Returns a component that exports the interfaces.
fn generate(system: &System, interfaces: &[&str]) -> Result<Vec<u8>> {
    for (index, package) in PACKAGES.iter().enumerate() {
        system.write(&format!("wit/deps/{index}.wit"), package)?;
    }
    let exports = interfaces.join("; export ");
    system.write("wit/world.wit", format!("package bench:stubs; world stubs {{ export {exports}; }}"))?;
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

/// In a type, wasmprinter 0.264 prints an export's identifier before its name, where parsers reject it.
fn move_export_id(line: &str) -> Option<String> {
    let words: Vec<_> = line.trim_start().strip_prefix("(export $#")?.splitn(5, ' ').collect();
    let [id, _index, name, kind @ ("(type" | "(func"), rest] = words[..] else { return None };
    rest.starts_with('(').then(|| format!("(export {name} {kind} $#{id} {rest}"))
}
