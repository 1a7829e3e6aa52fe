//! Decides which replica of an application handles a run of a cron trigger.
//!
//! Every replica has a timer, and claims each run that is due. The pods on a node decide in memory, since they share a
//! process. The winner then competes with other nodes, by a compare-and-swap in the cluster's key-value store.
//!
//! If that store fails, the node that won the previous run continues, so that the schedule also works offline.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use coracle_util::budget::{Budget, Resource};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio_util::task::AbortOnDropHandle;

use crate::keyvalue::{Error, Store};
use crate::{Container, Context, spawn};

/// The store with the latest claim of each trigger: the run's Unix time, and a random number that identifies the claim.
const STORE: &str = "coracle.cron";
/// A claim that is further ahead than this, in seconds, is from a clock that has since been corrected, and is ignored.
/// The clocks of different nodes get more leeway.
const NODE_AHEAD_SECONDS_MAX: i64 = 60;
const CLUSTER_AHEAD_SECONDS_MAX: i64 = 3600;
/// How often a swap is tried after conflicts and failures.
const SWAPS_MAX: usize = 3;

/// The state of each trigger in this process, by workload and key.
static NODE_STATES: Mutex<BTreeMap<[String; 2], Weak<Mutex<NodeState>>>> = Mutex::new(BTreeMap::new());

/// Which replicas share a schedule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CronScope {
    /// All pods of the application.
    Application,
    /// The workload's pods on one node.
    Node,
}

/// One replica's claims on the runs of a trigger.
pub struct CronClaims {
    container: Arc<dyn Container>,
    scope: CronScope,
    key: String,
    node: Arc<Mutex<NodeState>>,
    /// The latest claim that no run has waited for. It detects that the store works again.
    probe: Mutex<Option<AbortOnDropHandle<bool>>>,
}

#[derive(Default)]
struct NodeState {
    /// The latest run that a pod on this node has competed for.
    last_due: Option<i64>,
    /// Whether another node has won the latest run that the store decided.
    has_lost: bool,
    /// Whether the latest claim in the store has failed.
    is_store_failing: bool,
}

impl CronClaims {
    /// `workload` identifies the pods on this node, and `key` the trigger within the application. Both must be the same
    /// in each release.
    #[must_use]
    pub fn new(context: &Context, scope: CronScope, workload: &str, key: String) -> Self {
        let id = [workload.to_owned(), key.clone()];
        let mut states = NODE_STATES.lock();
        states.retain(|_, state| state.strong_count() > 0);
        let node = states.get(&id).and_then(Weak::upgrade).unwrap_or_default();
        states.insert(id, Arc::downgrade(&node));
        Self { container: Arc::clone(&context.container), scope, key, node, probe: Mutex::default() }
    }

    /// Returns whether this replica must handle the run that was due at this Unix time.
    pub async fn claim(&self, due: i64) -> bool {
        if !self.node.lock().claim(due) {
            return false;
        }
        if self.scope == CronScope::Node {
            return true;
        }

        let claim =
            claim_in_cluster(Arc::clone(&self.container), Arc::clone(&self.node), self.key.clone(), due);
        self.decide(Box::pin(claim)).await
    }

    /// An unreachable store takes many seconds to fail, so a node that continues without it does not wait for `claim`.
    async fn decide(&self, claim: BoxFuture<'static, bool>) -> bool {
        if !self.node.lock().continues_without_store() {
            return claim.await;
        }

        let mut probe = self.probe.lock();
        if probe.as_ref().is_none_or(AbortOnDropHandle::is_finished) {
            *probe = Some(spawn(&*self.container, claim));
        }
        true
    }
}

impl NodeState {
    fn claim(&mut self, due: i64) -> bool {
        let is_free = !self.last_due.is_some_and(|last| covers(last, due, NODE_AHEAD_SECONDS_MAX));
        if is_free {
            self.last_due = Some(due);
        }
        is_free
    }

    fn continues_without_store(&self) -> bool {
        self.is_store_failing && !self.has_lost
    }
}

/// Competes with other nodes for a run, and records the outcome in `node`.
async fn claim_in_cluster(
    container: Arc<dyn Container>,
    node: Arc<Mutex<NodeState>>,
    key: String,
    due: i64,
) -> bool {
    let result = match container.open_cluster_store(STORE) {
        Ok(store) => claim_in_store(&*store, &key, due, container.budget()).await,
        Err(error) => Err(error),
    };

    let mut node = node.lock();
    let was_failing = std::mem::replace(&mut node.is_store_failing, result.is_err());
    match result {
        Ok(has_won) => node.has_lost = !has_won,
        Err(_) if was_failing => {}
        Err(error) => {
            let runner = if node.has_lost { "the node of the previous run" } else { "this node" };
            container.log(format!("failed to claim a cron event, so {runner} handles it: {error}\n"));
        }
    }
    !node.has_lost
}

async fn claim_in_store(store: &dyn Store, key: &str, due: i64, budget: &Budget) -> Result<bool, Error> {
    let claim = format!("{due} {:016x}", rand::random::<u64>()).into_bytes();
    let mut memory = budget.empty(Resource::Memory);
    let mut failure = Error::other("too many conflicts");
    for attempt in 0..=SWAPS_MAX {
        let current = store.get(key, &mut memory).await?;
        // A swap that failed may have taken effect.
        if current.as_ref() == Some(&claim) {
            return Ok(true);
        }
        let last = current.as_deref().and_then(due_of);
        if last.is_some_and(|last| covers(last, due, CLUSTER_AHEAD_SECONDS_MAX)) {
            return Ok(false);
        }
        if attempt == SWAPS_MAX {
            break;
        }

        match store.swap(key, current, claim.clone()).await {
            Ok(true) => return Ok(true),
            Ok(false) => {}
            Err(error) => failure = error,
        }
    }
    Err(failure)
}

fn due_of(claim: &[u8]) -> Option<i64> {
    str::from_utf8(claim).ok()?.split(' ').next()?.parse().ok()
}

/// Whether a claim on the run at `last` makes the run at `due` unnecessary.
fn covers(last: i64, due: i64, ahead_seconds_max: i64) -> bool {
    (due..=due.saturating_add(ahead_seconds_max)).contains(&last)
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;
    use crate::testing::FakeContainer;

    #[tokio::test]
    async fn pods_on_a_node_handle_each_run_once() {
        let context = Context::new(FakeContainer::new(""));
        let pods = [(), ()].map(|()| CronClaims::new(&context, CronScope::Node, "shared", "key".to_owned()));
        for (pod, due, expected, why) in [
            (0, 1000, true, "first"),
            (1, 1000, false, "taken"),
            (1, 1010, true, "next"),
            (0, 1005, false, "late"),
            (0, 100, true, "the clock was set back"),
        ] {
            assert_eq!(pods[pod].claim(due).await, expected, "{why}");
        }

        let other_trigger = CronClaims::new(&context, CronScope::Node, "shared", "other".to_owned());
        assert!(other_trigger.claim(100).await);
    }

    #[tokio::test]
    async fn only_the_previous_winner_continues_without_the_store() {
        let container = FakeContainer::new("");
        let context = Context::new(Arc::clone(&container) as _);
        let [winner, loser] = ["winner", "loser"]
            .map(|node| CronClaims::new(&context, CronScope::Application, node, "key".to_owned()));
        loser.node.lock().has_lost = true;

        assert!(winner.claim(1).await);
        assert!(!loser.claim(1).await);
        assert!(container.last_line.borrow().starts_with("failed to claim a cron event"));

        // Later runs do not wait for the store.
        let unreachable = || std::future::pending::<bool>().boxed();
        assert_eq!(winner.decide(unreachable()).now_or_never(), Some(true));
        assert_eq!(loser.decide(unreachable()).now_or_never(), None);
    }
}
