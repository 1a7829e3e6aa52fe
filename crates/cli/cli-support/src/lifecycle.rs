//! The start, serve and stop sequence of every command that runs components in the foreground.

use std::future::{pending, ready};
use std::pin::pin;
use std::time::Duration;

use anyhow::{Context as _, Result};
use coracle_util::supervised::Supervised;
use coracle_util::tasks::{Tasks, stop_deadline};
use futures::future::LocalBoxFuture;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

/// Runs a component until shutdown is requested.
pub struct Foreground<S> {
    /// Completes when shutdown is requested.
    pub shutdown: S,
    /// How long startup may continue after a shutdown request, so that the component can be stopped in order.
    /// After that, startup is canceled.
    pub start_grace: Duration,
}

impl<S: Future<Output = Result<()>>> Foreground<S> {
    /// Runs until `shutdown` completes, without a grace period for startup.
    pub fn until(shutdown: S) -> Self {
        Self { shutdown, start_grace: Duration::ZERO }
    }

    /// Starts a component and calls `on_ready`, which returns a task to run alongside it. Stops the component
    /// when shutdown is requested, the task completes, or anything fails.
    pub async fn run<C: Supervised<Error = anyhow::Error>, T: Future<Output = Result<()>>>(
        self,
        start: impl Future<Output = Result<C>>,
        on_ready: impl FnOnce(&C) -> Result<T>,
    ) -> Result<()> {
        let mut shutdown = pin!(self.shutdown);
        let mut start = pin!(start);
        let mut component = tokio::select! {
            biased;
            requested = &mut shutdown => {
                if let Ok(Ok(component)) = tokio::time::timeout(self.start_grace, start).await {
                    component.shut_down().await;
                }
                return requested;
            }
            started = &mut start => started?,
        };
        let result = match on_ready(&component) {
            Ok(task) => tokio::select! {
                biased;
                requested = shutdown => requested,
                error = component.failure() => Err(error),
                completed = task => completed,
            },
            Err(error) => Err(error),
        };
        component.shut_down().await;
        result
    }
}

/// Waits for a shutdown signal or for a task to exit, then stops the tasks. Signals are handled from this call on.
pub fn until_stopped(tasks: Tasks, stop: CancellationToken) -> impl Future<Output = Result<()>> {
    Foreground::until(shutdown_signal()).run(ready(Ok(TaskGroup { tasks, stop })), |_| Ok(pending()))
}

/// Waits for SIGINT or SIGTERM. The handlers are installed by this call, not by the first poll: a command calls it
/// before it prints that it is ready, since a script may signal it immediately afterward.
pub fn shutdown_signal() -> impl Future<Output = Result<()>> {
    let terminate = signal(SignalKind::terminate()).context("failed to listen for SIGTERM");
    let interrupt = signal(SignalKind::interrupt()).context("failed to listen for SIGINT");
    async move {
        let mut terminate = terminate?;
        let mut interrupt = interrupt?;
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
        Ok(())
    }
}

/// Tasks and the token that stops them.
struct TaskGroup {
    tasks: Tasks,
    stop: CancellationToken,
}

impl Supervised for TaskGroup {
    type Error = anyhow::Error;

    fn failure(&mut self) -> LocalBoxFuture<'_, anyhow::Error> {
        Box::pin(async { self.tasks.first_exit().await.into() })
    }

    fn shut_down(self) -> LocalBoxFuture<'static, ()> {
        self.stop.cancel();
        self.tasks.join_or_abort(stop_deadline())
    }
}

#[cfg(test)]
mod tests {
    use std::future::Pending;

    use super::*;

    fn idle(stop: &CancellationToken) -> TaskGroup {
        TaskGroup { tasks: Tasks::default(), stop: stop.clone() }
    }

    #[tokio::test]
    async fn stops_component_when_ready_callback_fails() {
        let stop = CancellationToken::new();
        let on_ready = |_: &TaskGroup| -> Result<Pending<_>> { anyhow::bail!("disk full") };
        let result = Foreground::until(pending()).run(ready(Ok(idle(&stop))), on_ready).await;
        assert_eq!(result.unwrap_err().to_string(), "disk full");
        assert!(stop.is_cancelled());
    }

    #[tokio::test(start_paused = true)]
    async fn shutdown_waits_for_startup_only_during_grace_period() {
        for (grace_s, is_stopped) in [(0, false), (10, true)] {
            let stop = CancellationToken::new();
            let start = async {
                tokio::time::sleep(Duration::from_secs(5)).await;
                Ok(idle(&stop))
            };
            let foreground =
                Foreground { shutdown: ready(Ok(())), start_grace: Duration::from_secs(grace_s) };
            foreground.run(start, |_| Ok(pending())).await.unwrap();
            assert_eq!(stop.is_cancelled(), is_stopped);
        }
    }
}
