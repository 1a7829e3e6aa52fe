//! Works around a hang in Go programs that call `signal.Notify`, as nearly every server does.
//!
//! WASI has no signals, but Go's port still waits for one, in a goroutine that yields in a loop
//! (`notetsleepg`). Go's scheduler polls the network only when no goroutine is runnable, so the program spins
//! on a CPU and never responds. The waiting functions are therefore stubbed out before compilation: `Notify`
//! and `Stop` return, and no signal is ever delivered. Modules from `coracle build` are exempt: their `os/signal`
//! package delivers SIGTERM, and has neither function.
//!
//! Functions are found by the table that Go's own stack traces read (`pclntab`), since `-ldflags=-s` drops the name
//! section. Its layout is the same from Go 1.21, the first for WASI, to 1.27. A module with another is left as it is.

use std::borrow::Cow;
use std::ops::Range;

use memchr::memmem;
use wasmparser::{Data, DataKind, ElementItems, Operator, Parser, Payload, TypeRef};

/// The goroutine that `Notify` starts, and what `Stop` calls to wait for that one.
const SIGNAL_WAITERS: [&str; 2] = ["os/signal.loop", "os/signal.signalWaitUntilIdle"];
/// A no-op function in every Go program, whose body is the template for the stubs.
const NOOP_FUNCTION: &str = "runtime.publicationBarrier";
/// The start of `pclntab`: version, instruction size and pointer size.
const TABLE_MAGIC: [u8; 8] = [0xf1, 0xff, 0xff, 0xff, 0, 0, 1, 8];
/// Offsets of the header fields for the function count, the name table and the entry table.
const COUNT_OFFSET: usize = 8;
const NAMES_OFFSET: usize = 32;
const ENTRIES_OFFSET: usize = 64;
const NOP: u8 = 0x01;

/// Returns the module with the signal-waiting functions, if any, stubbed out. No offsets change.
pub(crate) fn without_signal_loop(wasm: &[u8]) -> Cow<'_, [u8]> {
    let module = memmem::find(wasm, SIGNAL_WAITERS[0].as_bytes()).and_then(|_| GoModule::read(wasm));
    module.and_then(|module| module.patch(wasm)).map_or(Cow::Borrowed(wasm), Cow::Owned)
}

/// The parts of a Go module needed to patch it.
struct GoModule {
    /// Where the body of each function is in the module, in the order of its table for indirect calls. That is Go's
    /// order even after `wasm-opt` has sorted and merged the code.
    bodies: Vec<Range<usize>>,
    /// The beginning of its memory, as the data segments fill it.
    memory: Vec<u8>,
}

impl GoModule {
    fn read(wasm: &[u8]) -> Option<Self> {
        let mut module = Self { bodies: Vec::new(), memory: Vec::new() };
        // Imported functions come first, and have no body.
        let mut functions = Vec::new();
        let mut elements = None;
        for payload in Parser::new(0).parse_all(wasm) {
            match payload.ok()? {
                Payload::ImportSection(imports) => {
                    let imports = imports.into_imports().map_while(Result::ok);
                    functions
                        .extend(imports.filter(|import| matches!(import.ty, TypeRef::Func(_))).map(|_| 0..0));
                }
                Payload::ElementSection(segments) => elements = segments.into_iter().next(),
                Payload::CodeSectionEntry(body) => {
                    let range = body.range();
                    functions.push(range.start as usize..range.end as usize);
                }
                Payload::DataSection(segments) => {
                    for segment in segments {
                        // The linker leaves out runs of zeros, but the table lies among the first data.
                        module.load_segment(&segment.ok()?, 2 * wasm.len());
                    }
                }
                _ => {}
            }
        }
        let ElementItems::Functions(indexes) = elements?.ok()?.items else { return None };
        for index in indexes {
            module.bodies.push(functions.get(usize::try_from(index.ok()?).ok()?)?.clone());
        }
        Some(module)
    }

    /// Copies a data segment into `memory`, unless it ends beyond `bytes_max`.
    fn load_segment(&mut self, segment: &Data<'_>, bytes_max: usize) {
        let DataKind::Active { offset_expr, .. } = &segment.kind else { return };
        let Ok(Operator::I32Const { value }) = offset_expr.get_operators_reader().read() else { return };
        let Ok(start) = usize::try_from(value) else { return };
        let end = start + segment.data.len();
        if end <= bytes_max {
            self.memory.resize(self.memory.len().max(end), 0);
            self.memory[start..end].copy_from_slice(segment.data);
        }
    }

    fn patch(&self, wasm: &[u8]) -> Option<Vec<u8>> {
        // A program may embed another Go program as data.
        let mut tables = memmem::find_iter(&self.memory, &TABLE_MAGIC).map(|offset| &self.memory[offset..]);
        let table = tables.find(|table| read_u32(table, COUNT_OFFSET) == Some(self.bodies.len()))?;
        let body = |name| {
            let mut bodies = self.bodies.iter().enumerate();
            bodies
                .find(|(index, _)| is_named(table, *index, name) == Some(true))
                .map(|(_, body)| body.clone())
        };
        let (end, empty) = wasm.get(body(NOOP_FUNCTION)?)?.split_last()?;
        let mut patched = None;
        for waiting in SIGNAL_WAITERS.into_iter().filter_map(body) {
            let (last, code) =
                patched.get_or_insert_with(|| wasm.to_vec()).get_mut(waiting)?.split_last_mut()?;
            code.fill(NOP);
            code.get_mut(..empty.len())?.copy_from_slice(empty);
            *last = *end;
        }
        patched
    }
}

/// Whether a function has this name; `None` if the table is corrupt. Each entry is two `u32`s; the second is
/// the offset of a record whose second `u32` is the offset of the name.
fn is_named(table: &[u8], function: usize, name: &str) -> Option<bool> {
    let entries = table.get(read_u32(table, ENTRIES_OFFSET)?..)?;
    let record = entries.get(read_u32(entries, 8 * function + 4)?..)?;
    let text = table.get(read_u32(table, NAMES_OFFSET)?..)?.get(read_u32(record, 4)?..)?;
    Some(text.strip_prefix(name.as_bytes()).is_some_and(|rest| rest.starts_with(&[0])))
}

/// Reads a little-endian `u32`. Header fields are 64 bits wide, but their upper half is always zero.
fn read_u32(bytes: &[u8], offset: usize) -> Option<usize> {
    usize::try_from(u32::from_le_bytes(*bytes.get(offset..)?.first_chunk()?)).ok()
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use super::*;

    fn guest() -> Vec<u8> {
        let packed = include_bytes!("../../cri-server/tests/guests/go.wasm.gz");
        let mut wasm = Vec::new();
        flate2::read::GzDecoder::new(&packed[..]).read_to_end(&mut wasm).unwrap();
        wasm
    }

    #[test]
    fn patches_exactly_two_functions() {
        let wasm = guest();
        let patched = without_signal_loop(&wasm);
        let bodies = GoModule::read(&wasm).unwrap().bodies;
        let changed: Vec<_> =
            bodies.into_iter().filter(|body| wasm[body.clone()] != patched[body.clone()]).collect();
        assert_eq!(changed.len(), 2);
        let mut restored = patched.to_vec();
        changed.into_iter().for_each(|body| restored[body.clone()].copy_from_slice(&wasm[body]));
        assert!(restored == wasm);
    }

    #[test]
    fn corrupt_table_leaves_module_unpatched() {
        let wasm = guest();
        let mut module = GoModule::read(&wasm).unwrap();
        let table = memmem::find(&module.memory, &TABLE_MAGIC).unwrap();
        for offset in [0, COUNT_OFFSET, NAMES_OFFSET, ENTRIES_OFFSET].map(|field| table + field + 3) {
            module.memory[offset] ^= 0x7f;
            assert!(module.patch(&wasm).is_none());
            module.memory[offset] ^= 0x7f;
        }
        assert!(matches!(without_signal_loop(&wasm[..wasm.len() / 2]), Cow::Borrowed(_)));
    }
}
