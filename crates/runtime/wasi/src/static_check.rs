//! Finds out whether a module can run, without compiling it: validates it, and checks its imports and its entry
//! point. Memory is not bounded for hostile input, so this runs in a confined job.
//!
//! It never rejects what a node would run without a Spin manifest. Imports of the wrong type are found only when the
//! module is linked.

use coracle_engine::ProgramError;
use coracle_engine::release_candidate::as_release;
use coracle_images::{ModuleReport, embedded};
use wasmparser::component_types::ComponentEntityType;
use wasmparser::types::TypesRef;
use wasmparser::{Validator, WasmFeatures};

use crate::handler::OLDER_EXPORTS;
use crate::imports;
use crate::program::check_exports;

/// The prefixes of the exports that can start a component.
const ENTRY_POINTS: [&str; 3] =
    ["wasi:cli/run@0.", "wasi:http/incoming-handler@0.2.", "wasi:http/handler@0.3."];

/// Checks a module or component. Blocking.
pub(crate) fn check(wasm: &[u8]) -> Result<(), ProgramError> {
    if !wasm.starts_with(b"\0asm") {
        return Err(ProgramError::Invalid("the file does not start with the magic number \\0asm".to_owned()));
    }
    embedded::check_absent(wasm).map_err(|error| ProgramError::Invalid(error.to_string()))?;
    let wasm = &*as_release(wasm).map_err(|error| ProgramError::Invalid(error.to_string()))?;
    let report = ModuleReport::of(wasm).map_err(|error| ProgramError::Invalid(error.to_string()))?;
    let types = Validator::new_with_features(WasmFeatures::all()).validate_all(wasm);
    let types = types.map_err(|error| ProgramError::Invalid(error.to_string()))?;
    let types = types.as_ref();
    let exports = || report.exports.iter().map(String::as_str);
    if let Some(mut core_imports) = types.core_imports() {
        check_exports(exports())?;
        core_imports.try_for_each(|(module, name, _)| imports::check_core(module, name))?;
        // The report lists only the first few thousand exports.
        let has_start = types.core_exports().into_iter().flatten().any(|(name, _)| name == "_start");
        return if has_start { Ok(()) } else { Err(ProgramError::NoEntryPoint) };
    }
    let is_needed = |name: &&String| {
        types.component_item_for_import(name).is_some_and(|import| !has_only_types(types, &import.ty))
    };
    report.imports.iter().filter(is_needed).try_for_each(|name| imports::check_interface(name))?;
    let is_entry_point = |name: &str| {
        ENTRY_POINTS.iter().any(|entry_point| name.starts_with(entry_point)) && !name.contains("-rc-")
    };
    if exports().any(|name| is_entry_point(name) || OLDER_EXPORTS.contains(&name)) {
        Ok(())
    } else {
        check_exports(exports()).and(Err(ProgramError::NoEntryPoint))
    }
}

/// Whether an import needs no implementation. The validator limits the nesting.
fn has_only_types(types: TypesRef<'_>, item: &ComponentEntityType) -> bool {
    match item {
        ComponentEntityType::Type { .. } => true,
        ComponentEntityType::Instance(id) => {
            types[*id].exports.values().all(|export| has_only_types(types, &export.ty))
        }
        _ => false,
    }
}
