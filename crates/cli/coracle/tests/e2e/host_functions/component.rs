//! Generates an HTTP component that runs one case for each request: `GET /7` runs case 7.
//!
//! A case calls one host function in a loop and never drops a result. `guest.wat` has the fixed part of the module.

use std::fmt::Write as _;
use std::time::Duration;

use anyhow::{Result, ensure};
use wit_component::{ComponentEncoder, StringEncoding, embed_component_metadata};
use wit_parser::abi::{AbiVariant, WasmSignature, WasmType};
use wit_parser::{Function, Resolve, SizeAlign, WorldId};

use super::arguments::{Arguments, Generator, SIZES, Value};
use super::interfaces;

const GUEST: &str = include_str!("guest.wat");
/// The address to which calls write their results.
const RESULT: i64 = 1024;

#[derive(Debug)]
pub(super) struct Case {
    pub(super) name: String,
    /// Whether it only creates a handle for other cases, and so must succeed.
    pub(super) is_setup: bool,
    code: String,
}

/// Returns the component and its cases. Each case repeats its call for up to `time`.
pub(super) fn generate(time: Duration) -> Result<(Vec<u8>, Vec<Case>)> {
    let (resolve, world) = interfaces::world()?;
    let mut layout = SizeAlign::default();
    layout.fill(&resolve, world)?;
    let setup = |name: &str| Case {
        name: name.to_owned(),
        is_setup: true,
        code: format!("(drop (call $make:{name}))"),
    };
    let mut text = String::new();
    let mut cases = constructors().map(setup).collect::<Vec<_>>();
    let mut exports = String::new();
    for (id, interface) in &resolve.interfaces {
        let module = resolve.id_of(id).unwrap_or_default();
        match interface.name.as_deref() {
            Some("incoming-handler") => write!(exports, r#"(export "{module}#handle" (func $handle))"#)?,
            Some("run") => write!(exports, r#"(export "{module}#run" (func $run))"#)?,
            None => {}
            Some(name) => {
                for function in interface.functions.values() {
                    let import = Import::new(&resolve, world, name, function)?;
                    text.push_str(&import.declaration(&module));
                    cases.extend(import.cases(&resolve, world, &layout, time)?);
                }
            }
        }
    }
    write!(text, "{GUEST} {exports}")?;
    for (index, Case { code, .. }) in cases.iter().enumerate() {
        writeln!(text, "(func $case{index} (local $0 i32) (local $1 i32) (local $2 i32) {code})")?;
    }
    let functions: Vec<_> = (0..cases.len()).map(|index| format!("$case{index}")).collect();
    let mut module =
        wat::parse_str(format!("(module {text} (table funcref (elem {})))", functions.join(" ")))?;
    embed_component_metadata(&mut module, &resolve, world, StringEncoding::UTF8, false)?;
    Ok((ComponentEncoder::default().module(&module)?.validate(true).encode()?, cases))
}

/// The functions of `guest.wat` that create a handle, as `resource` or `resource/implementation`.
fn constructors() -> impl Iterator<Item = &'static str> {
    GUEST.split("(func $make:").skip(1).filter_map(|rest| rest.split(' ').next())
}

fn constructors_of(resource: &str) -> Result<Vec<&'static str>> {
    let found: Vec<_> = constructors().filter(|name| name.split('/').next() == Some(resource)).collect();
    ensure!(!found.is_empty(), "add a function $make:{resource} to guest.wat");
    Ok(found)
}

struct Import<'a> {
    /// `interface.function`, `resource.method` or `resource.new`.
    name: String,
    function: &'a Function,
    signature: WasmSignature,
}

impl<'a> Import<'a> {
    fn new(resolve: &Resolve, world: WorldId, interface: &str, function: &'a Function) -> Result<Self> {
        let name = match function.name.split_once(']') {
            Some(("[constructor", resource)) => format!("{resource}.new"),
            Some((_, method)) => method.to_owned(),
            None => format!("{interface}.{}", function.name),
        };
        let signature = resolve.wasm_signature(world, AbiVariant::GuestImport, function);
        ensure!(!signature.indirect_params, "{name} has too many parameters");
        Ok(Self { name, function, signature })
    }

    fn declaration(&self, module: &str) -> String {
        let list = |types: &[WasmType]| types.iter().map(|ty| core_type(*ty)).collect::<Vec<_>>().join(" ");
        let params = list(&self.signature.params);
        let results = list(&self.signature.results);
        let field = &self.function.name;
        let name = &self.name;
        format!("(import \"{module}\" \"{field}\" (func ${name} (param {params}) (result {results})))\n")
    }

    /// One case for each distinct size, each implementation of the first handle, and each use of that handle.
    fn cases(
        &self,
        resolve: &Resolve,
        world: WorldId,
        layout: &SizeAlign,
        time: Duration,
    ) -> Result<Vec<Case>> {
        let mut cases = Vec::new();
        let mut seen = Vec::new();
        for sizes in SIZES {
            let generator = Generator { resolve, world, layout, sizes };
            let mut arguments = Arguments::default();
            self.function.params.iter().for_each(|param| generator.lower(&param.ty, &mut arguments));
            let description = format!("{arguments:?}");
            if seen.contains(&description) {
                continue;
            }
            // Small arguments reach the limits on counts quickly, and are used with one handle.
            let time = if seen.is_empty() { time / 4 } else { time };
            let uses = if seen.is_empty() || !super::is_full_sweep() { &[false][..] } else { &[false, true] };
            seen.push(description);
            let subjects = match arguments.values.first() {
                Some(Value::Borrow(resource)) => constructors_of(resource)?,
                _ => vec![""],
            };
            for subject in subjects {
                for &is_fresh in uses.iter().filter(|is_fresh| !(**is_fresh && subject.is_empty())) {
                    let name = format!("{} {subject} ({}, new handles: {is_fresh})", self.name, sizes.name);
                    let code = self.repeat(&arguments, subject, is_fresh, time)?;
                    cases.push(Case { name, is_setup: false, code });
                }
            }
        }
        Ok(cases)
    }

    /// A loop that calls the function. Borrowed handles are created before it, unless `is_fresh`.
    fn repeat(&self, arguments: &Arguments, subject: &str, is_fresh: bool, time: Duration) -> Result<String> {
        let mut setup = String::new();
        let mut borrowed = 0;
        let mut expression = |value: &Value, ty: WasmType| {
            Ok::<_, anyhow::Error>(match value {
                Value::Number(number) if core_type(ty) == "i32" => format!("(i32.const {})", *number as i32),
                Value::Number(number) => format!("(i64.const {number})"),
                Value::Own(resource) => format!("(call $make:{})", constructors_of(resource)?[0]),
                Value::Borrow(resource) => {
                    let is_subject = borrowed == 0 && !subject.is_empty();
                    let constructor = if is_subject { subject } else { constructors_of(resource)?[0] };
                    write!(setup, "(local.set ${borrowed} (call $make:{constructor}))")?;
                    borrowed += 1;
                    format!("(local.get ${})", borrowed - 1)
                }
            })
        };
        let mut call = String::new();
        let result = self.signature.retptr.then_some(&Value::Number(RESULT));
        for (value, ty) in arguments.values.iter().chain(result).zip(&self.signature.params) {
            call.push_str(&expression(value, *ty)?);
        }
        let mut lists = String::new();
        for list in &arguments.lists {
            for (offset, value) in &list.fields {
                let address = list.address + offset;
                let value = expression(value, WasmType::I32)?;
                let step = list.element_bytes;
                let length = list.length;
                write!(
                    lists,
                    "(call $fill (i32.const {address}) (i32.const {step}) (i32.const {length}) {value})"
                )?;
            }
        }
        let name = &self.name;
        let drop = "drop ".repeat(self.signature.results.len());
        let again = if is_fresh { setup.as_str() } else { "" };
        // There is only one response to set.
        let end = if name == "response-outparam.set" { "unreachable" } else { "" };
        let nanoseconds = time.as_nanos();
        Ok(format!(
            "{setup} {lists} (call $start (i64.const {nanoseconds}))
            (loop $again (call ${name} {call}) {drop} {end} {again} (br_if $again (call $has-time)))"
        ))
    }
}

fn core_type(ty: WasmType) -> &'static str {
    match ty {
        WasmType::I32 | WasmType::Pointer | WasmType::Length => "i32",
        WasmType::I64 | WasmType::PointerOrI64 => "i64",
        WasmType::F32 | WasmType::F64 => panic!("no arguments can be generated for floats"),
    }
}
