//! Runs [`coracle_fuzz_targets::file_broker::file_broker`].
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    coracle_fuzz::run(coracle_fuzz_targets::file_broker::file_broker, data);
});
