//! Drains a container's inbound connections before it stops.
//!
//! Routing stops asynchronously, on every node. So a container accepts connections until they stop arriving, and then
//! refuses them, which clients can safely retry elsewhere.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

/// Routing is assumed to have stopped when no connection has arrived for this long.
const QUIET_PERIOD: Duration = Duration::from_millis(500);
/// How long connections are accepted at most. A Service without other endpoints never stops routing to a pod.
const ACCEPT_PERIOD_MAX: Duration = Duration::from_secs(5);

/// The connections to a container from outside its pod, including those in a listen backlog.
#[derive(Debug, Default)]
pub(crate) struct Inbound {
    state: watch::Sender<State>,
    is_refusing: AtomicBool,
    /// Whether the container has ever accepted a connection. If not, its backlog is not worth waiting for.
    is_serving: AtomicBool,
}

#[derive(Debug, Default, Clone, Copy)]
struct State {
    open: usize,
    last_accepted: Option<Instant>,
}

/// Counts a connection as open until dropped.
#[derive(Debug)]
pub(crate) struct Accepted(Arc<Inbound>);

impl Inbound {
    /// Stops accepting connections, and waits until all are closed. Returns immediately if there were none recently.
    pub(crate) async fn drain(&self) {
        if !self.is_serving.load(Ordering::Relaxed) {
            self.is_refusing.store(true, Ordering::Relaxed);
            return;
        }
        self.accept_until_quiet().await;
        self.is_refusing.store(true, Ordering::Relaxed);
        // This fails only if the sender is dropped, and `self` owns it.
        let _ = self.state.subscribe().wait_for(|state| state.open == 0).await;
    }

    /// Waits until routing is assumed to have stopped, for a container that closes its connections itself. An open
    /// connection might be about to carry a request, so it counts as one that has just arrived.
    pub(crate) async fn wait_until_unrouted(&self) {
        if self.is_serving.load(Ordering::Relaxed) {
            let is_connected = self.state.borrow().open > 0;
            if is_connected {
                tokio::time::sleep(QUIET_PERIOD).await;
            }
            self.accept_until_quiet().await;
        }
    }

    async fn accept_until_quiet(&self) {
        let deadline = Instant::now() + ACCEPT_PERIOD_MAX;
        let quiet_at = || self.state.borrow().last_accepted.map(|at| deadline.min(at + QUIET_PERIOD));
        while let Some(until) = quiet_at().filter(|until| *until > Instant::now()) {
            sleep_until(until).await;
        }
    }

    pub(crate) fn is_refusing(&self) -> bool {
        self.is_refusing.load(Ordering::Relaxed)
    }

    pub(crate) fn set_serving(&self) {
        self.is_serving.store(true, Ordering::Relaxed);
    }

    pub(crate) fn accept(self: &Arc<Self>) -> Accepted {
        self.state.send_modify(|state| {
            *state = State { open: state.open + 1, last_accepted: Some(Instant::now()) }
        });
        Accepted(Arc::clone(self))
    }
}

impl Drop for Accepted {
    fn drop(&mut self) {
        self.0.state.send_modify(|state| state.open -= 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn accepts_until_quiet_and_waits_for_open_connections() {
        let inbound = Arc::new(Inbound::default());
        let began = Instant::now();
        let open = inbound.accept();
        inbound.set_serving();
        let clients = async {
            while !inbound.is_refusing() {
                drop(inbound.accept());
                tokio::time::sleep(QUIET_PERIOD / 3).await;
            }
            assert!((ACCEPT_PERIOD_MAX..ACCEPT_PERIOD_MAX + QUIET_PERIOD).contains(&began.elapsed()));
            sleep_until(began + 2 * ACCEPT_PERIOD_MAX).await;
            drop(open);
        };
        let drained = async {
            inbound.drain().await;
            began.elapsed()
        };
        assert_eq!(tokio::join!(drained, clients).0, 2 * ACCEPT_PERIOD_MAX);
    }

    #[tokio::test(start_paused = true)]
    async fn idle_connection_delays_but_does_not_block_a_handled_stop() {
        let inbound = Arc::new(Inbound::default());
        let _open = inbound.accept();
        inbound.set_serving();
        tokio::time::sleep(ACCEPT_PERIOD_MAX).await;
        let began = Instant::now();
        inbound.wait_until_unrouted().await;
        assert_eq!(began.elapsed(), QUIET_PERIOD);
        assert!(!inbound.is_refusing());
    }
}
