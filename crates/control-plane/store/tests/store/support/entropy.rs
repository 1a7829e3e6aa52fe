//! Seeded randomness for a thread.
//!
//! Hash maps, tokio's `select!` and unseeded generators get their entropy from libc's `getrandom`. The test
//! binary overrides that function, so hash map iteration and polling order are identical in two runs of the same
//! seed. Threads without a seed, such as those of other tests, get real entropy.

use std::{cell::Cell, fs::File, io::Read as _};

thread_local! {
    static STREAM: Cell<Option<u64>> = const { Cell::new(None) };
}

/// Seeds this thread's `getrandom`. Earlier results are unaffected, so call it first in a new thread.
pub(crate) fn seed(seed: u64) {
    STREAM.set(Some(mix(seed ^ 0x5eed_0fc0_7ac1_e000)));
}

/// Hashes `n` to a pseudo-random number.
pub(crate) fn mix(n: u64) -> u64 {
    // SplitMix64.
    let n = n.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let n = (n ^ (n >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let n = (n ^ (n >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    n ^ (n >> 31)
}

/// Fills `buffer` from this thread's stream, or from the operating system if the thread has no seed.
fn fill(buffer: &mut [u8]) -> std::io::Result<()> {
    let Some(mut state) = STREAM.get() else { return File::open("/dev/urandom")?.read_exact(buffer) };
    for byte in buffer {
        state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        *byte = mix(state) as u8;
    }
    STREAM.set(Some(state));
    Ok(())
}

/// Overrides libc's `getrandom`.
///
/// # Safety
/// `buffer` must be valid for writing `bytes` bytes.
#[expect(unsafe_code, reason = "overriding getrandom is the only way to seed the standard library")]
#[unsafe(no_mangle)]
pub unsafe extern "C" fn getrandom(buffer: *mut u8, bytes: usize, _flags: u32) -> isize {
    let mut random = vec![0; bytes];
    if fill(&mut random).is_err() {
        return -1;
    }
    for (at, byte) in random.into_iter().enumerate() {
        // SAFETY: within the buffer, as the caller promises.
        unsafe { buffer.add(at).write(byte) };
    }
    bytes as isize
}

#[test]
fn seed_determines_thread_randomness() {
    use std::hash::BuildHasher;

    let drawn = |n: u64| {
        let thread = std::thread::spawn(move || {
            seed(n);
            (std::hash::RandomState::new().hash_one(1), rand::random::<u64>())
        });
        thread.join().expect("no panic")
    };
    assert_eq!(drawn(7), drawn(7));
    assert_ne!(drawn(7).0, drawn(8).0);
    assert_ne!(drawn(7).1, drawn(8).1);
    let unseeded = || std::thread::spawn(rand::random::<u64>).join().expect("no panic");
    assert_ne!(unseeded(), unseeded());
}
