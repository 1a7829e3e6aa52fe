//! Who may use an image that a node has because some pod had a secret for it. The rules are those that the
//! real kubelet follows by default (KEP-2535, `NeverVerifyPreloadedImages`): pods that show the same login or
//! the same secret may; others pull the image again, which asks the registry. What was pulled without a login,
//! or came otherwise, is everybody's.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::Secret;
use serde::{Deserialize, Serialize};

use super::credentials::Login;
use super::image::repository;

/// Proofs that are kept for a name of an image; beyond, the oldest goes, and its holders pull again.
const CREDENTIALS_MAX: usize = 100;

/// A login and the secret that holds it, as they are kept: nobody can log in with it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HashedCredential {
    namespace: String,
    name: String,
    /// Empty where nobody could be asked for the secret.
    uid: String,
    /// Empty where nobody could be asked for the secret.
    login: String,
}

/// Who may use an image by one of its names.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
enum Access {
    Anybody,
    /// Whoever shows one of these.
    Holders(Vec<HashedCredential>),
}

/// With what a node's images were pulled.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Pulls {
    /// By id of the image, then by name without tag and digest.
    images: BTreeMap<String, BTreeMap<String, Access>>,
    /// Whole names that are being pulled with a login. One that a kubelet left behind may have been pulled.
    underway: BTreeSet<String>,
}

impl HashedCredential {
    /// That a pod has a secret with this login.
    pub fn of(secret: &Secret, login: &Login) -> Self {
        let meta = &secret.metadata;
        Self {
            namespace: meta.namespace.clone().unwrap_or_default(),
            name: meta.name.clone().unwrap_or_default(),
            uid: meta.uid.clone().unwrap_or_default(),
            login: login.fingerprint(),
        }
    }

    /// That a pod names a secret of which nobody can be asked: without an API server pods go on with what
    /// they had.
    pub fn name_only(namespace: &str, name: &str) -> Self {
        Self { namespace: namespace.to_owned(), name: name.to_owned(), ..Self::default() }
    }

    /// Whether it proves at least what `shown` does.
    fn covers(&self, presented: &Self) -> bool {
        let has_login = !presented.login.is_empty() && presented.login == self.login;
        has_login || (self.has_name_of(presented) && (presented.uid.is_empty() || presented.uid == self.uid))
    }

    fn has_name_of(&self, other: &Self) -> bool {
        self.namespace == other.namespace && self.name == other.name
    }
}

impl Pulls {
    /// Whether a pod that shows these may use an image that is there, without the registry's word.
    pub fn is_accessible(&self, id: &str, image: &str, presented: &[HashedCredential]) -> bool {
        let Some(names) = self.images.get(id) else { return !self.underway.contains(image) };
        match names.get(repository(image)) {
            Some(Access::Anybody) => true,
            Some(Access::Holders(known)) => {
                known.iter().any(|known| presented.iter().any(|presented| known.covers(presented)))
            }
            // What anybody gets elsewhere is no secret here; other registries have a say of their own.
            None => names.values().all(|access| *access == Access::Anybody),
        }
    }

    /// Notes that a pull with a login begins; whether that is news, here and below.
    pub fn begin(&mut self, image: &str) -> bool {
        self.underway.insert(image.to_owned())
    }

    /// Notes that a pull has failed. Of two at the same time the first to end takes the mark of both away.
    pub fn fail(&mut self, image: &str) -> bool {
        self.underway.remove(image)
    }

    /// Notes what a pull has brought, and with what proof.
    pub fn succeed(&mut self, image: &str, id: &str, proof: Option<HashedCredential>) -> bool {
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

    /// Ids of the images of which something is known.
    pub fn ids(&self) -> BTreeSet<String> {
        self.images.keys().cloned().collect()
    }

    /// Forgets images that the node no longer has.
    pub fn forget(&mut self, gone: &BTreeSet<String>) -> bool {
        let before = self.images.len();
        self.images.retain(|id, _| !gone.contains(id));
        self.images.len() != before
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const IMAGE: &str = "a.io/team/app:v1";

    fn proof(name: &str, uid: &str, login: &str) -> HashedCredential {
        HashedCredential {
            login: login.into(),
            uid: uid.into(),
            ..HashedCredential::name_only("default", name)
        }
    }

    #[test]
    fn holders_of_the_login_or_the_secret_may_and_others_pull_again() {
        let mut pulls = Pulls::default();
        assert!(pulls.is_accessible("id", IMAGE, &[]), "nobody needed a login");
        assert!(pulls.begin(IMAGE) && pulls.succeed(IMAGE, "id", Some(proof("s", "1", "x"))));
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
        assert!(!pulls.is_accessible("id", "b.io/app:v1", &same), "another registry has a say of its own");
        assert!(pulls.succeed(IMAGE, "id", None), "the registry gives it to everybody");
        assert!(pulls.is_accessible("id", IMAGE, &[]));
        assert!(!pulls.succeed(IMAGE, "id", None) && !pulls.succeed(IMAGE, "id", Some(proof("s", "1", "x"))));
    }

    #[test]
    fn what_anybody_could_pull_stays_everybodys() {
        let mut pulls = Pulls::default();
        assert!(pulls.succeed(IMAGE, "id", None));
        assert!(!pulls.succeed(IMAGE, "id", Some(proof("s", "1", "x"))));
        assert!(pulls.is_accessible("id", IMAGE, &[]) && pulls.is_accessible("id", "b.io/app:v1", &[]));
    }

    #[test]
    fn a_pull_that_was_broken_off_proves_nothing() {
        let mut pulls = Pulls::default();
        assert!(pulls.begin(IMAGE) && !pulls.begin(IMAGE));
        let kept: Pulls = serde_json::from_str(&serde_json::to_string(&pulls).unwrap()).unwrap();
        assert!(!kept.is_accessible("id", IMAGE, &[proof("s", "1", "x")]));
        assert!(pulls.fail(IMAGE) && pulls.is_accessible("id", IMAGE, &[]));
    }

    #[test]
    fn images_that_are_gone_are_forgotten() {
        let mut pulls = Pulls::default();
        pulls.succeed(IMAGE, "id", Some(proof("s", "1", "x")));
        let gone = pulls.ids();
        assert!(pulls.forget(&gone) && !pulls.forget(&gone));
        assert_eq!(pulls, Pulls::default());
    }
}
