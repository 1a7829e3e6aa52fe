//! The symbols that an Emscripten library may import: those in the tables, whose ABI is the same in WASI, and those
//! that a shim library adapts. Both are in `languages/python/emscripten`, with the reason why each is safe.

use std::collections::HashMap;

use wasmparser::BinaryReaderError;

use super::SHIMS;
use super::library::{Import, Kind, Library};

/// Distinguishes the exports of the shim libraries from the symbols of wasi-libc.
pub(super) const SHIM_PREFIX: &str = "shim:";
/// A line that starts with a signature, or is `data`, applies to the names on the indented lines after it.
pub(super) const TABLES: [&str; 2] = [
    include_str!("../../../../../../languages/python/emscripten/libc.txt"),
    include_str!("../../../../../../languages/python/emscripten/cpython.txt"),
];

pub(super) struct AllowList {
    symbols: HashMap<String, Symbol>,
}

struct Symbol {
    kind: Kind,
    is_adapted: bool,
}

impl AllowList {
    pub(super) fn new() -> Result<Self, BinaryReaderError> {
        let mut symbols = HashMap::new();
        for (name, kind) in TABLES.into_iter().flat_map(entries) {
            symbols.insert(name.to_owned(), Symbol { kind, is_adapted: false });
        }
        for (_, wasm) in SHIMS {
            for (export, kind) in Library::parse(wasm)?.exports {
                if let Some(name) = export.strip_prefix(SHIM_PREFIX) {
                    symbols.insert(name.to_owned(), Symbol { kind, is_adapted: true });
                }
            }
        }
        Ok(Self { symbols })
    }

    /// Describes an import for the user, unless it is allowed.
    pub(super) fn reject(&self, import: &Import) -> Option<String> {
        let name = import.name.escape_debug();
        let Some(symbol) = self.symbols.get(&import.name) else { return Some(name.to_string()) };

        match (&symbol.kind, &import.kind) {
            (expected, actual) if expected == actual => None,
            (Kind::Function(_), Kind::FunctionAddress) => None,
            (Kind::Function(signature), _) => Some(format!("{name} (expected the signature `{signature}`)")),
            _ => Some(format!("{name} (expected a variable)")),
        }
    }

    pub(super) fn is_adapted(&self, name: &str) -> bool {
        self.symbols.get(name).is_some_and(|symbol| symbol.is_adapted)
    }
}

pub(super) fn entries(table: &str) -> Vec<(&str, Kind)> {
    let mut entries = Vec::new();
    let mut kind = Kind::Other;
    for line in table.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        if line.starts_with(' ') {
            entries.extend(line.split_whitespace().map(|name| (name, kind.clone())));
        } else if line == "data" {
            kind = Kind::Data;
        } else {
            kind = Kind::Function(line.to_owned());
        }
    }
    entries
}
