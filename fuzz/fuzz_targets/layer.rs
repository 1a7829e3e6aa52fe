//! Runs [`coracle_images::fuzz::layer`].
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    coracle_fuzz::run(coracle_images::fuzz::layer, data);
});
