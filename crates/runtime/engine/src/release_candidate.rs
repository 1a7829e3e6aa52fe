//! Runs components that were built for the last release candidate of WASI 0.3, as Spin's starter templates are.
//!
//! Its types are identical to the release's. wasmtime matches compatible versions except for prereleases, so the
//! suffix is turned into build metadata before the component is compiled.

use std::borrow::Cow;

use wasmparser::{Parser, Payload};

const PRERELEASE: &str = "-rc-2026-03-15";

/// Returns a component whose own imports and exports name the release instead of the candidate.
pub fn as_release(wasm: &[u8]) -> wasmparser::Result<Cow<'_, [u8]>> {
    let mut patched = Cow::Borrowed(wasm);
    let mut depth = 0;
    let mut patch = |name: &str| {
        if let Some(release) =
            name.strip_suffix(PRERELEASE).filter(|name| name.starts_with("wasi:") && name.ends_with("@0.3.0"))
        {
            patched.to_mut()[name.as_ptr().addr() - wasm.as_ptr().addr() + release.len()] = b'+';
        }
    };
    for payload in Parser::new(0).parse_all(wasm) {
        match payload? {
            Payload::Version { .. } => depth += 1,
            Payload::End(_) => depth -= 1,
            Payload::ComponentImportSection(imports) if depth == 1 => {
                imports.into_iter().try_for_each(|import| import.map(|import| patch(import.name.name)))?;
            }
            Payload::ComponentExportSection(exports) if depth == 1 => {
                exports.into_iter().try_for_each(|export| export.map(|export| patch(export.name.name)))?;
            }
            _ => {}
        }
    }
    Ok(patched)
}
