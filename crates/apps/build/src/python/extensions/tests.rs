//! Converts wheels whose libraries are written in the text format.

use std::collections::HashSet;

use tempfile::TempDir;
use wasmparser::{Operator, Parser, Payload, Validator, WasmFeatures};

use super::allow_list::{SHIM_PREFIX, TABLES, entries};
use super::*;

const INIT: &str = r#"(func (export "PyInit_fast") (result i32) (i32.const 0))"#;
const FILE: &str = "pkg/fast.cpython-314-wasm32-emscripten.so";

struct Wheel {
    root: TempDir,
}

impl Wheel {
    fn new(platform: &str) -> Self {
        let wheel = Self { root: tempfile::tempdir().unwrap() };
        wheel.write("pkg-1.0.dist-info/WHEEL", format!("Tag: cp314-cp314-{platform}\r\n").as_bytes());
        wheel
    }

    fn write(&self, file: &str, content: &[u8]) {
        let path = self.root.path().join("wheel").join(file);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    }

    fn add(&self, file: &str, fields: &str) {
        self.write(
            file,
            &wat::parse_str(format!("(module (@dylink.0 (mem-info)) {fields} {INIT})")).unwrap(),
        );
    }

    fn output(&self) -> PathBuf {
        self.root.path().join("output")
    }

    fn convert(&self) -> Result<(), Error> {
        convert(&self.root.path().join("wheel"), &self.output())
    }

    fn rejection(&self) -> String {
        let Err(Error::Unsupported(reason)) = self.convert() else { panic!("expected a rejection") };
        assert!(!self.output().exists());
        assert!(!reason.contains('\n'), "{reason}");
        reason
    }
}

/// Converts one library, and checks that the result is valid without exception handling.
fn converted(platform: &str, fields: &str) -> Vec<u8> {
    let wheel = Wheel::new(platform);
    wheel.add(FILE, fields);
    wheel.convert().unwrap();
    let wasm = fs::read(wheel.output().join("pkg.fast.abi3.so")).unwrap();
    Validator::new_with_features(WasmFeatures::WASM2).validate_all(&wasm).unwrap();
    wasm
}

fn imports(wasm: &[u8]) -> Vec<String> {
    Library::parse(wasm).unwrap().imports.into_iter().map(|import| import.name).collect()
}

fn first_function(wasm: &[u8]) -> Vec<Operator<'_>> {
    for payload in Parser::new(0).parse_all(wasm) {
        if let Payload::CodeSectionEntry(body) = payload.unwrap() {
            return body.get_operators_reader().unwrap().into_iter().map(Result::unwrap).collect();
        }
    }
    panic!("expected a function");
}

#[test]
fn removes_exception_handling() {
    let tag = r#"(import "env" "__cpp_exception" (tag (param i32)))"#;
    for (before, after) in [
        ("try nop catch 0 drop catch_all rethrow 0 end", "block nop end"),
        ("try try br 1 delegate 0 catch_all end", "block block br 1 end end"),
        ("try catch_all block try delegate 0 try catch_all end end end nop", "block end nop"),
        ("try (result i32) i32.const 1 catch 0 end drop", "block (result i32) i32.const 1 end drop"),
        ("i32.const 1 throw 0", "i32.const 1 call 0 unreachable"),
        ("call 0", "call 1"),
        (
            "block (result exnref) try_table (catch_all_ref 0) end return end throw_ref",
            "block (result funcref) block end return end call 0 unreachable",
        ),
    ] {
        let actual = converted(EMSCRIPTEN_PLATFORM, &format!("{tag} (func {before})"));
        let expected = wat::parse_str(format!("(module (func {after}))")).unwrap();
        assert_eq!(first_function(&actual), first_function(&expected), "{before}");
        assert_eq!(imports(&actual), ["shim:throw"]);
    }
}

#[test]
fn removes_defined_tags_from_a_library_without_imports() {
    let wasm = converted(WASI_PLATFORM, r#"(tag (export "error")) (func throw 0)"#);
    assert_eq!(imports(&wasm), ["shim:throw"]);
}

#[test]
fn scopes_functions_to_the_library_and_variables_to_the_wheel() {
    let fields = r#"
        (import "env" "stat" (func))
        (import "GOT.mem" "table" (global (mut i32)))
        (import "env" "malloc" (func (param i32) (result i32)))
        (global (export "table") i32 (i32.const 0))
        (func (export "stat") (export "unused") (export "__wasm_call_ctors"))"#;
    let wasm = converted(EMSCRIPTEN_PLATFORM, fields);

    assert_eq!(imports(&wasm), ["shim:throw", "pkg.fast:stat", "pkg-1.0:table", "malloc"]);
    let exports = Vec::from_iter(Library::parse(&wasm).unwrap().exports.into_keys());
    assert_eq!(exports, ["PyInit_fast", "__wasm_call_ctors", "pkg-1.0:table", "pkg.fast:stat"]);
}

#[test]
fn adapts_imports_only_for_emscripten() {
    let fields = r#"
        (import "env" "clock_gettime" (func (param i32 i32) (result i32)))
        (import "GOT.func" "localtime_r" (global (mut i32)))"#;
    let emscripten = imports(&converted(EMSCRIPTEN_PLATFORM, fields));
    assert_eq!(emscripten, ["shim:throw", "shim:clock_gettime", "shim:localtime_r"]);

    let wasi = imports(&converted(WASI_PLATFORM, &format!(r#"{fields} (import "env" "stat" (func))"#)));
    assert_eq!(wasi, ["shim:throw", "clock_gettime", "localtime_r", "stat"]);
}

#[test]
fn lists_the_rejected_imports_of_all_libraries() {
    let wheel = Wheel::new(EMSCRIPTEN_PLATFORM);
    wheel.add("pkg/acceptable.abi3.so", "");
    wheel.add(
        "pkg/first.abi3.so",
        r#"(import "env" "stat" (func (param i32 i32) (result i32)))
           (import "env" "malloc" (func (param i64) (result i32)))
           (import "env" "clock" (func (result i64)))
           (import "wasi_snapshot_preview1" "fd_write" (func))"#,
    );
    wheel.add(
        "pkg/second.abi3.so",
        r#"(import "env" "stat" (func (param i32 i32) (result i32)))
           (import "env" "stderr" (func))
           (import "env" "__tls_base" (global i32))
           (import "GOT.mem" "_PyRuntime" (global (mut i32)))
           (import "GOT.func" "open" (global (mut i32)))"#,
    );
    assert_eq!(
        wheel.rejection(),
        "the Emscripten wheel imports symbols that are not verified for WASI: _PyRuntime, \
         clock (expected the signature `() -> i32`), env.__tls_base, \
         malloc (expected the signature `(i32) -> i32`), open, stat, stderr (expected a variable), \
         wasi_snapshot_preview1.fd_write"
    );
}

#[test]
fn rejects_unsuitable_libraries() {
    let assemble = |fields: &str| wat::parse_str(format!("(module {fields})")).unwrap();
    let shared_memory = r#"(import "env" "memory" (memory 1 1 shared))"#;
    for (content, expected) in [
        (b"\x7fELF\x02\x01\x01\x00".to_vec(), "is not a supported WebAssembly library: magic header"),
        (assemble(shared_memory), "is not a supported WebAssembly library: threads"),
        (assemble(INIT), "is not a shared library"),
        (assemble("(@dylink.0 (mem-info))"), "is not a Python extension module"),
        (
            assemble(&format!(r#"(@dylink.0 (needed "libc.so" "libblas.so")) {INIT}"#)),
            "depends on other shared libraries: libblas.so",
        ),
    ] {
        let wheel = Wheel::new(WASI_PLATFORM);
        wheel.write(FILE, &content);
        let reason = wheel.rejection();
        assert!(reason.starts_with(&format!("{FILE} {expected}")), "{reason}");
    }
}

#[test]
fn rejects_other_platforms() {
    let wheel = Wheel::new("pyodide_2025_0_wasm32");
    wheel.add(FILE, "");
    assert!(wheel.rejection().starts_with("unsupported wheel platform"));
}

#[test]
fn names_files_after_their_modules() {
    let wheel = Wheel::new(EMSCRIPTEN_PLATFORM);
    for file in ["top.so", "pkg/__init__.abi3.so", "pkg-1.0.data/platlib/pkg/sub/fast.abi3.so"] {
        wheel.add(file, "");
    }
    wheel.convert().unwrap();
    assert_eq!(
        files(&wheel.output()).unwrap(),
        ["pkg.__init__.abi3.so", "pkg.sub.fast.abi3.so", "top.abi3.so"]
    );
}

#[test]
fn each_symbol_is_listed_once() {
    let mut names = HashSet::new();
    for (name, kind) in TABLES.into_iter().flat_map(entries) {
        assert!(names.insert(name.to_owned()), "{name}");
        assert!(matches!(kind, library::Kind::Data | library::Kind::Function(_)), "{name}");
    }
    for (_, wasm) in SHIMS {
        for export in Library::parse(wasm).unwrap().exports.keys() {
            assert!(names.insert(export.strip_prefix(SHIM_PREFIX).unwrap().to_owned()), "{export}");
        }
    }
}
