//! Runs [`coracle_fuzz_targets::api::expression`].
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    coracle_fuzz::run(coracle_fuzz_targets::api::expression, data);
});
