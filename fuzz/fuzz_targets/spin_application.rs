//! Runs [`coracle_fuzz_targets::spin::spin_application`].
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    coracle_fuzz::run(coracle_fuzz_targets::spin::spin_application, data);
});
