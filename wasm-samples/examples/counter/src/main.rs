//! `counter`: counts its runs with `wasi:keyvalue`. It prints the count after the container's `GREETING`
//! environment variable, which it reads with `wasi:config`.
//!
//! The optional argument selects the bucket. The default bucket is shared by the application's pods. To
//! store the count on a volume, pass a directory.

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
    // Demonstrate the remaining operations: set, batch get, list and delete.
    bucket.set("é", b"value")?;
    let pairs = batch::get_many(&bucket, &["é".to_owned(), "none".to_owned()])?;
    let mut keys = bucket.list_keys(None)?.keys;
    keys.sort();
    bucket.delete("é")?;
    println!("{pairs:?} {keys:?} {}", bucket.exists("é")?);
    Ok(())
}
