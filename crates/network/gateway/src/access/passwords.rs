//! Password checks for basic authentication. Hashing is slow by design, so it runs on a few blocking threads.
//! Namespaces take turns on them, and so do the clients of a namespace. Successful logins are remembered, so a
//! flood of wrong passwords does not delay users who have logged in.

use std::collections::HashMap;
use std::hash::Hash;
use std::net::IpAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use coracle_util::lru::{self, LruCache};
use http::StatusCode;
use parking_lot::Mutex;
use ring::hmac;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::{client_key, hashes};
use crate::refusal::Refusal;

/// Maximum hashes computed at a time; others wait.
const THREADS_MAX: usize = 2;
/// How long a request waits for its turn and its hash before it gets 503. The limits on connections bound the
/// number of waiting requests.
const CHECK_TIMEOUT: Duration = Duration::from_secs(30);
/// The cost of some hashes grows with the password. Longer ones, which `htpasswd` rejects too, never match.
const PASSWORD_BYTES_MAX: usize = 256;
/// A login is remembered until this many others have been used; then its hash is computed again.
const LOGINS_MAX: usize = 10_000;

/// An attempt to log in.
pub(crate) struct Login<'a> {
    /// The namespace of the Ingress.
    pub(crate) namespace: &'a str,
    pub(crate) client: IpAddr,
    pub(crate) password: &'a [u8],
    /// The user's entry in the password file.
    pub(crate) hash: &'a str,
}

/// Checks the passwords of all Ingresses.
#[derive(Debug)]
pub(crate) struct PasswordChecker {
    key: hmac::Key,
    /// The fingerprints of successful logins.
    verified: Mutex<LruCache<[u8; 32], ()>>,
    clients: Turns<(String, IpAddr)>,
    namespaces: Turns<String>,
    threads: Arc<Semaphore>,
}

/// A first-in, first-out lock for each key.
#[derive(Debug)]
struct Turns<K>(Mutex<HashMap<K, Weak<Semaphore>>>);

impl Default for PasswordChecker {
    fn default() -> Self {
        Self {
            key: hmac::Key::new(hmac::HMAC_SHA256, &rand::random::<[u8; 32]>()),
            verified: Mutex::new(lru::new(LOGINS_MAX)),
            clients: Turns(Mutex::default()),
            namespaces: Turns(Mutex::default()),
            threads: Arc::new(Semaphore::new(THREADS_MAX)),
        }
    }
}

impl PasswordChecker {
    /// Whether the password matches the hash. Fails with 503 if it could not be checked in time.
    pub(crate) async fn check(&self, login: &Login<'_>) -> Result<bool, Refusal> {
        if login.password.len() > PASSWORD_BYTES_MAX {
            return Ok(false);
        }
        let fingerprint = self.fingerprint(login);
        if self.verified.lock().get(&fingerprint).is_some() {
            return Ok(true);
        }
        let result = tokio::time::timeout(CHECK_TIMEOUT, self.check_in_turn(login, fingerprint)).await;
        let busy = || Refusal::new(StatusCode::SERVICE_UNAVAILABLE, "too many password checks are waiting");
        result.ok().flatten().ok_or_else(busy)
    }

    async fn check_in_turn(&self, login: &Login<'_>, fingerprint: [u8; 32]) -> Option<bool> {
        let client = self.clients.take((login.namespace.to_owned(), client_key(login.client))).await?;
        // A browser sends several requests at once, and the first may have succeeded by now.
        if self.verified.lock().get(&fingerprint).is_some() {
            return Some(true);
        }
        let namespace = self.namespaces.take(login.namespace.to_owned()).await?;
        let thread = Arc::clone(&self.threads).acquire_owned().await.ok()?;
        let password = login.password.to_vec();
        let hash = login.hash.to_owned();
        // The job holds the permits, since it continues if the client disconnects.
        let job = move || (hashes::verify(&password, &hash), [client, namespace, thread]);
        let (matches, _permits) = tokio::task::spawn_blocking(job).await.ok()?;
        if matches {
            self.verified.lock().insert(fingerprint, ());
        }
        Some(matches)
    }

    /// Includes the hash, so that a changed password applies immediately, and the address, so that others cannot
    /// test guesses against a remembered login without waiting for the hash.
    fn fingerprint(&self, login: &Login<'_>) -> [u8; 32] {
        let mut context = hmac::Context::with_key(&self.key);
        context.update(format!("{}\n{}\n", login.client, login.hash).as_bytes());
        context.update(login.password);
        let tag = context.sign();
        std::array::from_fn(|index| tag.as_ref()[index])
    }
}

impl<K: Eq + Hash> Turns<K> {
    async fn take(&self, key: K) -> Option<OwnedSemaphorePermit> {
        self.semaphore(key).acquire_owned().await.ok()
    }

    fn semaphore(&self, key: K) -> Arc<Semaphore> {
        let mut all = self.0.lock();
        // Remove unused keys before the map would grow.
        if all.len() == all.capacity() {
            all.retain(|_, semaphore| semaphore.strong_count() > 0);
        }
        let slot = all.entry(key).or_default();
        slot.upgrade().unwrap_or_else(|| {
            let semaphore = Arc::new(Semaphore::new(1));
            *slot = Arc::downgrade(&semaphore);
            semaphore
        })
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    fn login<'a>(namespace: &'a str, client: u8, password: &'a str) -> Login<'a> {
        Login {
            namespace,
            client: [192, 0, 2, client].into(),
            password: password.as_bytes(),
            hash: "{PLAIN}p",
        }
    }

    // Threat model: Password hashes at the gateway; Password hashing
    #[tokio::test]
    async fn a_busy_namespace_delays_only_its_own_new_logins() {
        let checker = PasswordChecker::default();
        assert_eq!(checker.check(&login("busy", 1, "p")).await, Ok(true));
        let _hashing = checker.namespaces.take("busy".to_owned()).await;
        assert_eq!(checker.check(&login("busy", 1, "p")).now_or_never(), Some(Ok(true)));
        assert_eq!(checker.check(&login("other", 3, "p")).await, Ok(true));
        assert_eq!(checker.check(&login("other", 3, "wrong")).await, Ok(false));
        tokio::time::pause();
        let refusal = checker.check(&login("busy", 2, "p")).await.unwrap_err();
        assert_eq!(refusal.status, StatusCode::SERVICE_UNAVAILABLE);
    }

    #[tokio::test]
    async fn finished_turns_are_forgotten() {
        let turns = Turns(Mutex::default());
        for key in 0..1000 {
            turns.take(key).await;
        }
        assert!(turns.0.lock().len() < 10);
    }
}
