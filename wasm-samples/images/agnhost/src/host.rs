//! What Coracle tells programs beyond WASI: processes, modes and users, and that the container is to stop. The
//! interfaces are documented in `crates/runtime/wit`, of which `wit/` has copies.

use wstd::runtime::AsyncPollable;
use wstd::task::sleep;
use wstd::time::Duration;

wit_bindgen::generate!({
    path: "wit",
    world: "agnhost",
    // The same handles as everywhere, so that one loop waits for all of them.
    with: {
        "wasi:io/error@0.2.0": wasip2::io::error,
        "wasi:io/poll@0.2.0": wasip2::io::poll,
        "wasi:io/streams@0.2.0": wasip2::io::streams,
    },
    generate_all,
});

pub use coracle::permissions::permissions;
pub use coracle::process::processes;

/// Waits until the container is to stop. From the first poll on, the container ends when this program does.
pub async fn stopped() {
    AsyncPollable::new(coracle::lifecycle::stop::subscribe()).wait_for().await;
}

/// Goes on until somebody else ends the program. A task that waited for nothing would be dropped.
pub async fn forever() -> ! {
    loop {
        sleep(Duration::from_secs(24 * 60 * 60)).await;
    }
}

/// The pod's host name.
pub fn hostname() -> String {
    std::env::var("HOSTNAME").unwrap_or_default()
}

/// Ends the program. `std::process::exit` would tell success and failure only.
pub fn exit(code: u8) -> ! {
    let _ = std::io::Write::flush(&mut std::io::stdout());
    wasip2::cli::exit::exit_with_code(code);
    unreachable!("the host has ended the program")
}
