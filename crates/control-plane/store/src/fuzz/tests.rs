//! Runs the fuzz functions on the checked-in corpus and on small mutations of it. `FUZZ_SECONDS=60 cargo test
//! -p coracle-store --lib fuzz` runs each for a minute.

use coracle_test_support::corpus::Random;

fn mutate(data: &mut Vec<u8>, random: &mut Random) {
    for _ in 0..=random.next(3) {
        let at = random.next(data.len());
        match random.next(5) {
            0 => data.truncate(at),
            1 => data.insert(at, random.next(256) as u8),
            2 if !data.is_empty() => data[at] = [0, 0x7f, 0x80, 0xff][random.next(4)],
            3 if !data.is_empty() => data[at] ^= 1 << random.next(8),
            _ => {
                let copy = data[at..].to_vec();
                data.extend(copy);
            }
        }
    }
}

fn run(corpus: &str, fuzz: fn(&[u8])) {
    let directory = format!("crates/control-plane/store/fuzz/corpus/{corpus}");
    coracle_test_support::corpus::run(&directory, 10, |data, _, random| mutate(data, random), fuzz);
}

#[test]
fn fuzz_requests() {
    run("request", super::request);
}

#[test]
fn fuzz_records() {
    run("record", super::record);
}
