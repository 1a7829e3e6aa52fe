//! Decides which replica of an application handles a run of a cron trigger.
//!
//! Every replica has a timer, and claims each run that is due. The pods on a node decide in memory, since they share a
//! process. The winner then competes with other nodes, by a compare-and-swap in the cluster's key-value store.
//!
//! While that store fails, a node cannot know what the others do. An ordinary node handles no run that it has not won, so
//! each happens at most once. An autonomous node continues if it won the previous run, so that its schedule works offline.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use coracle_util::backoff::Backoff;
use coracle_util::budget::{Budget, Resource};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::time::Instant;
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
/// How long a node that requires a server repeats a failed claim, which covers a server's restart. Then it skips the run.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(300);
const RETRY_DELAY_MIN: Duration = Duration::from_secs(1);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(10);

/// The state of each trigger in this process, by workload and key.
static NODE_STATES: Mutex<BTreeMap<[String; 2], Weak<Mutex<NodeState>>>> = Mutex::new(BTreeMap::new());

/// Which replicas share a schedule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CronScope {
    /// All pods of the application.
    Application {
        /// Whether this node handles only the runs that the cluster's store has granted to it.
        requires_server: bool,
    },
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
        let CronScope::Application { requires_server } = self.scope else { return true };
        // Pods that cannot open the store have no way to agree, even with a server.
        if requires_server && let Ok(store) = self.container.open_cluster_store(STORE) {
            let claim = Claim::new(due);
            let budget = self.container.budget();
            let submit = || claim.submit(&*store, &self.key, budget).boxed();
            return self.wait_for_store(&submit).await;
        }

        let claim =
            claim_in_cluster(Arc::clone(&self.container), Arc::clone(&self.node), self.key.clone(), due);
        self.decide(Box::pin(claim)).await
    }

    /// Repeats a claim until the store decides it, or [`CLAIM_TIMEOUT`] has passed.
    async fn wait_for_store<'a>(
        &self,
        submit: &(dyn Fn() -> BoxFuture<'a, Result<bool, Error>> + Sync + '_),
    ) -> bool {
        let deadline = Instant::now() + CLAIM_TIMEOUT;
        let mut backoff = Backoff::new(RETRY_DELAY_MIN, RETRY_DELAY_MAX);
        loop {
            match submit().await {
                Ok(has_won) => return has_won,
                Err(_) if Instant::now() < deadline => {}
                Err(error) => {
                    self.container
                        .log(format!("failed to claim a cron event, so this node skips it: {error}\n"));
                    return false;
                }
            }
            backoff.sleep().await;
        }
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
        Ok(store) => Claim::new(due).submit(&*store, &key, container.budget()).await,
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

/// One node's claim on a run.
struct Claim {
    due: i64,
    /// Its value in the store.
    value: Vec<u8>,
}

impl Claim {
    fn new(due: i64) -> Self {
        Self { due, value: format!("{due} {:016x}", rand::random::<u64>()).into_bytes() }
    }

    /// Returns whether this claim has won. It can be submitted again after a failure.
    async fn submit(&self, store: &dyn Store, key: &str, budget: &Budget) -> Result<bool, Error> {
        let mut memory = budget.empty(Resource::Memory);
        let mut failure = Error::other("too many conflicts");
        for attempt in 0..=SWAPS_MAX {
            let current = store.get(key, &mut memory).await?;
            // A swap that failed may have taken effect.
            if current.as_ref() == Some(&self.value) {
                return Ok(true);
            }
            let last = current.as_deref().and_then(due_of);
            if last.is_some_and(|last| covers(last, self.due, CLUSTER_AHEAD_SECONDS_MAX)) {
                return Ok(false);
            }
            if attempt == SWAPS_MAX {
                break;
            }

            match store.swap(key, current, self.value.clone()).await {
                Ok(true) => return Ok(true),
                Ok(false) => {}
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }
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
        let scope = CronScope::Application { requires_server: false };
        let [winner, loser] =
            ["winner", "loser"].map(|node| CronClaims::new(&context, scope, node, "key".to_owned()));
        loser.node.lock().has_lost = true;

        assert!(winner.claim(1).await);
        assert!(!loser.claim(1).await);
        assert!(container.last_line.borrow().starts_with("failed to claim a cron event"));

        // Later runs do not wait for the store.
        let unreachable = || std::future::pending::<bool>().boxed();
        assert_eq!(winner.decide(unreachable()).now_or_never(), Some(true));
        assert_eq!(loser.decide(unreachable()).now_or_never(), None);
    }

    #[tokio::test(start_paused = true)]
    async fn ordinary_node_handles_only_the_runs_that_it_has_won() {
        let container = FakeContainer::new("");
        let context = Context::new(Arc::clone(&container) as _);
        let scope = CronScope::Application { requires_server: true };
        let claims = CronClaims::new(&context, scope, "ordinary", "key".to_owned());

        for (outage_seconds, has_won, expected) in [(0, false, false), (60, true, true), (3600, true, false)]
        {
            let end = Instant::now() + Duration::from_secs(outage_seconds);
            let submit = || {
                let result =
                    if Instant::now() < end { Err(Error::Other("offline".to_owned())) } else { Ok(has_won) };
                std::future::ready(result).boxed()
            };
            assert_eq!(claims.wait_for_store(&submit).await, expected, "{outage_seconds}");
        }
        assert!(container.last_line.borrow().contains("this node skips it"));
    }
}
