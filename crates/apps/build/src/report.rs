//! Progress notes and warnings. As with a logger, the process chooses once how to show them.

use std::fmt::Display;
use std::sync::OnceLock;

use coracle_hint::Message;

static REPORTER: OnceLock<Reporter> = OnceLock::new();

/// Shows the messages of builds. They are discarded until a reporter is installed.
pub struct Reporter {
    /// Shows a line of progress.
    pub note: fn(String),
    /// Shows a problem that does not stop the build.
    pub warning: fn(Message),
}

impl Reporter {
    /// Uses this reporter for all builds, unless one is already installed.
    pub fn install(self) {
        REPORTER.get_or_init(|| self);
    }
}

pub(crate) fn note(text: impl Display) {
    if let Some(reporter) = REPORTER.get() {
        (reporter.note)(text.to_string());
    }
}

pub(crate) fn warning(message: impl Into<Message>) {
    if let Some(reporter) = REPORTER.get() {
        (reporter.warning)(message.into());
    }
}
