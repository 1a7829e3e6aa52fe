//! Reads a module's metadata: imports, exports, WASI version and producers.

use std::collections::BTreeSet;

use serde::Serialize;
use wasmparser::{BinaryReaderError, Encoding, KnownCustom, Parser, Payload};

use crate::Digest;

/// The name of the custom sections that hold embedded layers.
pub const LAYER_SECTION: &str = "coracle:layer";
/// Maximum languages, and tools, read from the `producers` sections.
const PRODUCERS_MAX: usize = 64;
/// Maximum imports, and exports, that are reported. Further ones are omitted.
const NAMES_MAX: usize = 4096;
/// Longer names are truncated to this many bytes.
const NAME_BYTES_MAX: usize = 256;
/// Maximum nesting of components, for each level of which the parser keeps state. Deeper ones are rejected.
const DEPTH_MAX: u32 = 100;

/// A module's metadata cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum InspectError {
    /// The input is not WebAssembly.
    #[error("missing WebAssembly magic number")]
    MissingMagic,
    /// Components are nested too deeply.
    #[error("components are nested more than {} levels deep", DEPTH_MAX)]
    TooDeep,
    /// The module is malformed.
    #[error(transparent)]
    Malformed(#[from] BinaryReaderError),
}

/// Facts about a module or component.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ModuleReport {
    /// `module` or `component`.
    pub kind: &'static str,
    /// The version of WASI that it uses: `0.1` (preview 1), `0.2.x`…; `none` where it uses none.
    pub wasi: String,
    /// `module.name` of each import of a module, or the interfaces that a component imports.
    pub imports: Vec<String>,
    /// The names of its exports.
    pub exports: Vec<String>,
    /// Languages that it was written in, with versions where they are known.
    pub languages: Vec<String>,
    /// Compilers and tools that made it.
    pub tools: Vec<String>,
    /// Whether it has an embedded layer at any depth.
    #[serde(skip)]
    pub has_layers: bool,
}

/// A [`ModuleReport`] with the module's digest and size.
#[derive(Debug, Clone, Serialize)]
pub struct ModuleInfo {
    /// The module's digest.
    pub digest: Digest,
    /// Its size in bytes.
    pub bytes: usize,
    /// Its metadata.
    #[serde(flatten)]
    pub facts: ModuleReport,
}

impl ModuleInfo {
    /// Reads a module or component.
    ///
    /// # Errors
    /// As [`ModuleReport::of`].
    pub fn of(wasm: &[u8]) -> Result<Self, InspectError> {
        if !wasm.starts_with(b"\0asm") {
            return Err(InspectError::MissingMagic);
        }
        Ok(Self { facts: ModuleReport::of(wasm)?, digest: Digest::of(wasm), bytes: wasm.len() })
    }
}

impl ModuleReport {
    /// Reads a module or component.
    ///
    /// # Errors
    /// If `wasm` is malformed or nested too deeply.
    pub fn of(wasm: &[u8]) -> Result<Self, InspectError> {
        let mut facts = Self { kind: "module", ..Self::default() };
        let mut languages = BTreeSet::new();
        let mut tools = BTreeSet::new();
        // Nested modules and components have their own sections.
        let mut depth = 0_u32;
        for payload in Parser::new(0).parse_all(wasm) {
            match payload? {
                Payload::Version { encoding: Encoding::Component, .. } if depth == 0 => {
                    facts.kind = "component";
                }
                Payload::ComponentSection { .. } if depth >= DEPTH_MAX => {
                    return Err(InspectError::TooDeep);
                }
                Payload::ModuleSection { .. } | Payload::ComponentSection { .. } => depth += 1,
                Payload::End(_) => depth = depth.saturating_sub(1),
                Payload::ImportSection(section) if depth == 0 => {
                    for import in section.into_imports() {
                        let import = import?;
                        add_name(&mut facts.imports, &[import.module, import.name]);
                    }
                }
                Payload::ExportSection(section) if depth == 0 => {
                    for export in section {
                        add_name(&mut facts.exports, &[export?.name]);
                    }
                }
                Payload::ComponentImportSection(section) if depth == 0 => {
                    for import in section {
                        add_name(&mut facts.imports, &[import?.name.name]);
                    }
                }
                Payload::ComponentExportSection(section) if depth == 0 => {
                    for export in section {
                        add_name(&mut facts.exports, &[export?.name.name]);
                    }
                }
                Payload::CustomSection(section) => {
                    facts.has_layers |= section.name() == LAYER_SECTION;
                    if let KnownCustom::Producers(fields) = section.as_known() {
                        read_producers(fields, &mut languages, &mut tools);
                    }
                }
                _ => {}
            }
        }
        facts.languages = languages.into_iter().collect();
        facts.tools = tools.into_iter().collect();
        facts.wasi = wasi_version(facts.imports.iter().chain(&facts.exports));
        Ok(facts)
    }
}

/// Reads a `producers` section. It is only informational, so malformed parts are skipped.
fn read_producers(
    fields: wasmparser::ProducersSectionReader<'_>,
    languages: &mut BTreeSet<String>,
    tools: &mut BTreeSet<String>,
) {
    for field in fields.into_iter().flatten() {
        let into = if field.name == "language" { &mut *languages } else { &mut *tools };
        for value in field.values.into_iter().flatten() {
            if into.len() < PRODUCERS_MAX {
                into.insert(
                    format!("{} {}", truncate(value.name), truncate(value.version)).trim().to_owned(),
                );
            }
        }
    }
}

fn add_name(names: &mut Vec<String>, parts: &[&str]) {
    if names.len() < NAMES_MAX {
        names.push(parts.iter().map(|part| truncate(part)).collect::<Vec<_>>().join("."));
    }
}

fn truncate(name: &str) -> &str {
    &name[..name.floor_char_boundary(NAME_BYTES_MAX)]
}

/// The newest version among names such as `wasi:cli/run@0.2.3`, or preview 1.
fn wasi_version<'a>(names: impl Iterator<Item = &'a String>) -> String {
    let mut found = None;
    for name in names {
        let version = if name.starts_with("wasi:") {
            name.rsplit_once('@').map(|(_, version)| version)
        } else if name.starts_with("wasi_snapshot_preview1.") || name.starts_with("wasi_unstable.") {
            Some("0.1")
        } else {
            None
        };
        let order = |version: &str| -> Vec<u64> {
            version.split(['.', '-', '+']).map(|part| part.parse().unwrap_or(0)).collect()
        };
        if let Some(version) = version
            && found.is_none_or(|found| order(version) > order(found))
        {
            found = Some(version);
        }
    }
    found.unwrap_or("none").to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::builtin::ALL;

    #[test]
    fn reports_metadata_of_samples() {
        let of = |name: &str| {
            ModuleReport::of(&ALL.iter().find(|sample| sample.name == name).unwrap().module.read()).unwrap()
        };
        let cli = of("cli");
        assert!(cli.wasi.starts_with("0."), "{cli:?}");
        let hello = of("hello");
        assert_eq!(hello.kind, "component");
        assert!(hello.wasi.starts_with("0.2."), "{hello:?}");
        assert!(
            hello.exports.iter().any(|name| name.starts_with("wasi:http/incoming-handler@")),
            "{hello:?}"
        );
        // The other samples are stripped of their `producers` sections.
        let crash = of("crash");
        assert!(crash.languages.iter().any(|language| language.starts_with("Rust")), "{crash:?}");
    }

    #[test]
    fn rejects_invalid_modules() {
        assert!(ModuleReport::of(b"hello").is_err());
        let empty = ModuleReport::of(b"\0asm\x01\0\0\0").unwrap();
        assert_eq!((empty.kind, empty.wasi.as_str()), ("module", "none"));
    }

    // Threat model: Hostile layers
    #[test]
    fn bounds_names_and_nesting() {
        let header = b"\0asm\x0d\0\x01\0";
        let nest = |inner: Vec<u8>, _| {
            let size = [0x80 | (inner.len() & 0x7f) as u8, (inner.len() >> 7) as u8];
            [&header[..], &[4], &size, &inner].concat()
        };
        assert!(ModuleReport::of(&(0..DEPTH_MAX).fold(header.to_vec(), nest)).is_ok());
        let error = ModuleReport::of(&(0..=DEPTH_MAX).fold(header.to_vec(), nest)).unwrap_err();
        assert_eq!(error.to_string(), "components are nested more than 100 levels deep");

        let mut names = Vec::new();
        (0..=NAMES_MAX).for_each(|_| add_name(&mut names, &[&"é".repeat(NAME_BYTES_MAX)]));
        assert_eq!((names.len(), names[0].len()), (NAMES_MAX, NAME_BYTES_MAX));
    }
}
