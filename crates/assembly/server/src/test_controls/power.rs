//! Simulated power switches for a cluster's nodes. Tests flip them, and the node tasks react.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use coracle_util::clock::Clock;
use jiff::Timestamp;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// The power switches of all nodes, by name. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct NodePowerStates(Arc<Mutex<HashMap<String, NodePower>>>);

/// One node's power state, shared between its task and the test controls.
#[derive(Debug, Clone)]
pub struct NodePower(Arc<watch::Sender<PowerState>>);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PowerState {
    Starting,
    /// Its kubelet has reported the node Ready.
    On,
    Stopping,
    Off {
        since: Timestamp,
    },
}

impl NodePowerStates {
    /// Registers a switch for a node that is about to start.
    pub fn add(&self, name: String) -> NodePower {
        let power = NodePower(Arc::new(watch::Sender::new(PowerState::Starting)));
        self.lock().insert(name, power.clone());
        power
    }

    /// Removes the switch of a node that has stopped for good.
    pub fn remove(&self, name: &str) {
        self.lock().remove(name);
    }

    /// Whether this process runs a node of this name.
    #[must_use]
    pub fn contains(&self, name: &str) -> bool {
        self.lock().contains_key(name)
    }

    pub(crate) fn get(&self, name: &str) -> Option<NodePower> {
        self.lock().get(name).cloned()
    }

    /// The names of the nodes that are off, sorted.
    pub(crate) fn powered_off(&self) -> Vec<String> {
        let all = self.lock();
        let off = all
            .iter()
            .filter(|(_, power)| matches!(*power.0.borrow(), PowerState::Stopping | PowerState::Off { .. }));
        let mut names: Vec<String> = off.map(|(name, _)| name.clone()).collect();
        names.sort_unstable();
        names
    }

    /// Returns a node's last heartbeat time, corrected for clock jumps: a node that is on would have kept
    /// renewing its Lease.
    pub(crate) fn last_heartbeat(&self, name: &str, heard_at: Timestamp, clock: &Clock) -> Timestamp {
        match self.get(name).map(|power| *power.0.borrow()) {
            None => heard_at,
            Some(PowerState::Off { since }) => since,
            Some(_) => clock.last_jump().map_or(heard_at, |jump| heard_at.max(jump)),
        }
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<String, NodePower>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl NodePower {
    /// Powers the node off and waits until it has stopped.
    pub(crate) async fn turn_off(&self) {
        self.transition(|state| matches!(state, PowerState::Starting | PowerState::On), PowerState::Stopping);
        self.until(|state| state != PowerState::Stopping).await;
    }

    /// Powers the node on and waits until it is Ready or turned off again.
    pub(crate) async fn turn_on(&self) {
        self.until(|state| state != PowerState::Stopping).await;
        self.transition(|state| matches!(state, PowerState::Off { .. }), PowerState::Starting);
        self.started().await;
    }

    /// Waits until the node is no longer starting.
    pub async fn started(&self) {
        self.until(|state| state != PowerState::Starting).await;
    }

    /// Marks the node as on once `ready` completes, and returns when it is turned off.
    pub async fn run_until_turned_off(&self, ready: impl Future<Output = ()>) {
        let mark_ready = async {
            ready.await;
            self.transition(|state| state == PowerState::Starting, PowerState::On);
            std::future::pending::<()>().await;
        };
        tokio::select! {
            () = mark_ready => {}
            () = self.until(|state| state == PowerState::Stopping) => {}
        }
    }

    /// Marks the node as off and waits. Returns `true` if it is turned on before `stop`.
    pub async fn wait_for_restart(&self, clock: &Clock, stop: &CancellationToken) -> bool {
        self.0.send_replace(PowerState::Off { since: clock.now() });
        stop.run_until_cancelled(self.until(|state| !matches!(state, PowerState::Off { .. }))).await.is_some()
    }

    fn transition(&self, from: impl Fn(PowerState) -> bool, to: PowerState) {
        self.0.send_if_modified(|state| from(*state) && std::mem::replace(state, to) != to);
    }

    async fn until(&self, condition: impl Fn(PowerState) -> bool) {
        // The sender lives as long as `self`.
        let _ = self.0.subscribe().wait_for(|state| condition(*state)).await;
    }
}
