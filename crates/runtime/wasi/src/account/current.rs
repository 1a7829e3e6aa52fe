//! The account of the container that the current task works for.

use std::sync::Arc;

use futures::future::BoxFuture;

use super::Account;

tokio::task_local! {
    static CURRENT: Arc<Account>;
}

impl Account {
    /// The account of the enclosing [`Self::scope`].
    pub(crate) fn current() -> Option<Arc<Self>> {
        CURRENT.try_with(Arc::clone).ok()
    }

    /// Charges the blocking jobs that `work` starts to this account. The caller charges for `work` itself.
    pub(crate) fn scope<F: Future>(self: &Arc<Self>, work: F) -> impl Future<Output = F::Output> + use<F> {
        CURRENT.scope(Arc::clone(self), work)
    }

    /// Runs a task on behalf of a guest, within the container's CPU limit.
    pub(crate) async fn run_task<T>(self: Arc<Self>, task: BoxFuture<'static, T>) -> T {
        // wasmtime spawns some futures for WASI 0.2 that it polls with the guest for WASI 0.3.
        let is_charged = CURRENT.try_with(|_| ()).is_ok();
        if is_charged { task.await } else { self.scope(self.cpu.run_task(task)).await }
    }
}
