//! Counts connections by listener, group and address, and decides which one to close for a new one. It has no
//! clock and no sockets. Every operation takes logarithmic time, so a flood cannot make accepting slow.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use super::client::Key;

/// How long a connection must have been quiet to count as idle. Longer than a round trip on a poor link.
pub(super) const IDLE_MIN: Duration = Duration::from_secs(2);
/// How many of a client's connections are compared to find an idle one. Successive searches take turns.
const SAMPLE_MAX: usize = 64;

/// A connection's listener, group and address.
pub(super) type Path = [Key; 3];

/// What the ledger needs to know about a connection.
pub(super) trait Member {
    /// The time since it last made progress.
    fn idle(&self) -> Duration;
    /// Whether it has ever transferred a byte.
    fn is_used(&self) -> bool;
}

/// How many connections there may be in all, at one listener, and of one client.
#[derive(Debug, Clone, Copy)]
pub(super) struct Capacity {
    pub(super) total: usize,
    pub(super) listener: usize,
    pub(super) client: usize,
}

/// The decision about a new connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Admission {
    Admit,
    /// Admit it, and close the connection with this ID.
    Replace(u64),
    Refuse,
}

/// The connections that may be closed under pressure. IDs ascend with time.
pub(super) struct Ledger<T> {
    members: HashMap<u64, (Path, T)>,
    root: Branch,
    /// Each listener's connections that were still unused when last examined.
    unused: BTreeSet<(Key, u64)>,
}

/// The connections whose paths share a prefix.
#[derive(Default)]
struct Branch {
    count: usize,
    children: BTreeMap<Key, Branch>,
    by_count: BTreeSet<(usize, Key)>,
    /// Only at the end of a path.
    ids: BTreeSet<u64>,
    /// Where the next search for an idle connection starts.
    cursor: u64,
}

impl<T> Default for Ledger<T> {
    fn default() -> Self {
        Self { members: HashMap::new(), root: Branch::default(), unused: BTreeSet::new() }
    }
}

impl<T: Member> Ledger<T> {
    /// Decides about a new connection. At a limit, the connection that makes way belongs to the heaviest
    /// listener under that limit. It is one that was never used, or else the idlest of the heaviest client. An
    /// active connection is closed only for a client that holds less, so a lone client may fill a listener.
    pub(super) fn decide(&mut self, path: &Path, capacity: Capacity) -> Admission {
        let limits = [(3, capacity.client), (1, capacity.listener), (0, capacity.total)];
        let Some((depth, _)) = limits.into_iter().find(|(depth, max)| self.count(&path[..*depth]) >= *max)
        else {
            return Admission::Admit;
        };
        let Some(heaviest) = self.heaviest(&path[..depth]) else { return Admission::Refuse };
        if depth < path.len()
            && let Some(id) = self.oldest_unused(&heaviest[0])
        {
            return Admission::Replace(id);
        }
        if heaviest[1] == Key::Unidentified {
            let oldest = self.root.find(&heaviest).and_then(|client| client.ids.first());
            return oldest.map_or(Admission::Refuse, |id| Admission::Replace(*id));
        }
        let fork = (1..=path.len()).find(|depth| heaviest[..*depth] != path[..*depth]);
        let holds_more = fork.is_some_and(|at| self.count(&heaviest[..at]) > self.count(&path[..at]) + 1);
        match self.idlest(&heaviest) {
            Some((idle, id)) if holds_more || idle >= IDLE_MIN => Admission::Replace(id),
            _ => Admission::Refuse,
        }
    }

    /// The idlest connection of the heaviest client, with its idle time.
    pub(super) fn idlest_of_heaviest(&mut self) -> Option<(Duration, u64)> {
        let heaviest = self.heaviest(&[])?;
        self.idlest(&heaviest)
    }

    /// Adds a connection that is not in the ledger.
    pub(super) fn insert(&mut self, id: u64, path: Path, member: T) {
        self.root.update(&path, id, true);
        if !member.is_used() {
            self.unused.insert((path[0].clone(), id));
        }
        self.members.insert(id, (path, member));
    }

    pub(super) fn remove(&mut self, id: u64) -> Option<T> {
        let (path, member) = self.members.remove(&id)?;
        self.root.update(&path, id, false);
        let [listener, ..] = path;
        self.unused.remove(&(listener, id));
        Some(member)
    }

    pub(super) fn path(&self, id: u64) -> Option<&Path> {
        self.members.get(&id).map(|(path, _)| path)
    }

    /// The number of connections whose paths start with `prefix`.
    pub(super) fn count(&self, prefix: &[Key]) -> usize {
        self.root.find(prefix).map_or(0, |branch| branch.count)
    }

    /// Extends `prefix` with the branch that has the most connections at each level.
    fn heaviest(&self, prefix: &[Key]) -> Option<Path> {
        let mut path = prefix.to_vec();
        let mut branch = self.root.find(prefix)?;
        while let Some((_, key)) = branch.by_count.last() {
            path.push(key.clone());
            branch = branch.children.get(key)?;
        }
        path.try_into().ok()
    }

    fn oldest_unused(&mut self, listener: &Key) -> Option<u64> {
        loop {
            let oldest =
                self.unused.range((listener.clone(), 0)..=(listener.clone(), u64::MAX)).next()?.clone();
            let (_, member) = self.members.get(&oldest.1)?;
            if !member.is_used() {
                return (member.idle() >= IDLE_MIN).then_some(oldest.1);
            }
            self.unused.remove(&oldest);
        }
    }

    /// The idlest of a sample of a client's connections, with its idle time.
    pub(super) fn idlest(&mut self, client: &Path) -> Option<(Duration, u64)> {
        let branch = client.iter().try_fold(&mut self.root, |branch, key| branch.children.get_mut(key))?;
        let turn = branch.ids.range(branch.cursor..).chain(branch.ids.range(..branch.cursor));
        let sample: Vec<u64> = turn.take(SAMPLE_MAX).copied().collect();
        branch.cursor = sample.last()? + 1;
        sample.into_iter().filter_map(|id| Some((self.members.get(&id)?.1.idle(), id))).max()
    }
}

impl Branch {
    fn find(&self, path: &[Key]) -> Option<&Self> {
        path.iter().try_fold(self, |branch, key| branch.children.get(key))
    }

    /// Adds or removes a connection. Empty branches are removed.
    fn update(&mut self, path: &[Key], id: u64, is_added: bool) {
        self.count = if is_added { self.count + 1 } else { self.count - 1 };
        let Some((key, rest)) = path.split_first() else {
            _ = if is_added { self.ids.insert(id) } else { self.ids.remove(&id) };
            return;
        };
        let child = self.children.entry(key.clone()).or_default();
        self.by_count.remove(&(child.count, key.clone()));
        child.update(rest, id, is_added);
        match child.count {
            0 => _ = self.children.remove(key),
            count => _ = self.by_count.insert((count, key.clone())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Admission::{Admit, Refuse, Replace};
    use super::*;

    struct Fake(Duration, bool);

    impl Member for Fake {
        fn idle(&self) -> Duration {
            self.0
        }

        fn is_used(&self) -> bool {
            self.1
        }
    }

    /// Parses a listener digit, a group letter (`?` is unidentified) and an address digit.
    fn path(text: &str) -> Path {
        let [listener, group, address] = [0, 1, 2].map(|at| text.as_bytes()[at]);
        let group = if group == b'?' { Key::Unidentified } else { Key::Group(text[1..2].into()) };
        [Key::Listener(listener.into()), group, Key::Address([10, 0, 0, address].into())]
    }

    /// Each connection is a path, then `*` if active, `-` if idle, or `_` if idle and never used.
    fn ledger(connections: &str) -> Ledger<Fake> {
        let mut ledger = Ledger::default();
        for (id, text) in (0..).zip(connections.split(' ')) {
            let idle = if text.ends_with('*') { Duration::ZERO } else { IDLE_MIN };
            ledger.insert(id, path(text), Fake(idle, !text.ends_with('_')));
        }
        ledger
    }

    // Threat model: Connections to listeners; Connection shedding
    #[test]
    fn sheds_idle_connections_of_the_heaviest_client_first() {
        let capacity = Capacity { total: 5, listener: 4, client: usize::MAX };
        for (name, open, new, expected) in [
            ("a lone client may fill a listener", "1a1* 1a1* 1a1*", "1a1", Admit),
            ("its active connections do not displace each other", "1a1* 1a1* 1a1* 1a1*", "1a1", Refuse),
            ("its idle ones make way", "1a1* 1a1- 1a1* 1a1*", "1a1", Replace(1)),
            ("active ones make way for a lighter client", "1a1* 1a1* 1a1* 1a1*", "1a2", Replace(3)),
            ("a light client keeps a quiet connection", "1a2- 1a1* 1a1* 1a1*", "1a1", Refuse),
            ("unused ones go before a load balancer's", "1a1* 1a1* 1a1* 1a2_", "1a3", Replace(3)),
            ("more addresses gain nothing", "1a1* 1a2* 1a3* 1b1-", "1b1", Replace(2)),
            ("equal shares are stable", "1a1* 1b1* 1c1* 1d1*", "1e1", Refuse),
            ("a handshake always makes way", "1?1* 1?1* 1?1* 1?1*", "1?1", Replace(0)),
            ("the heaviest listener makes way", "1a1* 1a1- 1a1* 2a1- 3a1-", "2a1", Replace(1)),
        ] {
            assert_eq!(ledger(open).decide(&path(new), capacity), expected, "{name}");
        }
    }

    // Threat model: API floods
    #[test]
    fn limits_connections_per_client() {
        let capacity = Capacity { total: 100, listener: 100, client: 2 };
        assert_eq!(ledger("1a1* 1a1* 1a2_").decide(&path("1a1"), capacity), Refuse);
        assert_eq!(ledger("1a1- 1a1* 1a2_").decide(&path("1a1"), capacity), Replace(0));
        assert_eq!(ledger("1a1* 1a1*").decide(&path("1b1"), capacity), Admit);
    }

    #[test]
    fn retains_nothing_about_past_clients() {
        let mut ledger = ledger("1a1_ 1a2* 2b1-");
        assert!((0..3).all(|id| ledger.remove(id).is_some()) && ledger.remove(0).is_none());
        assert!(
            ledger.root.children.is_empty() && ledger.root.by_count.is_empty() && ledger.unused.is_empty()
        );
    }
}
