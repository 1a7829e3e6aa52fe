//! Compresses layers so that a small change to a file causes a small [delta](crate::delta), like `gzip --rsyncable`.
//!
//! The input is cut at positions that depend on its content, and each chunk is compressed independently. The result is
//! a single gzip member, because some tools read only the first.

use std::io::{self, Write as _};

use flate2::Compression;
use flate2::write::DeflateEncoder;

/// A gzip header without a name, a time or an operating system.
const HEADER: [u8; 10] = [0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 0xff];
const EMPTY_FINAL_BLOCK: [u8; 2] = [3, 0];
const CHUNK_BYTES_MIN: usize = 16 << 10;
/// Beyond the minimum, a chunk ends after 2 to this power bytes on average.
const BOUNDARY_BITS: u32 = 15;
/// Spreads a byte over the rolling hash: 2^64 divided by the golden ratio.
const MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;

pub(super) fn compress(bytes: &[u8]) -> io::Result<Vec<u8>> {
    let mut output = HEADER.to_vec();
    let mut rest = bytes;
    while !rest.is_empty() {
        let (chunk, tail) = rest.split_at(chunk_length(rest));
        let mut encoder = DeflateEncoder::new(output, Compression::fast());
        encoder.write_all(chunk)?;
        output = encoder.flush_finish()?;
        rest = tail;
    }
    output.extend(EMPTY_FINAL_BLOCK);
    output.extend(crc32fast::hash(bytes).to_le_bytes());
    output.extend((bytes.len() as u32).to_le_bytes());
    Ok(output)
}

/// Finds the next boundary with a hash of the last 64 bytes.
fn chunk_length(bytes: &[u8]) -> usize {
    let mut hash = 0_u64;
    let boundary = bytes.get(CHUNK_BYTES_MIN..).unwrap_or_default().iter().position(|byte| {
        hash = (hash << 1).wrapping_add(u64::from(*byte).wrapping_mul(MULTIPLIER));
        hash >> (u64::BITS - BOUNDARY_BITS) == 1
    });
    boundary.map_or(bytes.len(), |at| CHUNK_BYTES_MIN + at)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_insertion_changes_only_nearby_output() {
        let old: String =
            (0..20_000_u32).map(|line| crate::Digest::of(&line.to_be_bytes()).to_string()).collect();
        let [_, new, old] = [String::new(), format!("inserted{old}"), old].map(|text| {
            let packed = compress(text.as_bytes()).unwrap();
            assert!(io::read_to_string(flate2::read::GzDecoder::new(&packed[..])).unwrap() == text);
            packed
        });
        let shared =
            old.iter().rev().zip(new.iter().rev()).skip(8).take_while(|(old, new)| old == new).count();
        assert!(shared > new.len() * 9 / 10, "{shared} of {}", new.len());
    }
}
