//! What prevents a project from running in WebAssembly. A build collects all that it can detect, and reports them at once.

use std::fmt;

use anyhow::{Result, bail};
use serde::{Deserialize, Serialize};

/// One reason why a project cannot run, or might not.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Obstacle {
    /// The package, the process or the line of source code.
    pub(crate) subject: String,
    pub(crate) reason: String,
    /// What the user can do instead.
    pub(crate) alternative: String,
}

impl Obstacle {
    pub(crate) fn new(subject: &str, reason: &str, alternative: &str) -> Self {
        Self { subject: subject.to_owned(), reason: reason.to_owned(), alternative: alternative.to_owned() }
    }
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}\n    alternative: {}", self.subject, self.reason, self.alternative)
    }
}

/// Fails with all obstacles, if there are any.
pub(crate) fn ensure_none(obstacles: &[Obstacle]) -> Result<()> {
    if obstacles.is_empty() {
        return Ok(());
    }
    let list: Vec<_> = obstacles.iter().map(|obstacle| format!("  {obstacle}")).collect();
    bail!("the project cannot run in WebAssembly unchanged:\n{}", list.join("\n"))
}
