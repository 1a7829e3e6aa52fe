//! The symbols of a WebAssembly shared library, as defined by the
//! [dynamic linking convention](https://github.com/WebAssembly/tool-conventions/blob/main/DynamicLinking.md).

use std::collections::BTreeMap;

use wasmparser::types::{EntityType, TypesRef};
use wasmparser::{
    BinaryReaderError, Dylink0Subsection, KnownCustom, Parser, Payload, ValType, Validator, WasmFeatures,
};

/// What compilers generate for single-threaded 32-bit libraries. This excludes shared and 64-bit memories.
const FEATURES: WasmFeatures = WasmFeatures::WASM2
    .union(WasmFeatures::EXTENDED_CONST)
    .union(WasmFeatures::TAIL_CALL)
    .union(WasmFeatures::EXCEPTIONS)
    .union(WasmFeatures::LEGACY_EXCEPTIONS);
/// The imports that the linker itself provides.
const LINKER_IMPORTS: &[&str] =
    &["memory", "__indirect_function_table", "__memory_base", "__table_base", "__stack_pointer"];
/// The exports that the linker calls.
const LINKER_EXPORTS: &[&str] = &["__wasm_apply_data_relocs", "__wasm_call_ctors", "_initialize"];
const MODULE_INIT_PREFIX: &str = "PyInit";

/// A validated library.
pub(super) struct Library<'a> {
    pub(super) wasm: &'a [u8],
    /// Whether it has a `dylink.0` section.
    pub(super) is_shared: bool,
    /// The file names of the libraries that it depends on.
    pub(super) needed: Vec<&'a str>,
    pub(super) imports: Vec<Import>,
    /// The exported functions and variables.
    pub(super) exports: BTreeMap<String, Kind>,
}

pub(super) struct Import {
    pub(super) name: String,
    pub(super) kind: Kind,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Kind {
    /// A function with a signature such as `(i32, i32) -> i64`.
    Function(String),
    /// A function pointer. The engine checks the signature of each call.
    FunctionAddress,
    /// The address of a variable.
    Data,
    /// Anything else, such as a WASI function. The name of such an import includes its module.
    Other,
}

impl<'a> Library<'a> {
    pub(super) fn parse(wasm: &'a [u8]) -> Result<Self, BinaryReaderError> {
        let types = Validator::new_with_features(FEATURES).validate_all(wasm)?;
        let types = types.as_ref();
        let mut library = Self {
            wasm,
            is_shared: false,
            needed: Vec::new(),
            imports: Vec::new(),
            exports: BTreeMap::new(),
        };

        for (module, name, ty) in types.core_imports().into_iter().flatten() {
            library.imports.extend(import(types, module, name, ty));
        }
        for (name, ty) in types.core_exports().into_iter().flatten() {
            let kind = match ty {
                EntityType::Global(_) => Kind::Data,
                EntityType::Func(_) => function(types, ty),
                _ => continue,
            };
            library.exports.insert(name.to_owned(), kind);
        }

        for payload in Parser::new(0).parse_all(wasm) {
            if let Payload::CustomSection(section) = payload?
                && let KnownCustom::Dylink0(subsections) = section.as_known()
            {
                library.is_shared = true;
                for subsection in subsections {
                    if let Dylink0Subsection::Needed(names) = subsection? {
                        library.needed.extend(names);
                    }
                }
            }
        }
        Ok(library)
    }

    pub(super) fn is_extension_module(&self) -> bool {
        self.exports.keys().any(|name| name.starts_with(MODULE_INIT_PREFIX))
    }

    /// A library also imports the symbols that it defines, so that a program can override them. This omits those.
    pub(super) fn external_imports(&self) -> impl Iterator<Item = &Import> {
        self.imports.iter().filter(|import| !self.exports.contains_key(&import.name))
    }
}

/// Whether the linker or the interpreter looks up an export by this name.
pub(super) fn is_entry_point(name: &str) -> bool {
    name.starts_with(MODULE_INIT_PREFIX) || LINKER_EXPORTS.contains(&name)
}

/// Returns `None` if the import is not a symbol.
fn import(types: TypesRef<'_>, module: &str, name: &str, ty: EntityType) -> Option<Import> {
    let kind = match (module, ty) {
        // The conversion removes exception tags.
        (_, EntityType::Tag(_)) => return None,
        ("env", EntityType::Func(_)) => function(types, ty),
        ("env", _) if LINKER_IMPORTS.contains(&name) => return None,
        ("GOT.func", EntityType::Global(_)) => Kind::FunctionAddress,
        ("GOT.mem", EntityType::Global(_)) => Kind::Data,
        _ => return Some(Import { name: format!("{module}.{name}"), kind: Kind::Other }),
    };
    Some(Import { name: name.to_owned(), kind })
}

fn function(types: TypesRef<'_>, ty: EntityType) -> Kind {
    let EntityType::Func(id) = ty else { return Kind::Other };
    // Validation has ensured that functions have function types.
    let ty = types[id].unwrap_func();
    let list = |values: &[ValType]| values.iter().map(ValType::to_string).collect::<Vec<_>>().join(", ");

    let mut signature = format!("({})", list(ty.params()));
    if !ty.results().is_empty() {
        signature = format!("{signature} -> {}", list(ty.results()));
    }
    Kind::Function(signature)
}
