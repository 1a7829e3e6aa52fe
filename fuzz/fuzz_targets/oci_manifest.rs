//! Runs [`coracle_images::fuzz::oci_manifest`].
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    coracle_fuzz::run(coracle_images::fuzz::oci_manifest, data);
});
