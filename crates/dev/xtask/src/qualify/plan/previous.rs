//! The earlier version from which the rolling upgrade starts.

use anyhow::{Context as _, Result, ensure};
use semver::Version;
use serde::{Deserialize, Serialize};

/// What identifies a binary in the report.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    pub version: String,
    pub sha256: String,
}

/// Checks that replacing `previous` with `candidate` is an upgrade.
///
/// # Errors
/// If they are the same binary, or `previous` is not an older version.
pub fn check(previous: &Identity, candidate: &Identity) -> Result<()> {
    ensure!(
        previous.sha256 != candidate.sha256,
        "invalid previous binary: expected another file than --binary"
    );

    let parse =
        |version: &str| Version::parse(version).with_context(|| format!("invalid version {version:?}"));
    ensure!(
        parse(&previous.version)?.cmp_precedence(&parse(&candidate.version)?).is_lt(),
        "invalid previous binary: expected a version older than {}, found {}",
        candidate.version,
        previous.version
    );
    Ok(())
}
