//! `crash`: traps on purpose. The argument selects the trap: `unreachable` (the default), `stack` (overflow),
//! `memory` (out-of-bounds access) or `panic`.

use std::hint::black_box;

fn main() {
    let kind = std::env::args().nth(1).unwrap_or_else(|| "unreachable".into());
    eprintln!("about to crash: {kind}");
    match kind.as_str() {
        "stack" => println!("{}", descend(0)),
        "memory" => println!("{}", read_far_away()),
        "panic" => panic!("asked to panic"),
        _ => std::process::abort(),
    }
}

/// Recurses through an opaque function pointer. It uses almost no linear memory, so the call stack overflows
/// first.
fn descend(depth: u64) -> u64 {
    let next: fn(u64) -> u64 = black_box(descend);
    next(depth + 1).wrapping_add(depth)
}

/// Reads past the end of linear memory.
fn read_far_away() -> u8 {
    let far = black_box(u32::MAX as usize - 16) as *const u8;
    // SAFETY: deliberately unsound. The sandbox turns the access into a trap.
    unsafe { far.read_volatile() }
}
