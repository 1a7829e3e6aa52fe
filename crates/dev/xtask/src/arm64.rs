//! The pre-release arm64 check, which is too slow for regular CI. See `docs/contributing/releasing.md`.

use std::path::Path;
use std::process::Command;

use anyhow::{Result, anyhow, ensure};
use coracle_hint::WithHint as _;

use crate::{cargo_command, dist, run};

const TARGET: &str = "aarch64-unknown-linux-gnu";
/// Debian's emulator and the path of its arm64 C library.
const QEMU: [&str; 3] = ["qemu-aarch64-static", "-L", "/usr/aarch64-linux-gnu"];
/// qemu tracks every mapped page, so it cannot handle the terabytes that the instance pool reserves.
const ADDRESS_SPACE: &str = "prlimit --as=137438953472";
const TEST: &str = "compiling::a_server_compiles_for_a_device";

/// Builds the arm64 agent and runs a pod on it under qemu.
///
/// # Errors
/// If a tool is missing, the build fails, or the pod does not respond.
pub fn check(root: &Path) -> Result<()> {
    ensure!(
        Command::new(QEMU[0]).arg("--version").output().is_ok(),
        anyhow!("QEMU is not installed").hint(format!(
            "run `apt install qemu-user-static libc6-arm64-cross` and `rustup target add {TARGET}`"
        ))
    );
    let agent = dist::build_agent(root, TARGET)?;
    let arguments = ["test", "--workspace", "--test", "processes", "--", "--exact", TEST];
    let mut test = cargo_command(root, &arguments);
    test.env("CORACLE_DEVICE_PROGRAM", agent)
        .env("CORACLE_DEVICE_RUNNER", format!("{ADDRESS_SPACE} {}", QEMU.join(" ")));
    run(test.env("CORACLE_DEVICE_PROCESSOR", "aarch64"), &arguments)
}
