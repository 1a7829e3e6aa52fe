//! Generates a core module with an entry point for each host function. Each calls its function in a loop, with
//! pseudorandom combinations of descriptors, addresses and large counts.

use std::time::Duration;

use anyhow::Result;
use coracle_test_support::core_imports::{FUNCTIONS, imports};

/// The first MiB of memory is a list of buffers, which all refer to the following 4 MiB.
const FIXED: &str = r#"
    (memory (export "memory") 81)
    (data (i32.const 0x500000) "disk/f")
    ;; The arguments: 0, 1, 3, 4, 5, the number of buffers, the address of the data, and -1.
    (data (i32.const 0x500010) "\00\00\00\00\01\00\00\00\03\00\00\00\04\00\00\00")
    (data (i32.const 0x500020) "\05\00\00\00\00\00\02\00\00\00\10\00\ff\ff\ff\ff")
    (global $seed (mut i32) (i32.const 1))
    (func (export "_start"))
    (func $i32 (result i32)
      (global.set $seed (i32.add (i32.mul (global.get $seed) (i32.const 1664525)) (i32.const 1013904223)))
      (i32.load offset=0x500010 (i32.shl (i32.shr_u (global.get $seed) (i32.const 29)) (i32.const 2))))
    (func $i64 (result i64) (i64.extend_i32_s (call $i32)))
    (func $now (result i64)
      (drop (call $clock_time_get (i32.const 1) (i64.const 0) (i32.const 0x500040)))
      (i64.load (i32.const 0x500040)))
    (func $buffers (param $at i32)
      (loop $next
        (i64.store (local.tee $at (i32.sub (local.get $at) (i32.const 8))) (i64.const 0x0040000000100000))
        (br_if $next (local.get $at))))
    (func $open (param $dir i32)
      (drop (call $path_open (local.get $dir) (i32.const 0) (i32.const 0x500000) (i32.const 6) (i32.const 1)
        (i64.const 66) (i64.const 0) (i32.const 0) (i32.const 0x500040))))
    (func $prepare
      (call $buffers (i32.const 0x100000))
      (memory.fill (i32.const 0x100000) (i32.const 97) (i32.const 0x400000))
      (call $open (i32.const 3))
      (call $open (i32.const 4)))"#;

/// Returns the module. Each entry point is named like its function, and runs for about `time`.
pub(super) fn generate(time: Duration) -> Result<Vec<u8>> {
    let entry_point = |(name, parameters): (&str, &str)| {
        let arguments: Vec<_> = parameters.split_whitespace().map(|ty| format!("(call ${ty})")).collect();
        format!(
            r#"(func (export "{name}") (local $deadline i64)
                (call $prepare)
                (local.set $deadline (i64.add (call $now) (i64.const {})))
                (loop $again
                  (drop (call ${name} {}))
                  (call $buffers (i32.const 256))
                  (br_if $again (i64.lt_u (call $now) (local.get $deadline)))))"#,
            time.as_nanos(),
            arguments.concat(),
        )
    };
    Ok(wat::parse_str(format!("(module {} {FIXED} {})", imports(), FUNCTIONS.map(entry_point).concat()))?)
}
