//! Simulated power switches for a cluster's nodes. Tests flip them, and the node tasks react.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use coracle_util::clock::Clock;
use jiff::Timestamp;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// The power switches of all nodes, by name. Clones share them.
#[derive(Debug, Clone, Default)]
pub(crate) struct Switches(Arc<Mutex<HashMap<String, Switch>>>);

/// One node's power state, shared between its task and the test controls.
#[derive(Debug, Clone)]
pub(crate) struct Switch(Arc<watch::Sender<Power>>);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Power {
    Starting,
    /// Its kubelet has reported the node Ready.
    On,
    Stopping,
    Off {
        since: Timestamp,
    },
}

impl Switches {
    /// Registers a switch for a node that is about to start.
    pub(crate) fn add(&self, name: String) -> Switch {
        let switch = Switch(Arc::new(watch::Sender::new(Power::Starting)));
        self.lock().insert(name, switch.clone());
        switch
    }

    pub(crate) fn get(&self, name: &str) -> Option<Switch> {
        self.lock().get(name).cloned()
    }

    /// The names of the nodes that are off, sorted.
    pub(crate) fn powered_off(&self) -> Vec<String> {
        let all = self.lock();
        let off = all
            .iter()
            .filter(|(_, switch)| matches!(*switch.0.borrow(), Power::Stopping | Power::Off { .. }));
        let mut names: Vec<String> = off.map(|(name, _)| name.clone()).collect();
        names.sort_unstable();
        names
    }

    /// Returns a node's last heartbeat time, corrected for clock jumps: a node that is on would have kept
    /// renewing its Lease.
    pub(crate) fn last_heartbeat(&self, name: &str, heard_at: Timestamp, clock: &Clock) -> Timestamp {
        match self.get(name).map(|switch| *switch.0.borrow()) {
            None => heard_at,
            Some(Power::Off { since }) => since,
            Some(_) => clock.last_jump().map_or(heard_at, |jump| heard_at.max(jump)),
        }
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<String, Switch>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Switch {
    /// Powers the node off and waits until it has stopped.
    pub(crate) async fn turn_off(&self) {
        self.transition(|power| matches!(power, Power::Starting | Power::On), Power::Stopping);
        self.until(|power| power != Power::Stopping).await;
    }

    /// Powers the node on and waits until it is Ready or turned off again.
    pub(crate) async fn turn_on(&self) {
        self.until(|power| power != Power::Stopping).await;
        self.transition(|power| matches!(power, Power::Off { .. }), Power::Starting);
        self.started().await;
    }

    /// Waits until the node is no longer starting.
    pub(crate) async fn started(&self) {
        self.until(|power| power != Power::Starting).await;
    }

    /// Marks the node as on once `ready` completes, and returns when it is turned off.
    pub(crate) async fn run_until_turned_off(&self, ready: impl Future<Output = ()>) {
        let mark_ready = async {
            ready.await;
            self.transition(|power| power == Power::Starting, Power::On);
            std::future::pending::<()>().await;
        };
        tokio::select! {
            () = mark_ready => {}
            () = self.until(|power| power == Power::Stopping) => {}
        }
    }

    /// Marks the node as off and waits. Returns `true` if it is turned on before `stop`.
    pub(crate) async fn wait_for_restart(&self, clock: &Clock, stop: &CancellationToken) -> bool {
        self.0.send_replace(Power::Off { since: clock.now() });
        stop.run_until_cancelled(self.until(|power| !matches!(power, Power::Off { .. }))).await.is_some()
    }

    fn transition(&self, from: impl Fn(Power) -> bool, to: Power) {
        self.0.send_if_modified(|power| from(*power) && std::mem::replace(power, to) != to);
    }

    async fn until(&self, condition: impl Fn(Power) -> bool) {
        // The sender lives as long as `self`.
        let _ = self.0.subscribe().wait_for(|power| condition(*power)).await;
    }
}
