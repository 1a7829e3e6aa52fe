//! The check of arm64 before a release, which is too slow for the gate. See `docs/releasing.md`.

use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};

use crate::{cargo_command, dist, run};

const TARGET: &str = "aarch64-unknown-linux-gnu";
/// Debian's emulator, and where its package has the C library for arm64.
const QEMU: [&str; 3] = ["qemu-aarch64-static", "-L", "/usr/aarch64-linux-gnu"];
/// qemu keeps a record of every page that is mapped, so it cannot have the terabytes that the pool of instances reserves.
const ADDRESS_SPACE: &str = "prlimit --as=137438953472";
const TEST: &str = "compiling::a_master_compiles_for_a_device";

/// Builds and runs.
///
/// # Errors
/// When a tool is missing, the build fails, or the pod does not answer.
pub fn check(root: &Path) -> Result<()> {
    ensure!(
        Command::new(QEMU[0]).arg("--version").output().is_ok(),
        "this needs `apt install qemu-user-static libc6-arm64-cross` and `rustup target add {TARGET}`"
    );
    let agent = dist::build_agent(root, TARGET)?;
    let arguments = ["test", "--release", "--workspace", "--test", "processes", "--", "--exact", TEST];
    let mut test = cargo_command(root, &arguments);
    test.env("CORACLE_DEVICE_PROGRAM", agent)
        .env("CORACLE_DEVICE_RUNNER", format!("{ADDRESS_SPACE} {}", QEMU.join(" ")));
    run(test.env("CORACLE_DEVICE_PROCESSOR", "aarch64"), &arguments)
}
