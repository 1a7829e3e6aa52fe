//! `graceful`: works until its container is to stop, then puts things away and ends by itself, which
//! `coracle:lifecycle` lets a guest do. Its argument is how many milliseconds that takes; without one it
//! does not take any.

use std::{env, thread, time::Duration};

// The interface is documented in crates/runtime/wit/lifecycle.wit, of which wit/ has a copy.
wit_bindgen::generate!({ path: "wit", world: "graceful", generate_all });

fn main() {
    let stop = coracle::lifecycle::stop::subscribe();
    println!("working");
    stop.block();
    println!("putting things away");
    let ms = env::args().nth(1).and_then(|ms| ms.parse().ok());
    thread::sleep(Duration::from_millis(ms.unwrap_or(0)));
    println!("done");
}
