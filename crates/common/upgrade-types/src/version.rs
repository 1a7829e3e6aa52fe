//! Release versions, and the upgrades that the version skew policy allows.

/// A release version without build metadata, which does not affect precedence (SemVer 2.0.0, §10).
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Version(semver::Version);

/// Why a machine cannot move from one version to another.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// One of them is not a semantic version.
    #[error("invalid version {0:?}: expected MAJOR.MINOR.PATCH")]
    Invalid(String),
    /// The older version may have known vulnerabilities.
    #[error(
        "{requested} is older than the running version {running}; use `coracle upgrade --rollback` to downgrade"
    )]
    Downgrade {
        /// The machine's version.
        running: String,
        /// The release's version.
        requested: String,
    },
    /// A minor version would be skipped.
    #[error("{requested} is more than one minor version ahead of the running version {running}")]
    TooFarAhead {
        /// The machine's version.
        running: String,
        /// The release's version.
        requested: String,
    },
}

impl std::str::FromStr for Version {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let version = text.parse().map_err(|_| Error::Invalid(text.to_owned()))?;
        Ok(Self(semver::Version { build: semver::BuildMetadata::EMPTY, ..version }))
    }
}

impl Version {
    /// Whether this is of a later minor or major version.
    #[must_use]
    pub fn is_later_minor_than(&self, other: &Self) -> bool {
        self.series() > other.series()
    }

    /// Whether this is more than one minor version ahead. `N.0` counts as one ahead of any `(N-1).x`.
    #[must_use]
    pub fn skips_minor_from(&self, other: &Self) -> bool {
        let [major, minor] = other.series();
        let next = [[major, minor.saturating_add(1)], [major.saturating_add(1), 0]];
        self.is_later_minor_than(other) && !next.contains(&self.series())
    }

    fn series(&self) -> [u64; 2] {
        [self.0.major, self.0.minor]
    }
}

/// Checks that a machine may upgrade from `running` to `requested`.
///
/// # Errors
/// For a downgrade, a skipped minor version, or an invalid version.
pub fn check_upgrade_path(running: &str, requested: &str) -> Result<(), Error> {
    let from: Version = running.parse()?;
    let to: Version = requested.parse()?;
    let running = running.to_owned();
    let requested = requested.to_owned();
    if to < from {
        return Err(Error::Downgrade { running, requested });
    }
    if to.skips_minor_from(&from) {
        return Err(Error::TooFarAhead { running, requested });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_downgrades_and_skipped_minor_versions() {
        for (running, requested, is_allowed) in [
            ("0.1.0", "0.1.0", true),
            ("0.1.3", "0.2.0-rc.1", true),
            ("0.2.0", "0.2.0-rc.1", false),
            ("0.2.0-rc.1", "0.2.0", true),
            ("0.2.0-rc.9", "0.2.0-rc.10", true),
            ("0.2.0-rc.2", "0.2.0-rc.1", false),
            ("0.9.0", "1.0.2", true),
            ("0.1.0", "0.3.0", false),
            ("0.9.0", "1.1.0", false),
            ("0.2.1", "0.2.0", false),
            ("0.1.0", "new", false),
        ] {
            assert_eq!(check_upgrade_path(running, requested).is_ok(), is_allowed, "{running} {requested}");
        }
    }
}
