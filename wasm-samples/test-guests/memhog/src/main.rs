//! `memhog`: allocates and fills memory 1 MiB at a time until it reaches the limit. With an argument, it
//! stops after that many MiB and exits with code 0.

use std::hint::black_box;

const MEBIBYTE: usize = 1 << 20;

fn main() {
    let max_count = std::env::args().nth(1).and_then(|text| text.parse().ok());
    let mut held = Vec::new();
    while max_count.is_none_or(|max_count: usize| held.len() < max_count) {
        held.push(black_box(vec![1_u8; MEBIBYTE]));
        if held.len() % 16 == 0 {
            println!("holding {} MiB", held.len());
        }
    }
    println!("done with {} MiB", held.len());
}
