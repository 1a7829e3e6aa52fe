//! Rewrites a library for componentize-py, whose linker has one namespace and whose engine has no exceptions.
//!
//! - Functions that a library defines get its module's name as a prefix, so they never bind to another library's.
//! - Variables get the wheel's name instead. Emscripten binds all libraries to one definition of a variable, and NumPy
//!   depends on that: `numpy.linalg` reports a singular matrix by setting a flag that `numpy._core` reads.
//! - Imports that a shim adapts get the shim's prefix.
//! - Exception handlers are removed, and throwing calls a shim function that aborts. That function is imported first,
//!   so all other function indexes increase by one.

use std::collections::HashMap;
use std::convert::Infallible;

use wasm_encoder::reencode::{Error, Reencode, utils};
use wasm_encoder::{
    AbstractHeapType, CodeSection, EntityType, ExportSection, ImportSection, Instruction, Module,
    NameSection, SectionId, TypeSection,
};
use wasmparser::{Operator, OperatorsReader, Parser, Payload, TypeRef};

use super::allow_list::{AllowList, SHIM_PREFIX};
use super::library::{Kind, Library, is_entry_point};

const THROW_FUNCTION: u32 = 0;

/// Only Emscripten libraries have an `allow_list`.
pub(super) fn rewrite(
    library: &Library<'_>,
    wheel_name: &str,
    module_name: &str,
    allow_list: Option<&AllowList>,
) -> Result<Vec<u8>, Error> {
    let mut own_names = HashMap::new();
    for import in library.imports.iter().filter(|import| !is_entry_point(&import.name)) {
        let scope = match library.exports.get(&import.name) {
            Some(Kind::Data) => wheel_name,
            Some(_) => module_name,
            None => continue,
        };
        own_names.insert(import.name.as_str(), format!("{scope}:{}", import.name));
    }
    let mut rewriter = Rewriter { allow_list, own_names, throw_type: None };

    let mut module = Module::new();
    rewriter.parse_core_module(&mut module, Parser::new(0), &without_tag_section(library.wasm)?)?;
    Ok(module.finish())
}

/// The reencoder would write an empty section, which is invalid without exception handling.
fn without_tag_section(wasm: &[u8]) -> Result<Vec<u8>, Error> {
    let mut module = Module::new();
    for payload in Parser::new(0).parse_all(wasm) {
        let payload = payload?;
        if let Some((id, range)) = payload.as_section()
            && !matches!(payload, Payload::TagSection(_))
        {
            let data = &wasm[range.start as usize..range.end as usize];
            module.section(&wasm_encoder::RawSection { id, data });
        }
    }
    Ok(module.finish())
}

struct Rewriter<'a> {
    allow_list: Option<&'a AllowList>,
    /// The new names of the symbols that the library both exports and imports.
    own_names: HashMap<&'a str, String>,
    /// The type index of the shim's `throw`, from when the type is defined until the function is imported.
    throw_type: Option<u32>,
}

impl Rewriter<'_> {
    fn import_name(&self, symbol: &str) -> String {
        if let Some(name) = self.own_names.get(symbol) {
            name.clone()
        } else if self.allow_list.is_some_and(|list| list.is_adapted(symbol)) {
            format!("{SHIM_PREFIX}{symbol}")
        } else {
            symbol.to_owned()
        }
    }

    fn import_throw(&mut self, imports: &mut ImportSection) {
        if let Some(ty) = self.throw_type.take() {
            imports.import("env", &format!("{SHIM_PREFIX}throw"), EntityType::Function(ty));
        }
    }
}

impl Reencode for Rewriter<'_> {
    type Error = Infallible;

    fn function_index(&mut self, function: u32) -> Result<u32, Error> {
        Ok(function + 1)
    }

    /// Only handlers create exception references, so any other nullable type can represent them.
    fn abstract_heap_type(&mut self, ty: wasmparser::AbstractHeapType) -> Result<AbstractHeapType, Error> {
        Ok(match ty {
            wasmparser::AbstractHeapType::Exn | wasmparser::AbstractHeapType::NoExn => AbstractHeapType::Func,
            other => utils::abstract_heap_type(self, other),
        })
    }

    fn parse_type_section(
        &mut self,
        types: &mut TypeSection,
        section: wasmparser::TypeSectionReader<'_>,
    ) -> Result<(), Error> {
        self.throw_type = Some(section.count());
        utils::parse_type_section(self, types, section)?;
        types.ty().function([], []);
        Ok(())
    }

    fn parse_import_section(
        &mut self,
        imports: &mut ImportSection,
        section: wasmparser::ImportSectionReader<'_>,
    ) -> Result<(), Error> {
        self.import_throw(imports);
        for import in section.into_imports() {
            let import = import?;
            if matches!(import.ty, TypeRef::Tag(_)) {
                continue;
            }
            let name = match import.module {
                "env" | "GOT.func" | "GOT.mem" => self.import_name(import.name),
                _ => import.name.to_owned(),
            };
            imports.import(import.module, &name, self.entity_type(import.ty)?);
        }
        Ok(())
    }

    /// Adds the import section if the library has none.
    fn intersperse_section_hook(
        &mut self,
        module: &mut Module,
        _after: Option<SectionId>,
        before: Option<SectionId>,
    ) -> Result<(), Error> {
        if before == Some(SectionId::Function) && self.throw_type.is_some() {
            let mut imports = ImportSection::new();
            self.import_throw(&mut imports);
            module.section(&imports);
        }
        Ok(())
    }

    fn parse_export(
        &mut self,
        exports: &mut ExportSection,
        export: wasmparser::Export<'_>,
    ) -> Result<(), Error> {
        if is_entry_point(export.name) {
            return utils::parse_export(self, exports, export);
        }
        if let Some(name) = self.own_names.get(export.name).cloned() {
            return utils::parse_export(self, exports, wasmparser::Export { name: &name, ..export });
        }
        Ok(())
    }

    fn parse_function_body(
        &mut self,
        code: &mut CodeSection,
        body: wasmparser::FunctionBody<'_>,
    ) -> Result<(), Error> {
        let mut function = self.new_function_with_parsed_locals(&body)?;
        let mut operators = body.get_operators_reader()?;
        while !operators.eof() {
            // A `block` has the same label as the `try` that it replaces, so branches need no change.
            let instruction = match operators.read()? {
                Operator::Try { blockty } => Instruction::Block(self.block_type(blockty)?),
                Operator::TryTable { try_table } => Instruction::Block(self.block_type(try_table.ty)?),
                Operator::Delegate { .. } => Instruction::End,
                Operator::Catch { .. } | Operator::CatchAll => {
                    skip_handlers(&mut operators)?;
                    Instruction::End
                }
                // `rethrow` is valid only inside a handler.
                Operator::Throw { .. } | Operator::ThrowRef => {
                    function.instruction(&Instruction::Call(THROW_FUNCTION));
                    Instruction::Unreachable
                }
                other => self.instruction(other)?,
            };
            function.instruction(&instruction);
        }
        code.function(&function);
        Ok(())
    }

    fn parse_custom_section(
        &mut self,
        module: &mut Module,
        section: wasmparser::CustomSectionReader<'_>,
    ) -> Result<(), Error> {
        // DWARF refers to code offsets, which change.
        if section.name().starts_with(".debug_") {
            return Ok(());
        }
        utils::parse_custom_section(self, module, section)
    }

    /// Keeps only what backtraces use.
    fn parse_custom_name_subsection(
        &mut self,
        names: &mut NameSection,
        subsection: wasmparser::Name<'_>,
    ) -> Result<(), Error> {
        match subsection {
            wasmparser::Name::Module { .. } | wasmparser::Name::Function(_) => {
                utils::parse_custom_name_subsection(self, names, subsection)
            }
            _ => Ok(()),
        }
    }
}

/// Skips to after the `end` of the current `try`.
fn skip_handlers(operators: &mut OperatorsReader<'_>) -> Result<(), Error> {
    let mut depth = 1_u32;
    while depth > 0 {
        match operators.read()? {
            Operator::Block { .. }
            | Operator::Loop { .. }
            | Operator::If { .. }
            | Operator::Try { .. }
            | Operator::TryTable { .. } => depth += 1,
            Operator::End | Operator::Delegate { .. } => depth -= 1,
            _ => {}
        }
    }
    Ok(())
}
