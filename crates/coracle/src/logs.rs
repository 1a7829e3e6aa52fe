//! Logging: to stderr, as text or JSON lines. Text has colours where stderr is a terminal.

use std::ffi::OsStr;
use std::io::IsTerminal;

use clap::ValueEnum;
use tracing_subscriber::EnvFilter;

/// How a log line looks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// For people.
    Text,
    /// One JSON object per line.
    Json,
}

/// Starts logging. `RUST_LOG` wins over `verbosity` (0 warnings, 1 info, 2 debug, of
/// Coracle's own crates; traces are in debug builds alone). Only the first call in a process has an
/// effect.
pub fn init(verbosity: u8, format: Format) {
    let level = match verbosity {
        0 => "warn",
        1 => "info",
        _ => "debug",
    };
    // rustls warns of odd handshakes, with which any client of the gateway could fill the log.
    // Libraries stay at warnings unless RUST_LOG says otherwise. openraft warns of every
    // caller that did not wait for its answer.
    let default = format!(
        "warn,openraft=error,rustls::msgs=error,coracle={level},{}",
        OWN_CRATES.map(|c| format!("{c}={level}")).join(",")
    );
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new(default));
    let has_colours = has_colours(std::io::stderr().is_terminal(), std::env::var_os("NO_COLOR").as_deref());
    let builder =
        tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr).with_ansi(has_colours);
    // An error says that a subscriber is set already, as when tests start several clusters.
    let _ = match format {
        Format::Text => builder.with_target(true).try_init(),
        Format::Json => builder.json().try_init(),
    };
}

/// Whether lines have colours: on a terminal, unless its user wants none (<https://no-color.org>).
fn has_colours(is_terminal: bool, no_color: Option<&OsStr>) -> bool {
    is_terminal && no_color.is_none_or(OsStr::is_empty)
}

const OWN_CRATES: [&str; 13] = [
    "coracle_apiserver",
    "coracle_client",
    "coracle_console",
    "coracle_controllers",
    "coracle_images",
    "coracle_kubelet",
    "coracle_network",
    "coracle_pki",
    "coracle_proxy",
    "coracle_registry",
    "coracle_runtime",
    "coracle_scheduler",
    "coracle_store",
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn colours_are_for_terminals_whose_users_want_them() {
        let with = |is_terminal, no_color: Option<&str>| has_colours(is_terminal, no_color.map(OsStr::new));
        assert!(with(true, None) && with(true, Some("")));
        assert!(!with(true, Some("1")) && !with(false, None));
    }
}
