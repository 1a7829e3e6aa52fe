//! Access control for cached images that were pulled with a secret, following the upstream default (KEP-2535,
//! `NeverVerifyPreloadedImages`). Pods with the same login or the same Secret may use the image; others must
//! pull it again, so that the registry authorizes them. Preloaded and anonymously pulled images are open to
//! all.
//!
//! An image that is private to a namespace must also have been pulled by that namespace, rather than by a deleted one
//! with the same name.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::Secret;
use serde::{Deserialize, Serialize};

use super::credentials::Login;
use super::image::repository;

/// Maximum credentials kept per image and repository. The oldest is dropped, and its holders pull again.
const CREDENTIALS_MAX: usize = 100;

/// A login's hash and the Secret that holds it. It cannot be used to log in.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HashedCredential {
    namespace: String,
    name: String,
    /// Empty if the Secret could not be fetched.
    uid: String,
    /// Empty if the Secret could not be fetched.
    login: String,
}

/// Who may use an image by one of its names.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
enum Access {
    Anybody,
    /// Pods that present one of these credentials.
    Holders(Vec<HashedCredential>),
}

/// Records which credentials a node's images were pulled with.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Pulls {
    /// By id of the image, then by name without tag and digest.
    images: BTreeMap<String, BTreeMap<String, Access>>,
    /// Full names of authenticated pulls in progress. One left by an earlier kubelet may have completed.
    underway: BTreeSet<String>,
    /// By id of the image, then by name of a namespace: the UID that the namespace had when it pulled the image.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    namespaces: BTreeMap<String, BTreeMap<String, String>>,
}

impl HashedCredential {
    /// Hashes a login from `secret`.
    pub fn of(secret: &Secret, login: &Login) -> Self {
        let meta = &secret.metadata;
        Self {
            namespace: meta.namespace.clone().unwrap_or_default(),
            name: meta.name.clone().unwrap_or_default(),
            uid: meta.uid.clone().unwrap_or_default(),
            login: login.fingerprint(),
        }
    }

    /// Identifies a Secret by name only, for when it cannot be fetched: pods keep their images while the API
    /// server is unreachable.
    pub fn name_only(namespace: &str, name: &str) -> Self {
        Self { namespace: namespace.to_owned(), name: name.to_owned(), ..Self::default() }
    }

    /// Whether `presented` has the same login or is the same Secret.
    fn covers(&self, presented: &Self) -> bool {
        let has_login = !presented.login.is_empty() && presented.login == self.login;
        has_login || (self.has_name_of(presented) && (presented.uid.is_empty() || presented.uid == self.uid))
    }

    fn has_name_of(&self, other: &Self) -> bool {
        self.namespace == other.namespace && self.name == other.name
    }
}

impl Pulls {
    /// Replaces records that were lost: every pod must pull these images again before it may use them.
    pub fn restricted(ids: impl IntoIterator<Item = String>) -> Self {
        let denied = || BTreeMap::from([(String::new(), Access::Holders(Vec::new()))]);
        Self { images: ids.into_iter().map(|id| (id, denied())).collect(), ..Self::default() }
    }

    /// Ends the pulls of an earlier kubelet. If one has left an image without a record, every pod must pull that again.
    /// `resolve` returns the id of a cached image.
    pub fn end_interrupted(&mut self, resolve: impl Fn(&str) -> Option<String>) {
        let ids = std::mem::take(&mut self.underway).into_iter().filter_map(|name| resolve(&name));
        for (id, names) in Self::restricted(ids).images {
            self.images.entry(id).or_insert(names);
        }
    }

    /// Whether a pod with these credentials may use a cached image without pulling it again.
    pub fn is_accessible(&self, id: &str, image: &str, presented: &[HashedCredential]) -> bool {
        let Some(names) = self.images.get(id) else {
            // A digest could name the image of any pull in progress.
            return if image.contains("sha256:") {
                self.underway.is_empty()
            } else {
                !self.underway.contains(image)
            };
        };
        match names.get(repository(image)) {
            Some(Access::Anybody) => true,
            Some(Access::Holders(known)) => {
                known.iter().any(|known| presented.iter().any(|presented| known.covers(presented)))
            }
            // Under a new repository name, only images that were always pulled anonymously are accessible.
            None => names.values().all(|access| *access == Access::Anybody),
        }
    }

    /// Whether the namespace with this name and UID has pulled the image.
    pub fn was_pulled_by(&self, id: &str, namespace: &str, uid: &str) -> bool {
        self.namespaces.get(id).and_then(|uids| uids.get(namespace)).is_some_and(|known| known == uid)
    }

    /// Records the start of an authenticated pull. Like the methods below, returns whether anything changed.
    pub fn record_intent(&mut self, image: &str) -> bool {
        self.underway.insert(image.to_owned())
    }

    /// Records a failed pull. Concurrent pulls share one marker, which the first to finish removes.
    pub fn record_failure(&mut self, image: &str) -> bool {
        self.underway.remove(image)
    }

    /// Records a successful pull and its credential; `None` for an anonymous pull.
    pub fn record_success(&mut self, image: &str, id: &str, proof: Option<HashedCredential>) -> bool {
        let was_underway = self.underway.remove(image);
        let names = self.images.entry(id.to_owned()).or_default();
        let access = names.entry(repository(image).to_owned()).or_insert_with(|| Access::Holders(Vec::new()));
        let Some(proof) = proof else {
            let is_changed = *access != Access::Anybody;
            *access = Access::Anybody;
            return was_underway || is_changed;
        };
        let Access::Holders(known) = access else { return was_underway };
        if known.contains(&proof) {
            return was_underway;
        }
        known.retain(|one| !one.has_name_of(&proof));
        if known.len() >= CREDENTIALS_MAX {
            known.remove(0);
        }
        known.push(proof);
        true
    }

    /// Records the namespace of a successful pull.
    pub fn record_namespace(&mut self, id: &str, namespace: &str, uid: &str) -> bool {
        let uids = self.namespaces.entry(id.to_owned()).or_default();
        uids.insert(namespace.to_owned(), uid.to_owned()).as_deref() != Some(uid)
    }

    /// Whether these records differ from `current` only by marking more pulls as in progress, which is stricter.
    pub fn can_stand_in_for(&self, current: &Self) -> bool {
        self.images == current.images
            && self.namespaces == current.namespaces
            && self.underway.is_superset(&current.underway)
    }

    /// Ids of the images that have a record.
    pub fn ids(&self) -> BTreeSet<String> {
        self.images.keys().cloned().collect()
    }

    /// Forgets images that the node no longer has.
    pub fn forget(&mut self, gone: &BTreeSet<String>) -> bool {
        let before = self.images.len();
        self.images.retain(|id, _| !gone.contains(id));
        self.namespaces.retain(|id, _| !gone.contains(id));
        self.images.len() != before
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const IMAGE: &str = "a.io/team/app:v1";

    #[test]
    fn image_with_a_lost_record_must_be_pulled_again() {
        let mut pulls = Pulls::restricted(["id".to_owned()]);
        assert!(!pulls.is_accessible("id", IMAGE, &[]));
        pulls.record_success(IMAGE, "id", None);
        assert!(pulls.is_accessible("id", IMAGE, &[]));
    }

    fn proof(name: &str, uid: &str, login: &str) -> HashedCredential {
        HashedCredential {
            login: login.into(),
            uid: uid.into(),
            ..HashedCredential::name_only("default", name)
        }
    }

    #[test]
    fn cached_image_requires_matching_credentials_or_secret() {
        let mut pulls = Pulls::default();
        assert!(pulls.is_accessible("id", IMAGE, &[]), "no credentials were needed");
        assert!(pulls.record_intent(IMAGE) && pulls.record_success(IMAGE, "id", Some(proof("s", "1", "x"))));
        for (presented, may) in [
            (None, false),
            (Some(proof("s", "1", "y")), true),
            (Some(proof("other", "2", "x")), true),
            (Some(proof("other", "2", "y")), false),
            (Some(proof("s", "2", "y")), false),
            (Some(HashedCredential::name_only("default", "s")), true),
            (Some(HashedCredential::name_only("other", "s")), false),
        ] {
            assert_eq!(pulls.is_accessible("id", IMAGE, presented.as_slice()), may, "{presented:?}");
        }
        let same = [proof("s", "1", "x")];
        assert!(
            pulls.is_accessible("id", "a.io/team/app@sha256:0", &same),
            "another name of the same repository"
        );
        assert!(!pulls.is_accessible("id", "b.io/app:v1", &same), "each registry authorizes separately");
        assert!(pulls.record_success(IMAGE, "id", None), "the image is public");
        assert!(pulls.is_accessible("id", IMAGE, &[]));
        assert!(
            !pulls.record_success(IMAGE, "id", None)
                && !pulls.record_success(IMAGE, "id", Some(proof("s", "1", "x")))
        );
    }

    #[test]
    fn anonymously_pulled_image_stays_public() {
        let mut pulls = Pulls::default();
        assert!(pulls.record_success(IMAGE, "id", None));
        assert!(!pulls.record_success(IMAGE, "id", Some(proof("s", "1", "x"))));
        assert!(pulls.is_accessible("id", IMAGE, &[]) && pulls.is_accessible("id", "b.io/app:v1", &[]));
    }

    #[test]
    fn interrupted_pull_grants_no_access() {
        let mut pulls = Pulls::default();
        assert!(pulls.record_intent(IMAGE) && !pulls.record_intent(IMAGE));
        let kept: Pulls = serde_json::from_str(&serde_json::to_string(&pulls).unwrap()).unwrap();
        assert!(!kept.is_accessible("id", IMAGE, &[proof("s", "1", "x")]));
        assert!(!kept.is_accessible("id", "sha256:id", &[]));
        let mut restarted = kept;
        restarted.end_interrupted(|_| Some("id".to_owned()));
        assert!(!restarted.is_accessible("id", "sha256:id", &[]));
        assert!(restarted.is_accessible("preloaded", "a.io/other@sha256:0", &[]));
        assert!(pulls.record_failure(IMAGE) && pulls.is_accessible("id", IMAGE, &[]));
    }

    #[test]
    fn prunes_records_of_deleted_images() {
        let mut pulls = Pulls::default();
        pulls.record_success(IMAGE, "id", Some(proof("s", "1", "x")));
        pulls.record_namespace("id", "team", "1");
        let gone = pulls.ids();
        assert!(pulls.forget(&gone) && !pulls.forget(&gone));
        assert_eq!(pulls, Pulls::default());
    }

    #[test]
    fn recreated_namespace_has_pulled_nothing() {
        let mut pulls = Pulls::default();
        assert!(pulls.record_namespace("id", "team", "old"));
        assert!(!pulls.record_namespace("id", "team", "old"));
        assert!(!Pulls::default().can_stand_in_for(&pulls));

        let saved: Pulls = serde_json::from_str(&serde_json::to_string(&pulls).unwrap()).unwrap();
        assert!(saved.was_pulled_by("id", "team", "old"));
        assert!(!saved.was_pulled_by("id", "team", "new"));
        assert!(!saved.was_pulled_by("other", "team", "old"));
    }
}
