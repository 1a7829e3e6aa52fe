//! Starts this executable again, as a compiler or a worker. `argv[0]` selects the role.

use std::io;
use std::path::Path;

use tokio::process::Command;

use crate::settings;

/// The environment variables that pass the parent's settings to the child.
const WASI_P3_VARIABLE: &str = "CORACLE_CHILD_WASI_P3";
const WINCH_VARIABLE: &str = "CORACLE_CHILD_WINCH_THRESHOLD";

/// The only variables that a child inherits. Others may hold credentials.
const INHERITED: [&str; 3] = ["LD_LIBRARY_PATH", "RUST_BACKTRACE", "CORACLE_TEST_FAULTS"];

/// Prepares a child that is killed when its handle is dropped. `executable` defaults to this one.
pub fn command(executable: Option<&Path>, role: &str) -> io::Result<Command> {
    let mut command = match executable {
        Some(path) => Command::new(path),
        // This works even if the file was replaced or deleted.
        None if cfg!(target_os = "linux") => Command::new("/proc/self/exe"),
        None => Command::new(std::env::current_exe()?),
    };
    command
        .arg0(role)
        .env_clear()
        .envs(INHERITED.iter().filter_map(|name| Some((name, std::env::var_os(name)?))))
        .env(WASI_P3_VARIABLE, if settings::has_wasi_p3() { "1" } else { "0" })
        .envs(settings::winch_threshold().map(|bytes| (WINCH_VARIABLE, bytes.to_string())))
        .kill_on_drop(true);
    Ok(command)
}

/// Applies the parent's settings in a child.
pub fn inherit_settings() {
    if std::env::var_os(WASI_P3_VARIABLE).is_some_and(|value| value == "0") {
        settings::disable_wasi_p3();
    }
    if let Some(bytes) = std::env::var(WINCH_VARIABLE).ok().and_then(|value| value.parse().ok()) {
        settings::set_winch_threshold(bytes);
    }
}
