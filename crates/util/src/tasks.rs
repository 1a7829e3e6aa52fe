//! Named long-running tasks, monitored for early exit and awaited at shutdown.

use std::future::Future;
use std::time::Duration;

use futures::FutureExt as _;
use tokio::task::JoinSet;
use tokio::time::Instant;

/// Shutdown timeout for everything except the store's final flush, so that the process exits within five
/// seconds of SIGTERM.
const STOP_TIMEOUT: Duration = Duration::from_secs(4);

/// Returns the deadline for a shutdown that starts now. Components that stop in sequence share one deadline.
#[must_use]
pub fn stop_deadline() -> Instant {
    Instant::now() + STOP_TIMEOUT
}

/// A set of component tasks, none of which should exit before shutdown.
#[derive(Debug, Default)]
pub struct Tasks {
    set: JoinSet<(&'static str, anyhow::Result<()>)>,
}

impl Tasks {
    /// Spawns `task` as the component `name`.
    pub fn spawn<F, E>(&mut self, name: &'static str, task: F)
    where
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: Into<anyhow::Error>,
    {
        // An async block would store `task` twice. Boxed, so that tokio's task code is compiled once.
        self.set.spawn(task.map(move |result| (name, result.map_err(Into::into))).boxed());
    }

    /// Waits until a component exits and returns an error naming it. Never completes if the set is empty.
    pub async fn first_exit(&mut self) -> anyhow::Error {
        match self.set.join_next().await {
            None => std::future::pending().await,
            Some(Ok((name, Ok(())))) => anyhow::anyhow!("{name} stopped unexpectedly"),
            Some(Ok((name, Err(error)))) => error.context(format!("{name} failed")),
            Some(Err(join)) => anyhow::anyhow!("a component panicked: {join}"),
        }
    }

    /// Aborts all components immediately.
    pub async fn abort(mut self) {
        self.set.shutdown().await;
    }

    /// Waits until `deadline` for the already cancelled components, then aborts the rest. Errors are logged.
    pub async fn join_or_abort(mut self, deadline: Instant) {
        let all = async {
            while let Some(result) = self.set.join_next().await {
                match result {
                    Ok((_, Ok(()))) => {}
                    Ok((name, Err(error))) => tracing::warn!("{name} while stopping: {error:#}"),
                    Err(join) => tracing::warn!("a component panicked while stopping: {join}"),
                }
            }
        };
        if tokio::time::timeout_at(deadline, all).await.is_err() {
            tracing::warn!("some components did not stop in time");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_first_end_names_the_component_and_the_cause() {
        let mut tasks = Tasks::default();
        tasks.spawn("steady", std::future::pending::<anyhow::Result<()>>());
        tasks.spawn("weak", async { Err(anyhow::anyhow!("no disk")) });
        let error = tasks.first_exit().await;
        assert_eq!(format!("{error:#}"), "weak failed: no disk");
    }

    #[tokio::test]
    async fn finish_drops_what_does_not_stop() {
        let mut tasks = Tasks::default();
        tasks.spawn("stuck", std::future::pending::<anyhow::Result<()>>());
        tasks.join_or_abort(Instant::now() + Duration::from_millis(10)).await;
    }
}
