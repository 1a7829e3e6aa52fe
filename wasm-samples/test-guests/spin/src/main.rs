//! `spin`: prints one line, then loops forever without calling the host.

use std::hint::black_box;

fn main() {
    println!("spinning");
    let mut iterations = 0_u64;
    loop {
        iterations = black_box(iterations.wrapping_add(1));
    }
}
