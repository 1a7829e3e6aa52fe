//! Runs [`coracle_store::fuzz::record`].
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    coracle_fuzz::run(coracle_store::fuzz::record, data);
});
