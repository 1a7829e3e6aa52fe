//! `graceful`: graceful shutdown with `coracle:lifecycle`. It waits for a stop request, cleans up and exits.
//! The optional argument is the simulated cleanup time in milliseconds (default 0).

use std::{env, thread, time::Duration};

// `wit/` contains a copy of the `coracle:lifecycle` interface.
wit_bindgen::generate!({ path: "wit", world: "graceful", generate_all });

fn main() {
    let stop = coracle::lifecycle::stop::subscribe();
    println!("working");
    stop.block();
    println!("cleaning up");
    let ms = env::args().nth(1).and_then(|ms| ms.parse().ok());
    thread::sleep(Duration::from_millis(ms.unwrap_or(0)));
    println!("done");
}
