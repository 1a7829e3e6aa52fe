//! The retained releases of one App.

use std::cmp::Reverse;
use std::sync::Arc;

use crate::app::Template;
use crate::release::{ImageTraits, Release};

/// How many of the latest releases are retained among those that served, and among the others.
const SERVED_MAX: usize = 10;
const UNSERVED_MAX: usize = 3;

/// The releases of an App, newest first.
#[derive(Debug, Clone, Default)]
pub struct History(Vec<Arc<Release>>);

impl History {
    /// Selects the releases of the App with this UID.
    #[must_use]
    pub fn new(mut releases: Vec<Arc<Release>>, app_uid: &str) -> Self {
        releases.retain(|release| release.belongs_to(app_uid));
        releases.sort_by_key(|release| Reverse(release.spec.number));
        Self(releases)
    }

    /// All releases, newest first.
    pub fn iter(&self) -> impl Iterator<Item = &Release> {
        self.0.iter().map(Arc::as_ref)
    }

    /// The release with this number.
    #[must_use]
    pub fn get(&self, number: u32) -> Option<&Release> {
        self.iter().find(|release| release.spec.number == number)
    }

    /// The newest release.
    #[must_use]
    pub fn latest(&self) -> Option<&Release> {
        self.iter().next()
    }

    /// The newest release that became healthy.
    #[must_use]
    pub fn serving(&self) -> Option<&Release> {
        self.iter().find(|release| release.has_served())
    }

    /// What an image declares, if a release has it.
    #[must_use]
    pub fn traits_of(&self, image: &str) -> Option<ImageTraits> {
        let release = self.iter().find(|release| release.image() == image);
        release.map(|release| release.spec.traits)
    }

    /// The release that a rollback returns to by default: the last healthy one before the one that is serving. Releases
    /// that differ from the serving one only in what the rollback keeps are skipped, because returning to them would
    /// change nothing.
    #[must_use]
    pub fn previous(&self, restores_secrets: bool) -> Option<&Release> {
        let mut served = self.iter().filter(|release| release.has_served());
        let serving = served.next()?;
        served.find(|release| !is_same(release, serving, restores_secrets))
    }

    /// The releases beyond the retention limits.
    pub fn expired(&self) -> impl Iterator<Item = &Release> {
        let served = self.iter().filter(|release| release.has_served());
        let unserved = self.iter().filter(|release| !release.has_served());
        served.skip(SERVED_MAX).chain(unserved.skip(UNSERVED_MAX))
    }
}

/// Whether a rollback to `target` would keep the code, the settings and the variables of `serving`.
fn is_same(target: &Release, serving: &Release, compares_secrets: bool) -> bool {
    let settings = |release: &Release| {
        let mut template = Template { revision: None, from_release: None, ..release.rollback_template() };
        template.keep_restrictions(&serving.spec.template);
        if !compares_secrets {
            template.keep_secrets(&Template::default());
        }
        template.without_storage()
    };
    let has_same_values = if compares_secrets {
        target.spec.variables_copy == serving.spec.variables_copy
            && target.spec.runtime_config_copy == serving.spec.runtime_config_copy
    } else {
        // Without a copy, a rollback uses the current ConfigMaps.
        target.config_maps_copy().is_none_or(|copy| Some(copy) == serving.config_maps_copy())
    };
    has_same_values && settings(target) == settings(serving)
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;

    use super::*;

    /// Each word is a release, oldest first: its image, optionally its secret, and `+` if it served.
    fn history(text: &str) -> History {
        let release = |(word, number): (&str, u32)| {
            let mut release = Release::default();
            release.spec.number = number;
            release.spec.image = word[..1].to_owned();
            release.spec.template.secret_variables = word.get(1..word.len() - 1).map(str::to_owned);
            release.status.served_at = word.ends_with('+').then_some(Timestamp::UNIX_EPOCH);
            Arc::new(release)
        };
        let mut releases: Vec<_> = text.split_whitespace().zip(1..).map(release).collect();
        releases.reverse();
        History(releases)
    }

    #[test]
    fn rollback_returns_to_the_last_healthy_release_before_the_serving_one() {
        for (text, expected) in [
            ("a-", None),
            ("a+", None),
            ("a+ b- c-", None),
            ("a+ b- c+", Some(1)),
            ("a+ b+ c-", Some(1)),
            ("a+ b+ c- b+", Some(1)),
            ("a+ b+ a+", Some(2)),
        ] {
            assert_eq!(history(text).previous(false).map(|release| release.spec.number), expected, "{text}");
        }
    }

    #[test]
    fn rollback_skips_a_change_of_secrets_unless_it_restores_them() {
        let history = history("a1+ b1+ b2+");
        assert_eq!(history.previous(false).unwrap().spec.number, 1);
        assert_eq!(history.previous(true).unwrap().spec.number, 2);
    }

    #[test]
    fn rollback_skips_a_release_without_a_copy_of_its_config_maps() {
        let mut history = history("a+ b+ b+");
        for release in history.0.iter_mut().map(Arc::make_mut) {
            release.spec.template.secrets = vec!["keys".to_owned()];
            release.spec.config_maps_copy = (release.spec.number == 3).then(|| "copy".to_owned());
        }
        for restores_secrets in [false, true] {
            assert_eq!(history.previous(restores_secrets).unwrap().spec.number, 1);
        }
    }

    #[test]
    fn rollback_skips_a_release_that_only_lacks_restrictions() {
        let mut history = history("a+ b+ b+");
        Arc::make_mut(&mut history.0[0]).spec.template.no_network = true;
        assert_eq!(history.previous(false).unwrap().spec.number, 1);
    }

    #[test]
    fn failed_releases_do_not_displace_those_that_served() {
        let history = history(&["a+ ".repeat(11), "b- ".repeat(5)].concat());
        let expired: Vec<_> = history.expired().map(|release| release.spec.number).collect();
        assert_eq!(expired, [1, 13, 12]);
    }
}
