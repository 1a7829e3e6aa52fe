//! The arithmetic that dominates RSA. It is slow in a guest, because WebAssembly has no 128-bit product.
//!
//! `montgomery_multiply(product, a, b, modulus, words, inverse, carry) -> errno` is imported from `coracle_math`.
//! The first four arguments point to little-endian numbers of `words` 64-bit words, which may overlap. `inverse` is
//! `-1 / modulus` modulo 2^64. The result is congruent to `a * b / 2^(64 * words)`, and is less than twice the modulus
//! if the factors are reduced. Its top bit is written to the 32-bit `carry`.
//!
//! The algorithm is 14.36 in the Handbook of Applied Cryptography, without the final subtraction. Its branches and
//! memory accesses depend only on `words`.

use super::abi::Errno;
use super::{Call, Result};

/// Limits a call, which cannot be preempted, to about ten microseconds. Longer numbers are rejected as invalid.
const WORDS_MAX: usize = 64;

type Word = [u8; 8];

#[expect(clippy::too_many_arguments, reason = "core modules cannot pass structs")]
pub(super) fn montgomery_multiply(
    call: &mut Call<'_>,
    product: u32,
    a: u32,
    b: u32,
    modulus: u32,
    words: u32,
    inverse: u64,
    carry: u32,
) -> Result<()> {
    let count = words as usize;
    if count > WORDS_MAX {
        return Err(Errno::Inval.into());
    }
    let number = |ptr| call.memory.get(ptr, words * 8).map(|bytes| bytes.as_chunks::<8>().0);
    let a = number(a)?;
    let b = number(b)?;
    let modulus = number(modulus)?;

    // Each round clears the lowest remaining word, so the result is in the upper half.
    let mut sum = [Word::default(); 2 * WORDS_MAX];
    let mut overflow = false;
    for (round, factor) in b.iter().enumerate() {
        let window = &mut sum[round..=round + count];
        let high = add_multiple(window, a, u64::from_le_bytes(*factor));
        let quotient = u64::from_le_bytes(window[0]).wrapping_mul(inverse);
        let (top, next) = high.carrying_add(add_multiple(window, modulus, quotient), overflow);
        window[count] = top.to_le_bytes();
        overflow = next;
    }
    call.memory.write(product, sum[count..2 * count].as_flattened())?;
    call.memory.write_u32(carry, overflow.into())
}

/// Adds `number * factor` to as many words of `sum` as `number` has, and returns the carry.
fn add_multiple(sum: &mut [Word], number: &[Word], factor: u64) -> u64 {
    sum.iter_mut().zip(number).fold(0, |carry, (sum, word)| {
        let (low, high) = u64::from_le_bytes(*word).carrying_mul_add(factor, u64::from_le_bytes(*sum), carry);
        *sum = low.to_le_bytes();
        high
    })
}
