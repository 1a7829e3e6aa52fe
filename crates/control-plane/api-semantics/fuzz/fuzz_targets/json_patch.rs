//! The libFuzzer target for `json_patch`.
#![no_main]

#[allow(dead_code, reason = "shared with the other fuzz targets")]
#[path = "../functions.rs"]
mod functions;

libfuzzer_sys::fuzz_target!(|data: &[u8]| functions::json_patch(data));
