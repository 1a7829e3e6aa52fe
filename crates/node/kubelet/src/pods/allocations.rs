//! Running totals of the pods' resource requests, so that admitting a pod need not sum thousands of others.

use std::collections::{HashMap, HashSet};

use coracle_objects::pod::HostPort;
use coracle_objects::pod::resources::Resources;

/// Resource requests by pod UID, and their sum.
#[derive(Debug, Default)]
pub(super) struct Allocations {
    by_pod: HashMap<String, Resources>,
    sum: Resources,
    /// Host ports by pod UID, for pods that use any.
    ports: HashMap<String, Vec<HostPort>>,
    /// Rejected pods, whose requests do not count.
    rejected: HashSet<String>,
}

impl Allocations {
    /// Sets a pod's requests; `None` once it is terminal. Clears its host ports until [`Self::set_ports`] is
    /// called.
    pub(super) fn set(&mut self, uid: &str, requests: Option<Resources>) {
        self.ports.remove(uid);
        if let Some(old) = self.by_pod.remove(uid) {
            self.sum.subtract(&old);
        }
        if let Some(new) = requests.filter(|_| !self.rejected.contains(uid)) {
            self.sum.add(&new);
            self.by_pod.insert(uid.to_owned(), new);
        }
    }

    /// Records a pod's host ports.
    pub(super) fn set_ports(&mut self, uid: &str, ports: Vec<HostPort>) {
        if !ports.is_empty() && self.by_pod.contains_key(uid) {
            self.ports.insert(uid.to_owned(), ports);
        }
    }

    /// The host ports of all pods except `uid`.
    pub(super) fn ports_of_others<'a>(&'a self, uid: &'a str) -> impl Iterator<Item = &'a HostPort> {
        self.ports.iter().filter(move |(owner, _)| *owner != uid).flat_map(|(_, ports)| ports)
    }

    /// Calls `check` as if the pods with these UIDs used no resources and no host ports.
    pub(super) fn without<'a, T>(
        &mut self,
        mut uids: impl Iterator<Item = &'a str>,
        check: impl FnOnce(&Self) -> T,
    ) -> T {
        let Some(uid) = uids.next() else { return check(self) };
        let requests = self.by_pod.get(uid).cloned();
        let ports = self.ports.remove(uid);
        self.set(uid, None);
        let result = self.without(uids, check);
        self.set(uid, requests);
        self.set_ports(uid, ports.unwrap_or_default());
        result
    }

    /// Marks a pod as rejected, so that its requests never count.
    pub(super) fn reject(&mut self, uid: &str) {
        self.rejected.insert(uid.to_owned());
        self.set(uid, None);
    }

    /// Removes a deleted pod.
    pub(super) fn forget(&mut self, uid: &str) {
        self.rejected.remove(uid);
        self.set(uid, None);
    }

    /// The total requests and the number of all pods except `uid`.
    pub(super) fn usage_of_others(&self, uid: &str) -> (Resources, usize) {
        let own = self.by_pod.get(uid);
        let mut sum = self.sum.clone();
        own.into_iter().for_each(|own| sum.subtract(own));
        (sum, self.by_pod.len() - usize::from(own.is_some()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn totals_track_pod_allocations() {
        let cpu = |milli_cpu: i64| Resources { milli_cpu, ..Resources::default() };
        let mut ledger = Allocations::default();
        ledger.set("a", Some(cpu(100)));
        ledger.set("b", Some(cpu(20)));
        ledger.set("b", Some(cpu(30)));
        assert_eq!(ledger.usage_of_others("a"), (cpu(30), 1));
        assert_eq!(ledger.usage_of_others("new"), (cpu(130), 2));
        assert_eq!(ledger.without(["a", "b"].into_iter(), |rest| rest.usage_of_others("new")), (cpu(0), 0));
        ledger.reject("b");
        ledger.set("b", Some(cpu(30)));
        assert_eq!(ledger.usage_of_others("new"), (cpu(100), 1));
        let port = HostPort { ip: String::new(), protocol: "TCP".to_owned(), port: 80 };
        ledger.set_ports("a", vec![port.clone()]);
        ledger.set_ports("b", vec![port.clone()]);
        assert_eq!(ledger.ports_of_others("new").collect::<Vec<_>>(), [&port]);
        assert_eq!(ledger.ports_of_others("a").count(), 0);
        ledger.forget("a");
        assert_eq!(ledger.ports_of_others("new").count(), 0);
        assert_eq!(ledger.usage_of_others("new"), (cpu(0), 0));
    }
}
