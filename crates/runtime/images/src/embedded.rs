//! Layers that are embedded in a module, so that one file can hold an interpreter and an application.
//!
//! Each is a top-level custom section with a gzip-compressed tar archive. Only the module without them is compiled,
//! so applications with the same interpreter share its code. This module does no I/O.

use std::ops::Range;

use bytes::Bytes;
use wasmparser::BinaryReader;

pub use crate::inspect::LAYER_SECTION;
use crate::inspect::ModuleReport;

/// Maximum layers in a module. More are rejected.
const LAYERS_MAX: usize = 16;
/// The magic number and the version.
const HEADER_BYTES: usize = 8;
const CUSTOM_SECTION_ID: u8 = 0;

/// A module's layers cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum LayerError {
    /// It has too many.
    #[error("the module exceeds the limit of {} embedded layers", LAYERS_MAX)]
    TooMany,
    /// They would not be unpacked.
    #[error(
        "a module with embedded files ({} sections) can run only as the entry point of its image, and not as part of \
         a Spin application or another component",
        LAYER_SECTION
    )]
    Unsupported,
}

/// Returns the module without its layers, and the layers, lowest first. A malformed module is returned unchanged, for
/// the validator to report.
///
/// # Errors
/// If there are too many layers.
pub fn split(wasm: Bytes) -> Result<(Bytes, Vec<Bytes>), LayerError> {
    let sections = find(&wasm).unwrap_or_default();
    if sections.len() > LAYERS_MAX {
        return Err(LayerError::TooMany);
    }
    let mut parts = Vec::new();
    let mut layers = Vec::new();
    let mut position = 0;
    for (start, content) in sections {
        parts.push(wasm.slice(position..start));
        position = content.end;
        layers.push(wasm.slice(content));
    }
    parts.push(wasm.slice(position..));
    parts.retain(|part| !part.is_empty());
    // A copy is needed only if a tool has appended sections.
    let module = if let [only] = &parts[..] { only.clone() } else { Bytes::from(parts.concat()) };
    Ok((module, layers))
}

/// Checks a module that is used without being split.
///
/// # Errors
/// If it, or a component inside it, has layers.
pub fn check_absent(wasm: &[u8]) -> Result<(), LayerError> {
    if ModuleReport::of(wasm).is_ok_and(|report| report.has_layers) {
        Err(LayerError::Unsupported)
    } else {
        Ok(())
    }
}

/// Returns where each layer's section starts, and where its content is. Stops after one too many.
fn find(wasm: &[u8]) -> wasmparser::Result<Vec<(usize, Range<usize>)>> {
    let mut reader = BinaryReader::new(wasm, 0);
    let mut found = Vec::new();
    reader.read_bytes(HEADER_BYTES)?;
    while !reader.eof() && found.len() <= LAYERS_MAX {
        let start = reader.current_position();
        let id = reader.read_u8()?;
        let mut section = reader.read_reader()?;
        if id == CUSTOM_SECTION_ID && section.read_string()? == LAYER_SECTION {
            let end = reader.current_position();
            found.push((start, end - section.bytes_remaining()..end));
        }
    }
    Ok(found)
}
