//! Decides which module compiles next.
//!
//! Modules queue by size, so that large ones do not block small ones. A namespace has one place in each queue, so
//! however many modules it submits, another namespace waits for at most one of them.

use coracle_util::fair::{Turn, Turns};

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
    /// Waits until `namespace` may compile `code_bytes`.
    pub(crate) async fn wait(&self, namespace: &str, code_bytes: usize) -> Turn {
        self.0[QUEUE_BYTES_MAX.partition_point(|max| *max < code_bytes)].wait(namespace).await
    }
}

#[cfg(test)]
mod tests {
    use futures::poll;

    use super::*;

    #[tokio::test]
    async fn namespaces_take_turns_and_sizes_are_independent() {
        let queue = CompileQueue::default();
        let first = queue.wait("busy", 1).await;
        let mut second = Box::pin(queue.wait("busy", 1));
        let mut other = Box::pin(queue.wait("other", 1));
        assert!(poll!(&mut second).is_pending() && poll!(&mut other).is_pending());
        drop(queue.wait("busy", 2 << 20).await);
        drop(first);
        assert!(poll!(&mut second).is_pending() && poll!(&mut other).is_ready());
    }
}
