//! Names the objects that have only a `generateName`, so that repeating a create cannot duplicate its object.
//!
//! A create that has failed may have taken effect, or may still do so after any later read or rejection. Its name
//! therefore stays reserved for its key until the informer has the object, and the key's next plans use that name
//! before a new one. Of all the creates with one name, only one can succeed. No error needs to be classified, and no
//! worker waits for an outcome.
//!
//! Other writes need no such fence: they name their object, and their preconditions reject a stale plan.

use std::collections::HashMap;
use std::fmt::Display;
use std::hash::{BuildHasher as _, RandomState};

use coracle_objects::action::{Plan, TargetObject, Write};
use parking_lot::Mutex;
use serde_json::Value;

/// The characters of a suffix, as in the names that the API server generates.
const ALPHABET: &[u8] = b"bcdfghjklmnpqrstvwxz2456789";
const SUFFIX_CHARS: usize = 5;
/// A longer prefix is truncated, so that the name fits a DNS label.
const PREFIX_CHARS_MAX: usize = 63 - SUFFIX_CHARS;

/// Returns whether an informer has an object; `None` if no informer watches its kind.
type Lookup<'a> = &'a dyn Fn(&TargetObject) -> Option<bool>;

/// The reserved names of each of a controller's keys. A key has at most as many for one prefix as one plan has used.
#[derive(Default)]
pub(super) struct Names {
    reserved: Mutex<HashMap<String, Vec<Reservation>>>,
    hasher: RandomState,
}

struct Reservation {
    target: TargetObject,
    prefix: String,
    /// The hash of the object that first had this name.
    hash: u64,
    /// The position of the write that has this name in the current plan.
    position: Option<usize>,
    /// Whether the current plan is the first to use it.
    is_new: bool,
}

/// A create that needs a name.
struct Unnamed<'a> {
    position: usize,
    /// Its name is the prefix.
    target: TargetObject,
    hash: u64,
    object: &'a mut Value,
}

impl Names {
    /// Releases the names that the informers have. Call it before the snapshot, which then includes their objects.
    pub(super) fn begin(&self, key: &dyn Display, is_cached: Lookup<'_>) {
        let mut reserved = self.remove_all(key);
        reserved.retain(|name| is_cached(&name.target) == Some(false));
        for name in &mut reserved {
            name.position = None;
            name.is_new = false;
        }
        self.insert(key, reserved);
    }

    /// Names the objects of `plan`, and reserves those names.
    pub(super) fn assign(&self, key: &dyn Display, plan: &mut Plan, is_cached: Lookup<'_>) {
        let writes = plan.writes_mut().enumerate();
        let mut creates: Vec<_> =
            writes.filter_map(|(position, write)| Unnamed::of(position, write, &self.hasher)).collect();
        let mut reserved = self.remove_all(key);

        // Identical objects come first: the pods of a DaemonSet share a prefix, but cannot replace each other.
        for must_be_identical in [true, false] {
            creates.retain_mut(|create| !create.reuse(&mut reserved, must_be_identical));
        }
        for mut create in creates {
            let name = create.reserve(&reserved, is_cached);
            reserved.push(name);
        }
        self.insert(key, reserved);
    }

    /// Releases the names that no request can still use. `results` has the success of each write that was sent, and
    /// `is_observed` is whether the informers have seen the successful ones.
    pub(super) fn finish(&self, key: &dyn Display, results: &[bool], is_observed: bool) {
        let mut reserved = self.remove_all(key);
        reserved.retain(|name| match name.position.and_then(|position| results.get(position)) {
            Some(true) => !is_observed,
            Some(false) => true,
            None => !name.is_new,
        });
        self.insert(key, reserved);
    }

    /// Releases all names of a key that has nothing to reconcile.
    pub(super) fn forget(&self, key: &dyn Display) {
        self.remove_all(key);
    }

    fn remove_all(&self, key: &dyn Display) -> Vec<Reservation> {
        let mut reserved = self.reserved.lock();
        if reserved.is_empty() { Vec::new() } else { reserved.remove(&key.to_string()).unwrap_or_default() }
    }

    fn insert(&self, key: &dyn Display, mut names: Vec<Reservation>) {
        if !names.is_empty() {
            names.shrink_to_fit();
            self.reserved.lock().insert(key.to_string(), names);
        }
    }
}

impl<'a> Unnamed<'a> {
    fn of(position: usize, write: &'a mut Write, hasher: &RandomState) -> Option<Self> {
        let Write::Create { resource, namespace, object, .. } = write else { return None };
        if object["metadata"]["name"].is_string() {
            return None;
        }
        let name = object["metadata"]["generateName"].as_str()?.to_owned();
        let target = TargetObject { resource: resource.clone(), namespace: namespace.clone(), name };
        Some(Self { position, target, hash: hasher.hash_one(&*object), object })
    }

    /// Takes a reserved name with the same prefix. Returns `false` if there is none.
    fn reuse(&mut self, reserved: &mut [Reservation], must_be_identical: bool) -> bool {
        let found = reserved.iter_mut().find(|name| {
            name.position.is_none()
                && (name.hash == self.hash || !must_be_identical)
                && name.prefix == self.target.name
                && name.target.resource == self.target.resource
                && name.target.namespace == self.target.namespace
        });
        let Some(name) = found else { return false };
        name.position = Some(self.position);
        self.object["metadata"]["name"] = name.target.name.as_str().into();
        true
    }

    /// Takes a name that is neither reserved nor known to be in use.
    fn reserve(&mut self, reserved: &[Reservation], is_cached: Lookup<'_>) -> Reservation {
        let prefix = self.target.name.clone();
        let mut target = self.target.clone();
        loop {
            target.name = generate(&prefix);
            if is_cached(&target) != Some(true) && reserved.iter().all(|name| name.target.name != target.name)
            {
                break;
            }
        }
        self.object["metadata"]["name"] = target.name.as_str().into();
        Reservation { target, prefix, hash: self.hash, position: Some(self.position), is_new: true }
    }
}

fn generate(prefix: &str) -> String {
    let suffix = (0..SUFFIX_CHARS).map(|_| char::from(ALPHABET[rand::random_range(0..ALPHABET.len())]));
    prefix.chars().take(PREFIX_CHARS_MAX).chain(suffix).collect()
}

#[cfg(test)]
mod tests {
    use coracle_objects::action::{Action, ResourceType};
    use k8s_openapi::api::core::v1::Pod;
    use serde_json::json;

    use super::*;

    fn create(node: &str) -> Write {
        Write::Create {
            resource: ResourceType::of::<Pod>(),
            namespace: Some("default".to_owned()),
            object: json!({"metadata": {"generateName": "web-"}, "spec": {"nodeName": node}}),
            outcome_events: None,
        }
    }

    /// Plans a pod for each of `nodes` while the informer has the names `cached`, and returns the names of those pods.
    fn plan_pods(names: &Names, nodes: &[&str], cached: &[String]) -> Vec<String> {
        let is_cached = |target: &TargetObject| Some(cached.contains(&target.name));
        let batch = Action::Batch(nodes.iter().copied().map(create).collect());
        let mut plan = Plan { actions: vec![batch], ..Plan::default() };
        names.begin(&"web", &is_cached);
        names.assign(&"web", &mut plan, &is_cached);
        plan.writes().map(|write| write.name().to_owned()).collect()
    }

    #[test]
    fn failed_creates_keep_their_names() {
        let names = Names::default();
        let first = plan_pods(&names, &["a", "b", "c", "d"], &[]);
        assert!(first.iter().all(|name| name.starts_with("web-") && name.len() == 9), "{first:?}");
        names.finish(&"web", &[true, false, false], true);
        assert_eq!(names.reserved.lock()["web"].len(), 2);

        // This plan fails before its creates.
        let second = plan_pods(&names, &["d", "c", "b"], &[]);
        assert_eq!([&second[1], &second[2]], [&first[2], &first[1]]);
        names.finish(&"web", &[], true);

        // The informer has the pod of `b`, and the template has changed.
        assert_eq!(plan_pods(&names, &["changed"], &first[1..2]), first[2..3]);
        names.finish(&"web", &[true], true);
        assert!(names.reserved.lock().is_empty());
    }

    #[test]
    fn unobserved_create_keeps_its_name() {
        let names = Names::default();
        let first = plan_pods(&names, &["a"], &[]);
        names.finish(&"web", &[true], false);
        assert_eq!(plan_pods(&names, &["a"], &[]), first);

        names.forget(&"web");
        assert!(names.reserved.lock().is_empty());
    }

    #[test]
    fn names_fit_a_dns_label() {
        assert_eq!(generate(&"a".repeat(80)).len(), 63);
    }
}
