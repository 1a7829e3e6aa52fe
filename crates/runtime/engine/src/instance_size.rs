//! Estimates the memory of wasmtime's own data for one instance, which grows with the number of functions.
//!
//! The instance pool limits it to 1 MiB. An instance that is allocated on demand is charged this estimate instead.

use std::collections::HashSet;

use wasmparser::{
    ComponentAlias, ComponentExternalKind, ComponentInstance, ComponentOuterAliasKind, ComponentTypeRef,
    Instance, Parser, Payload,
};

use crate::config::COMPONENT_PARTS_MAX;

/// An upper bound on the bytes for a function, import or global.
const ITEM_BYTES: u64 = 64;

/// Returns an upper bound in bytes.
///
/// # Errors
/// If `wasm` is malformed.
pub fn estimate(wasm: &[u8]) -> wasmparser::Result<u64> {
    // Each scope lists the modules and components that it has instantiated.
    let mut items = 0;
    let mut scopes = Vec::<HashSet<(bool, u32)>>::new();
    let mut may_repeat = false;
    for payload in Parser::new(0).parse_all(wasm) {
        let mut instantiated = Vec::new();
        match payload? {
            Payload::Version { .. } => scopes.push(HashSet::new()),
            Payload::End(_) => drop(scopes.pop()),
            Payload::ImportSection(section) => items += section.into_imports().count() as u64,
            Payload::FunctionSection(section) => items += u64::from(section.count()),
            Payload::GlobalSection(section) => items += u64::from(section.count()),
            Payload::InstanceSection(section) => {
                instantiated.extend(section.into_iter().flatten().filter_map(|instance| match instance {
                    Instance::Instantiate { module_index, .. } => Some((false, module_index)),
                    Instance::FromExports(_) => None,
                }));
            }
            Payload::ComponentInstanceSection(section) => {
                instantiated.extend(section.into_iter().flatten().filter_map(|instance| match instance {
                    ComponentInstance::Instantiate { component_index, .. } => Some((true, component_index)),
                    ComponentInstance::FromExports(_) => None,
                }));
            }
            other => may_repeat |= renames_code(other),
        }
        if let Some(scope) = scopes.last_mut() {
            may_repeat |= !instantiated.into_iter().all(|item| scope.insert(item));
        }
    }
    Ok(items * ITEM_BYTES * if may_repeat { COMPONENT_PARTS_MAX as u64 } else { 1 })
}

/// Whether a section gives a module or component another index, by which it could be instantiated again.
fn renames_code(payload: Payload<'_>) -> bool {
    let is_code = |kind| matches!(kind, ComponentExternalKind::Module | ComponentExternalKind::Component);
    match payload {
        Payload::ComponentExportSection(section) => {
            section.into_iter().flatten().any(|export| is_code(export.kind))
        }
        Payload::ComponentImportSection(section) => {
            let mut imports = section.into_iter().flatten();
            imports.any(|import| {
                matches!(import.ty, ComponentTypeRef::Module(_) | ComponentTypeRef::Component(_))
            })
        }
        Payload::ComponentAliasSection(section) => section.into_iter().flatten().any(|alias| match alias {
            ComponentAlias::InstanceExport { kind, .. } => is_code(kind),
            ComponentAlias::Outer { kind, .. } => {
                matches!(kind, ComponentOuterAliasKind::CoreModule | ComponentOuterAliasKind::Component)
            }
            ComponentAlias::CoreInstanceExport { .. } => false,
        }),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_modules_that_can_be_instantiated_repeatedly() {
        let once = "(core module (func) (func)) (core instance (instantiate 0))";
        for (text, items) in [
            ("(module (func) (global i32 (i32.const 0)))".to_owned(), 2),
            (format!("(component {once})"), 2),
            (format!("(component {once} (core instance (instantiate 0)))"), 128),
            (format!(r#"(component {once} (export "m" (core module 0)))"#), 128),
        ] {
            assert_eq!(estimate(&wat::parse_str(&text).unwrap()).unwrap(), items * ITEM_BYTES, "{text}");
        }
    }
}
