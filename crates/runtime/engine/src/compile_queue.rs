//! Decides which module compiles next.
//!
//! Modules queue by size, so that large ones do not block small ones. A namespace has one place in each queue, so
//! however many modules it submits, another namespace waits for at most one of them. A module that several
//! namespaces need gets the first of their turns, so none can delay it by requesting it first.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use coracle_images::Digest;
use coracle_util::fair::{Turn, Turns};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::sync::watch;

/// The largest code size, in bytes, that compiles within a second or two.
pub(crate) const SMALL_BYTES_MAX: usize = 1 << 20;
/// The largest code size, in bytes, of each queue but the last. Each runs one compiler, which uses all cores.
const QUEUE_BYTES_MAX: [usize; 2] = [SMALL_BYTES_MAX, 32 << 20];

/// The queues of one process.
#[derive(Debug)]
pub(crate) struct CompileQueue([Turns; QUEUE_BYTES_MAX.len() + 1]);

impl Default for CompileQueue {
    fn default() -> Self {
        Self(std::array::from_fn(|_| Turns::new(1, 1)))
    }
}

impl CompileQueue {
    /// The queue of modules with `code_bytes`.
    pub(crate) fn for_size(&self, code_bytes: usize) -> &Turns {
        &self.0[QUEUE_BYTES_MAX.partition_point(|max| *max < code_bytes)]
    }
}

/// The demand for each module that is being loaded.
#[derive(Default)]
pub(crate) struct Demands(Mutex<HashMap<Digest, Weak<Demand>>>);

/// The namespaces that have requested a module since its load began.
#[derive(Default)]
pub(crate) struct Demand(watch::Sender<Vec<String>>);

impl Demands {
    /// Adds `namespace` to the demand for `module`, which lasts while any result of this function exists.
    pub(crate) fn add(&self, module: Digest, namespace: &str) -> Arc<Demand> {
        let mut demands = self.0.lock();
        let demand = demands.get(&module).and_then(Weak::upgrade).unwrap_or_else(|| {
            demands.retain(|_, demand| demand.strong_count() > 0);
            let demand = Arc::default();
            demands.insert(module, Arc::downgrade(&demand));
            demand
        });
        if !demand.0.borrow().iter().any(|known| known == namespace) {
            demand.0.send_modify(|namespaces| namespaces.push(namespace.to_owned()));
        }
        demand
    }
}

impl Demand {
    /// Waits for the first turn of any of the namespaces, including those that are added meanwhile.
    pub(crate) async fn wait(&self, turns: &Turns) -> Turn {
        let mut namespaces = self.0.subscribe();
        let mut waits = FuturesUnordered::new();
        loop {
            let added = namespaces.borrow_and_update()[waits.len()..].to_vec();
            for namespace in added {
                waits.push(async move { turns.wait(&namespace).await });
            }
            tokio::select! {
                Some(turn) = waits.next() => return turn,
                _ = namespaces.changed() => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::poll;

    use super::*;

    // Threat model: Job CPU time; Hostile compilation
    #[tokio::test]
    async fn namespaces_take_turns_and_sizes_are_independent() {
        let queue = CompileQueue::default();
        let first = queue.for_size(1).wait("busy").await;
        let mut second = Box::pin(queue.for_size(1).wait("busy"));
        let mut other = Box::pin(queue.for_size(1).wait("other"));
        assert!(poll!(&mut second).is_pending() && poll!(&mut other).is_pending());
        drop(queue.for_size(2 << 20).wait("busy").await);
        drop(first);
        assert!(poll!(&mut second).is_pending() && poll!(&mut other).is_ready());
    }

    // Threat model: Hostile compilation
    #[tokio::test]
    async fn another_namespace_cannot_delay_a_module_by_requesting_it_first() {
        let turns = Turns::new(1, 1);
        let demands = Demands::default();
        let module = Digest::of(b"popular");
        let running = turns.wait("attacker").await;
        let mut backlog = Box::pin(turns.wait("attacker"));
        assert!(poll!(&mut backlog).is_pending());

        let demand = demands.add(module, "attacker");
        let mut popular = Box::pin(demand.wait(&turns));
        assert!(poll!(&mut popular).is_pending());
        demands.add(module, "victim");
        assert!(poll!(&mut popular).is_pending());

        drop(running);
        assert!(poll!(&mut backlog).is_pending());
        assert!(poll!(&mut popular).is_ready());
    }
}
