//! Runs [`coracle_pod_network::fuzz::tunnel`].
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    coracle_fuzz::run(coracle_pod_network::fuzz::tunnel, data);
});
