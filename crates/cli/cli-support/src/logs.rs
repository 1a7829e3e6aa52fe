//! Logging: to stderr, as text or JSON lines. Text has colors where stderr is a terminal.

use std::ffi::OsStr;
use std::io::IsTerminal;

use clap::ValueEnum;
use tracing_subscriber::EnvFilter;

/// The log format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// Human-readable text.
    Text,
    /// One JSON object per line.
    Json,
}

/// Initializes logging. `RUST_LOG` overrides `verbosity` (0 warn, 1 info, 2 debug, for Coracle's own crates;
/// trace exists only in debug builds). Only the first call in a process has an effect.
pub fn init(verbosity: u8, format: Format) {
    let level = match verbosity {
        0 => "warn",
        1 => "info",
        _ => "debug",
    };
    // Libraries log at warn unless `RUST_LOG` is set. rustls warns about unusual handshakes, so any gateway
    // client could flood the log; openraft warns whenever a caller does not await its response.
    // kube's default client logs every 5xx response, and the certificate verifier every rejection. Their callers get
    // the same errors.
    // Targets match by prefix, so `coracle` selects every Coracle crate.
    let default = format!(
        "warn,openraft=error,rustls::msgs=error,kube_client::client::builder=off,rustls_platform_verifier=off,coracle={level}"
    );
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new(default));
    let has_colors = has_colors(std::io::stderr().is_terminal(), std::env::var_os("NO_COLOR").as_deref());
    let builder =
        tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr).with_ansi(has_colors);
    // An error means that a subscriber is already set, as when tests start several clusters.
    let _ = match format {
        Format::Text => builder.with_target(true).try_init(),
        Format::Json => builder.json().try_init(),
    };
}

/// Whether to color output: on a terminal, unless `NO_COLOR` is set (<https://no-color.org>).
pub(crate) fn has_colors(is_terminal: bool, no_color: Option<&OsStr>) -> bool {
    is_terminal && no_color.is_none_or(OsStr::is_empty)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uses_color_on_terminals_unless_no_color_is_set() {
        let with = |is_terminal, no_color: Option<&str>| has_colors(is_terminal, no_color.map(OsStr::new));
        assert!(with(true, None) && with(true, Some("")));
        assert!(!with(true, Some("1")) && !with(false, None));
    }
}
