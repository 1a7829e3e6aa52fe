//! `crash`: traps on purpose. The argument selects the trap: `unreachable` (the default), `stack` (overflow),
//! `memory` (out-of-bounds access) or `panic`.

use std::hint::black_box;

fn main() {
    let kind = std::env::args().nth(1).unwrap_or_else(|| "unreachable".into());
    eprintln!("about to crash: {kind}");
    match kind.as_str() {
        "stack" => println!("{}", recurse(0)),
        "memory" => println!("{}", read_out_of_bounds()),
        "panic" => panic!("intentional panic"),
        _ => std::process::abort(),
    }
}

/// Recurses through an opaque function pointer. It uses almost no linear memory, so the call stack overflows
/// first.
fn recurse(depth: u64) -> u64 {
    let next: fn(u64) -> u64 = black_box(recurse);
    next(depth + 1).wrapping_add(depth)
}

/// Reads past the end of linear memory.
fn read_out_of_bounds() -> u8 {
    let pointer = black_box(u32::MAX as usize - 16) as *const u8;
    // SAFETY: deliberately unsound. The sandbox turns the access into a trap.
    unsafe { pointer.read_volatile() }
}
