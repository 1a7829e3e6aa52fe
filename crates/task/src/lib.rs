//! Spawns boxed tasks, because tokio's task code is compiled again for each type of future or closure.
//!
//! The box is one more allocation, so a task for each request should go to tokio directly.

use futures::FutureExt as _;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

/// Like [`tokio::spawn`], but discards the output.
pub fn spawn(task: impl Future + Send + 'static) -> JoinHandle<()> {
    tokio::spawn(task.map(|_| ()).boxed())
}

/// Like [`spawn`], on `runtime`.
pub fn spawn_on(runtime: &Handle, task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    runtime.spawn(task.boxed())
}

/// Like [`tokio::task::spawn_blocking`].
pub fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    let work: Box<dyn FnOnce() -> T + Send> = Box::new(work);
    tokio::task::spawn_blocking(work)
}
