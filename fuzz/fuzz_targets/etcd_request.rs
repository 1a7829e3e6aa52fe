//! Runs [`coracle_store::fuzz::request`].
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    coracle_fuzz::run(coracle_store::fuzz::request, data);
});
