//! Feature detection by the etcd version that a member reports. Pure.

/// A version of etcd.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Version(u32, u32, u32);

impl Version {
    /// The oldest one that is supported.
    const OLDEST: Self = Self(3, 4, 0);
    /// From these patch releases on, a progress response never overtakes the events it covers. kube-apiserver
    /// requires the same releases to serve consistent reads from its cache.
    const PROGRESS_FIX_3_4: Self = Self(3, 4, 31);
    const PROGRESS_FIX_3_5: Self = Self(3, 5, 13);

    /// Parses `major.minor.patch`, ignoring a suffix such as `-rc.1`.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let mut numbers = text.split(['.', '-', '+']).map(|part| part.parse().ok());
        Some(Self(numbers.next()??, numbers.next()??, numbers.next()??))
    }

    pub(super) fn is_supported(self) -> bool {
        self >= Self::OLDEST
    }

    /// Whether [`Kv::watch_progress`](crate::Kv::watch_progress) can be relied on.
    pub(super) fn has_reliable_progress(self) -> bool {
        self >= Self::PROGRESS_FIX_3_5 || (self >= Self::PROGRESS_FIX_3_4 && self < Self(3, 5, 0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_features_by_etcd_version() {
        let cases = [
            ("3.3.27", false, false),
            ("3.4.0", true, false),
            ("3.4.23", true, false),
            ("3.4.31", true, true),
            ("3.5.0", true, false),
            ("3.5.12", true, false),
            ("3.5.13-rc.1", true, true),
            ("3.6.2", true, true),
            ("4.0.0", true, true),
        ];
        for (text, supported, sound) in cases {
            let version = Version::parse(text).unwrap();
            assert_eq!(
                (version.is_supported(), version.has_reliable_progress()),
                (supported, sound),
                "{text}"
            );
        }
        for text in ["", "3", "3.5", "a.b.c"] {
            assert_eq!(Version::parse(text), None, "{text}");
        }
    }
}
