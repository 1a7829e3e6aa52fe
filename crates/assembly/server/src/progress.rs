//! Startup progress: one line per phase if stderr is a terminal.

use std::io::{IsTerminal as _, Write as _};
use std::time::Instant;

/// Reports phases on stderr.
#[derive(Debug, Clone, Copy)]
pub struct Progress {
    started_at: Instant,
    is_visible: bool,
}

impl Progress {
    /// Shows phases if stderr is a terminal.
    #[must_use]
    pub fn on_terminal() -> Self {
        Self { started_at: Instant::now(), is_visible: std::io::stderr().is_terminal() }
    }

    /// Shows nothing.
    #[must_use]
    pub fn quiet() -> Self {
        Self { started_at: Instant::now(), is_visible: false }
    }

    /// Reports a completed phase, described in a few words.
    pub fn report_phase(&self, what: &str) {
        tracing::info!(elapsed_ms = self.elapsed_ms(), "{what}");
        if self.is_visible {
            // A closed terminal must not stop the cluster.
            let _ = writeln!(std::io::stderr(), "{:>6} ms  {what}", self.elapsed_ms());
        }
    }

    /// Milliseconds since the start.
    #[must_use]
    pub fn elapsed_ms(&self) -> u128 {
        self.started_at.elapsed().as_millis()
    }
}
