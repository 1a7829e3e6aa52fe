//! Runs the fuzz targets on their seeds and on small mutations of them.

use coracle_test_support::corpus::{self, Random};

fn mutate(data: &mut Vec<u8>, _: &[Vec<u8>], random: &mut Random) {
    for _ in 0..=random.next(3) {
        corpus::corrupt(data, random);
    }
}

#[test]
fn fuzz_requests() {
    corpus::run("etcd_request", mutate, super::request);
}

#[test]
fn fuzz_records() {
    corpus::run("store_record", mutate, super::record);
}
