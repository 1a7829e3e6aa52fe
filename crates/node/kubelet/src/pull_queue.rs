//! Limits concurrent image pulls, so that slow ones do not block the others.
//!
//! A pull from the cluster registry may need hours on a slow link. When it times out, it queues again and resumes
//! instead of failing. Other registries are not trusted to make progress.

use std::time::{Duration, Instant};

use coracle_util::fair::Turns;
use tokio::sync::Semaphore;

/// The prefix of the images in the cluster registry.
pub(crate) const CLUSTER_REGISTRY_PREFIX: &str = "coracle.local/";
/// Maximum concurrent image pulls; further ones queue.
const CONCURRENT_PULLS_MAX: usize = 5;
/// How many of those one namespace can have, so that its slow registry does not block the others.
const NAMESPACE_PULLS_MAX: usize = 3;
/// How often a pull queues again before its timeout is reported, in case the runtime hangs.
const REQUEUES_MAX: usize = 100;

/// The pulls of one node.
pub(crate) struct PullQueue {
    namespaces: Turns,
    /// Keeps replicas from using all turns of their namespace to wait for one download.
    images: Turns,
}

impl Default for PullQueue {
    fn default() -> Self {
        Self {
            namespaces: Turns::new(CONCURRENT_PULLS_MAX, NAMESPACE_PULLS_MAX),
            images: Turns::new(Semaphore::MAX_PERMITS, 1),
        }
    }
}

impl PullQueue {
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
