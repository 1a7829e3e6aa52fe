//! Starts this executable again, as a worker with the engine's settings. `argv[0]` selects the role.

use std::io;
use std::path::Path;

use tokio::process::Command;

use crate::settings;

/// The environment variables that pass the parent's settings to the child.
const WASI_P3_VARIABLE: &str = "CORACLE_CHILD_WASI_P3";
const WINCH_VARIABLE: &str = "CORACLE_CHILD_WINCH_THRESHOLD";

/// Prepares a child that is killed when its handle is dropped. `executable` defaults to this one.
pub fn command(executable: Option<&Path>, role: &str) -> io::Result<Command> {
    let mut command = Command::from(coracle_confinement::job::command(executable, role)?);
    command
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
