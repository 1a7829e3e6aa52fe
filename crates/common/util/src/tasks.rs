//! Named long-running tasks, monitored for early exit and awaited at shutdown.

use std::future::Future;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio::task::{JoinError, JoinSet};
use tokio::time::Instant;

/// Shutdown timeout for everything except the store's final flush, so that the process exits within five
/// seconds of SIGTERM.
const STOP_TIMEOUT: Duration = Duration::from_secs(4);

/// The error of any component.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Why a component exited before shutdown.
#[derive(Debug, thiserror::Error)]
pub enum TaskError {
    /// The named component returned without an error.
    #[error("{0} stopped unexpectedly")]
    Stopped(&'static str),
    /// The named component returned an error.
    #[error("{0} failed")]
    Failed(&'static str, #[source] BoxError),
    /// A component panicked.
    #[error("a component panicked: {0}")]
    Panicked(JoinError),
}

/// Returns the deadline for a shutdown that starts now. Components that stop in sequence share one deadline.
#[must_use]
pub fn stop_deadline() -> Instant {
    Instant::now() + STOP_TIMEOUT
}

/// A set of component tasks, none of which should exit before shutdown.
#[derive(Debug, Default)]
pub struct Tasks {
    set: JoinSet<(&'static str, Result<(), BoxError>)>,
}

impl Tasks {
    /// Spawns `task` as the component `name`.
    pub fn spawn<F, E>(&mut self, name: &'static str, task: F)
    where
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: Into<BoxError>,
    {
        // An async block would store `task` twice.
        self.spawn_boxed(name, Box::pin(task.map(|result| result.map_err(Into::<BoxError>::into))));
    }

    /// Not generic, so that tokio's task code is compiled once for all components.
    fn spawn_boxed(&mut self, name: &'static str, task: BoxFuture<'static, Result<(), BoxError>>) {
        self.set.spawn(task.map(move |result| (name, result)));
    }

    /// Waits until a component exits and returns an error naming it. Never completes if the set is empty.
    pub async fn first_exit(&mut self) -> TaskError {
        match self.set.join_next().await {
            None => std::future::pending().await,
            Some(Ok((name, Ok(())))) => TaskError::Stopped(name),
            Some(Ok((name, Err(error)))) => TaskError::Failed(name, error),
            Some(Err(join)) => TaskError::Panicked(join),
        }
    }

    /// Aborts all components immediately.
    pub async fn abort(mut self) {
        self.set.shutdown().await;
    }

    /// Waits until `deadline` for the already cancelled components, then aborts the rest. Errors are logged.
    pub fn join_or_abort(self, deadline: Instant) -> BoxFuture<'static, ()> {
        Box::pin(self.join_or_abort_inner(deadline))
    }

    async fn join_or_abort_inner(mut self, deadline: Instant) {
        let all = async {
            while let Some(result) = self.set.join_next().await {
                match result {
                    Ok((_, Ok(()))) => {}
                    Ok((name, Err(error))) => tracing::warn!(error = &*error, "{name} failed while stopping"),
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
    async fn first_exit_reports_component_and_cause() {
        let mut tasks = Tasks::default();
        tasks.spawn("steady", std::future::pending::<Result<(), BoxError>>());
        tasks.spawn("weak", async { Err("no disk") });
        let error = tasks.first_exit().await;
        assert!(matches!(error, TaskError::Failed("weak", cause) if cause.to_string() == "no disk"));
    }

    #[tokio::test]
    async fn aborts_tasks_after_deadline() {
        let mut tasks = Tasks::default();
        tasks.spawn("stuck", std::future::pending::<Result<(), BoxError>>());
        tasks.join_or_abort(Instant::now() + Duration::from_millis(10)).await;
    }
}
