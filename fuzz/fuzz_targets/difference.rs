//! Runs [`coracle_fuzz_targets::api::difference`].
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    coracle_fuzz::run(coracle_fuzz_targets::api::difference, data);
});
