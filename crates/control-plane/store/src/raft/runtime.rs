//! openraft's async runtime: tokio, with randomness that simulations can seed.
//!
//! A task derives its seed from the task that spawned it, so its random numbers do not depend on other tasks.
//! Without a seed, the thread's generator is used.

use std::{cell::Cell, fmt, future::Future, io, time::Duration};

use futures::FutureExt;
use openraft::{AsyncRuntime, OptionalSend, rt::deterministic_rng::DeterministicRng};

/// openraft's tokio runtime. Only this path to it is deprecated, not the type.
type Tokio = openraft::impls::TokioRuntime;
type Seeded = DeterministicRng<Tokio>;

tokio::task_local! {
    static SEED: Cell<u64>;
}

/// Runs `future`, and whatever it spawns through openraft, with randomness from `seed`.
pub(crate) async fn seeded<F: Future>(seed: u64, future: F) -> F::Output {
    SEED.scope(Cell::new(seed), future).await
}

/// The next number of this task's sequence, if it has one.
fn next_seeded() -> Option<u64> {
    SEED.try_with(|seed| {
        // SplitMix64.
        let next = seed.get().wrapping_add(0x9e37_79b9_7f4a_7c15);
        seed.set(next);
        let mixed = (next ^ (next >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    })
    .ok()
}

/// A random number, from the task's seeded sequence if it has one.
pub(crate) fn random() -> u64 {
    next_seeded().unwrap_or_else(rand::random)
}

/// tokio with seedable randomness.
pub(crate) struct Runtime(Tokio);

impl fmt::Debug for Runtime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Runtime")
    }
}

impl AsyncRuntime for Runtime {
    type JoinError = <Tokio as AsyncRuntime>::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = <Tokio as AsyncRuntime>::JoinHandle<T>;
    type Sleep = <Tokio as AsyncRuntime>::Sleep;
    type Instant = <Tokio as AsyncRuntime>::Instant;
    type TimeoutError = <Tokio as AsyncRuntime>::TimeoutError;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = <Tokio as AsyncRuntime>::Timeout<R, T>;
    type ThreadLocalRng = <Seeded as AsyncRuntime>::ThreadLocalRng;
    type Mpsc = <Tokio as AsyncRuntime>::Mpsc;
    type Watch = <Tokio as AsyncRuntime>::Watch;
    type Oneshot = <Tokio as AsyncRuntime>::Oneshot;
    type Mutex<T: OptionalSend + 'static> = <Tokio as AsyncRuntime>::Mutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        match next_seeded() {
            Some(seed) => Tokio::spawn(SEED.scope(Cell::new(seed), future)),
            None => Tokio::spawn(future),
        }
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        Tokio::sleep(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        Tokio::sleep_until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(
        duration: Duration,
        future: F,
    ) -> Self::Timeout<R, F> {
        Tokio::timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
        deadline: Self::Instant,
        future: F,
    ) -> Self::Timeout<R, F> {
        Tokio::timeout_at(deadline, future)
    }

    fn is_panic(error: &Self::JoinError) -> bool {
        Tokio::is_panic(error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        // This is how to construct openraft's generator type from a seed.
        let generator = Seeded::scope(random(), async { Seeded::thread_rng() });
        generator.now_or_never().unwrap_or_else(|| unreachable!("the future never awaits"))
    }

    fn new(threads: usize) -> Self {
        Self(Tokio::new(threads))
    }

    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        self.0.block_on(future)
    }

    fn spawn_blocking<F, T>(work: F) -> impl Future<Output = Result<T, io::Error>> + Send
    where
        F: FnOnce() -> T + Send + 'static,
        T: Send + 'static,
    {
        Tokio::spawn_blocking(work)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn numbers() -> Vec<u64> {
        let mut numbers = vec![random(), random()];
        numbers.push(Runtime::spawn(async { random() }).await.unwrap());
        numbers.push(random());
        numbers
    }

    #[tokio::test]
    async fn rng_is_deterministic_only_when_seeded() {
        assert_eq!(seeded(7, numbers()).await, seeded(7, numbers()).await);
        assert_ne!(seeded(7, numbers()).await, seeded(8, numbers()).await);
        assert_ne!(numbers().await, numbers().await);
    }
}
