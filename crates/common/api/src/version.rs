//! [`Version`]: a Kubernetes minor release whose API can be served.

use std::fmt;
use std::str::FromStr;

/// A Kubernetes release such as 1.34. The default is [`Version::CURRENT`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Version(u8);

/// A version that is malformed or cannot be emulated.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected a Kubernetes version from {} to {}", Version::OLDEST, Version::CURRENT)]
pub struct InvalidVersion;

impl Version {
    /// The oldest release that can be emulated: the oldest in `k8s-openapi`.
    pub const OLDEST: Self = Self(33);
    /// The release that Coracle implements.
    pub const CURRENT: Self = Self(37);
    /// Every release that can be served.
    pub const ALL: std::ops::Range<Self> = Self::OLDEST..Self(Self::CURRENT.0 + 1);

    /// The release 1.`minor`.
    pub const fn v1(minor: u8) -> Self {
        Self(minor)
    }

    /// The minor version.
    pub const fn minor(self) -> u8 {
        self.0
    }

    /// The version as components report it, such as `v1.34.0+coracle`.
    pub fn git_version(self) -> String {
        format!("v{self}.0+coracle")
    }
}

impl Default for Version {
    fn default() -> Self {
        Self::CURRENT
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "1.{}", self.0)
    }
}

impl FromStr for Version {
    type Err = InvalidVersion;

    /// Accepts `1.34` and `kube=1.34`, as kube-apiserver does. A leading `v` and a patch version are ignored, so
    /// that the entries of a test matrix can be passed as they are.
    fn from_str(text: &str) -> Result<Self, InvalidVersion> {
        let text = text.strip_prefix("kube=").unwrap_or(text);
        let rest = text.strip_prefix('v').unwrap_or(text).strip_prefix("1.").ok_or(InvalidVersion)?;
        let (minor, patch) = rest.split_once('.').unwrap_or((rest, "0"));
        let version = minor.parse().map(Self).map_err(|_| InvalidVersion)?;
        let is_valid = (Self::OLDEST..=Self::CURRENT).contains(&version) && patch.parse::<u16>().is_ok();
        is_valid.then_some(version).ok_or(InvalidVersion)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_supported_releases_only() {
        for text in ["1.34", "kube=1.34", "v1.34", "v1.34.3"] {
            assert_eq!(text.parse(), Ok(Version::v1(34)), "{text}");
        }
        for text in ["", "34", "1.32", "1.99", "2.34", "1.34.", "1.34.x", "wardle=1.34"] {
            assert_eq!(text.parse::<Version>(), Err(InvalidVersion), "{text}");
        }
    }

    #[test]
    fn current_release_is_the_version_of_the_binary() {
        assert_eq!(Version::CURRENT.git_version(), crate::VERSION);
    }
}
