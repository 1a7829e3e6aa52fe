//! `counter`: counts how often it ran, with `wasi:keyvalue`, and says so in the words that `wasi:config`
//! has for `GREETING`, a variable of the container's environment.
//!
//! Its argument is the bucket: without one the pod's own, which is gone with the pod; else a directory, best
//! on a volume.

use std::env;
use std::process::exit;

wit_bindgen::generate!({ path: "wit", world: "counter", generate_all });

use wasi::config::store as config;
use wasi::keyvalue::{atomics, batch, store};

fn main() {
    if let Err(error) = run() {
        eprintln!("counter: {error:?}");
        exit(1);
    }
}

fn run() -> Result<(), store::Error> {
    let greeting = config::get("GREETING").ok().flatten();
    let bucket = store::open(&env::args().nth(1).unwrap_or_default())?;
    let count = atomics::increment(&bucket, "runs/so far", 1)?;
    println!("{} {count}", greeting.unwrap_or_default());
    // What is written is read again, listed, and gone when it is deleted.
    bucket.set("é", b"value")?;
    let pairs = batch::get_many(&bucket, &["é".to_owned(), "none".to_owned()])?;
    let mut keys = bucket.list_keys(None)?.keys;
    keys.sort();
    bucket.delete("é")?;
    println!("{pairs:?} {keys:?} {}", bucket.exists("é")?);
    Ok(())
}
