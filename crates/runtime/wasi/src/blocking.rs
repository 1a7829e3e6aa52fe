//! Runs operations on the blocking pool as one type of task. Tokio compiles its task machinery again for
//! each type of closure and result, and guests' file operations have dozens.
//!
//! An operation counts against the CPU limit of the [current](Account::current) container.

use std::any::Any;
use std::sync::Arc;

use crate::account::Account;

/// Runs `operation`. If it panics, so does the caller. Dropping the future cancels an operation that has not started.
pub(crate) async fn spawn_blocking<T: Send + 'static>(operation: impl FnOnce() -> T + Send + 'static) -> T {
    let mut job = run_job(Box::new(TypedJob { operation: Some(operation), output: None::<T> })).await;
    job.output().downcast_mut::<Option<T>>().and_then(Option::take).expect("a completed job has an output")
}

/// Charges `operation` to the current container. Callers that cannot await [`spawn_blocking`] pass the result to
/// the blocking pool themselves.
pub(crate) fn charged<T>(operation: impl FnOnce() -> T) -> impl FnOnce() -> T {
    let account = Account::current();
    let work = account.as_ref().map(|account| account.track_work());
    move || {
        let _work = work;
        let Some(account) = account else { return operation() };
        let _running = account.pod().threads.running.token();
        account.pod().job_monitor.run(&account, operation)
    }
}

async fn run_job(mut job: Box<dyn Job>) -> Box<dyn Job> {
    let mut permit = None;
    if let Some(account) = Account::current() {
        permit = Arc::clone(&account.pod().threads.permits).acquire_owned().await.ok();
        account.cpu().wait_for_quota().await;
    }
    wasmtime_wasi::runtime::spawn_blocking(charged(move || {
        // The operation continues if its guest is killed.
        let _permit = permit;
        job.run();
        job
    }))
    .await
}

/// Carries an operation to the pool and its output back, in one allocation.
trait Job: Send {
    fn run(&mut self);
    fn output(&mut self) -> &mut dyn Any;
}

struct TypedJob<F, T> {
    operation: Option<F>,
    output: Option<T>,
}

impl<F: FnOnce() -> T + Send, T: Send + 'static> Job for TypedJob<F, T> {
    fn run(&mut self) {
        self.output = self.operation.take().map(|operation| operation());
    }

    fn output(&mut self) -> &mut dyn Any {
        &mut self.output
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn abandoned_job_is_awaited_and_charged() {
        let account = Arc::new(Account::new(0, Arc::default()));
        let (start, started) = oneshot::channel();
        let (finish, finished) = oneshot::channel();
        let job = spawn_blocking(move || {
            start.send(()).unwrap();
            finished.blocking_recv().unwrap()
        });
        tokio::select! {
            () = account.scope(job) => panic!("the job finished early"),
            _ = started => {}
        }
        assert!(account.pod().wait_for_host_calls().now_or_never().is_none());
        finish.send(()).unwrap();
        account.pod().wait_for_host_calls().await;
        assert!(!account.cpu().used().is_zero());
    }
}
