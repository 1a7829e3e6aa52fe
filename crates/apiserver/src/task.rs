//! Spawns long-lived tasks.

use futures::future::BoxFuture;
use tokio::task::JoinHandle;

/// Spawns `task` boxed, so that tokio's task code is compiled once and not for each future.
pub(crate) fn spawn(task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    let task: BoxFuture<'static, ()> = Box::pin(task);
    tokio::spawn(task)
}
