//! Limits the concurrent image pulls of each namespace. There is no common limit, because a registry decides how long a
//! pull holds its turn. The runtime limits unpacking.
//!
//! A pull from the cluster registry may need hours on a slow link. When it times out, it queues again and resumes
//! instead of failing. Other registries are not trusted to make progress.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use coracle_util::fair::Turns;
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};

/// The prefix of the images in the cluster registry.
pub(crate) const CLUSTER_REGISTRY_PREFIX: &str = "coracle.local/";
/// Maximum concurrent image pulls of a namespace; further ones queue.
const NAMESPACE_PULLS_MAX: usize = 3;
/// How often a pull queues again before its timeout is reported, in case the runtime hangs.
const REQUEUES_MAX: usize = 100;

/// The pulls of one node.
pub(crate) struct PullQueue {
    namespaces: Turns,
    /// Keeps replicas from using all turns of their namespace to wait for one download.
    images: Turns,
    /// The namespaces whose pulls have failed for lack of disk space, until their unused images are collected.
    out_of_space: Mutex<BTreeSet<String>>,
    has_out_of_space: Notify,
}

impl Default for PullQueue {
    fn default() -> Self {
        Self {
            namespaces: Turns::new(Semaphore::MAX_PERMITS, NAMESPACE_PULLS_MAX),
            images: Turns::new(Semaphore::MAX_PERMITS, 1),
            out_of_space: Mutex::default(),
            has_out_of_space: Notify::new(),
        }
    }
}

impl PullQueue {
    /// Records that a pull for `namespace` has failed for lack of disk space.
    pub(crate) fn report_out_of_space(&self, namespace: String) {
        self.out_of_space.lock().insert(namespace);
        self.has_out_of_space.notify_one();
    }

    /// Waits for such reports, and returns their namespaces. Cancel safe.
    pub(crate) async fn next_out_of_space(&self) -> BTreeSet<String> {
        self.has_out_of_space.notified().await;
        std::mem::take(&mut self.out_of_space.lock())
    }

    /// Calls `pull` in its turn. Returns the result and the duration, excluding time spent queued.
    pub(crate) async fn run<T, E, F: Future<Output = Result<T, E>>>(
        &self,
        namespace: &str,
        image: &str,
        pull: impl Fn() -> F,
        is_timeout: fn(&E) -> bool,
    ) -> Result<(T, Duration), E> {
        let (mut requeues, _image_turn) = if image.starts_with(CLUSTER_REGISTRY_PREFIX) {
            (REQUEUES_MAX, Some(self.images.wait(&format!("{namespace}/{image}")).await))
        } else {
            (0, None)
        };
        let mut took = Duration::ZERO;
        loop {
            let _turn = self.namespaces.wait(namespace).await;
            let started_at = Instant::now();
            let outcome = pull().await;
            took += started_at.elapsed();
            match outcome {
                Err(error) if requeues > 0 && is_timeout(&error) => requeues -= 1,
                outcome => return outcome.map(|reply| (reply, took)),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use futures::future::select_all;

    use super::*;

    // Threat model: Image pulls and external name lookups; Slow registries
    #[tokio::test]
    async fn slow_registries_of_other_namespaces_take_no_turns() {
        let queue = PullQueue::default();
        let stall = |namespace| {
            Box::pin(queue.run(namespace, "slow.test/app", pending::<Result<(), ()>>, |()| false))
        };
        let mut slow = select_all(["a", "b", "c"].repeat(NAMESPACE_PULLS_MAX).into_iter().map(stall));
        assert!(futures::poll!(&mut slow).is_pending());

        let other = queue.run("team", "coracle.local/app", || ready(Ok::<(), ()>(())), |()| false);
        assert!(futures::poll!(Box::pin(other)).is_ready());
    }

    #[tokio::test(start_paused = true)]
    async fn slow_pulls_leave_turns_for_others() {
        let replicas = ["coracle.local/a"; 3];
        let distinct = ["coracle.local/a", "coracle.local/b", "coracle.local/c"];
        for (images, waited_s) in [(replicas, 0), (distinct, 900)] {
            let queue = PullQueue::default();
            let started_at = tokio::time::Instant::now();
            let pull = || tokio::time::timeout(Duration::from_secs(900), pending::<()>());
            let slow = images.map(|image| Box::pin(queue.run("team", image, pull, |_| true)));
            tokio::select! {
                biased;
                _ = select_all(slow) => panic!("a slow pull failed"),
                _ = queue.run("team", "coracle.local/small", || ready(Ok::<(), ()>(())), |()| false) => {}
            }
            assert_eq!(started_at.elapsed().as_secs(), waited_s);
        }
    }
}
