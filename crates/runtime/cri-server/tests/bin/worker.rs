//! The worker process of the `cri` tests, whose own `main` belongs to the test harness.

use std::panic;
use std::process::{self, ExitCode};

fn main() -> ExitCode {
    // A test would not notice a panic that the runtime catches.
    let report = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        report(info);
        process::abort();
    }));
    coracle_cri_server::run_if_child(|| {}).unwrap_or(ExitCode::FAILURE)
}
