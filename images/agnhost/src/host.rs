//! Bindings for Coracle's WASI extensions: processes, file permissions and stop notifications. `wit/`
//! contains copies of the runtime's interface definitions.

use wstd::runtime::AsyncPollable;
use wstd::task::sleep;
use wstd::time::Duration;

wit_bindgen::generate!({
    path: "wit",
    world: "agnhost",
    // Reuse the `wasip2` resource types so that one event loop can poll all handles.
    with: {
        "wasi:io/error@0.2.0": wasip2::io::error,
        "wasi:io/poll@0.2.0": wasip2::io::poll,
        "wasi:io/streams@0.2.0": wasip2::io::streams,
    },
    generate_all,
});

pub use coracle::permissions::permissions;
pub use coracle::process::processes;

/// Waits for a stop request. After the first poll, the runtime lets this process exit within the grace
/// period.
pub async fn stopped() {
    AsyncPollable::new(coracle::lifecycle::stop::subscribe()).wait_for().await;
}

/// Never returns. Sleeps in a loop because the executor drops tasks that have no pending pollable.
pub async fn forever() -> ! {
    loop {
        sleep(Duration::from_secs(24 * 60 * 60)).await;
    }
}

/// The pod's host name.
pub fn hostname() -> String {
    std::env::var("HOSTNAME").unwrap_or_default()
}

/// Exits with `code`. On WASI 0.2, `std::process::exit` reports only success or failure.
pub fn exit(code: u8) -> ! {
    let _ = std::io::Write::flush(&mut std::io::stdout());
    wasip2::cli::exit::exit_with_code(code);
    unreachable!("exit_with_code does not return")
}
