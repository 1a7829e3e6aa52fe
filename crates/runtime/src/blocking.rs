//! Runs operations on the blocking pool as one type of task. Tokio compiles its task machinery again for
//! each type of closure and result, and guests' file operations have dozens.

use std::any::Any;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use wasmtime_wasi::runtime::AbortOnDropJoinHandle;

/// Queues `operation` immediately. If it panics, so does the task that awaits it.
pub(crate) fn spawn_blocking<T: Send + 'static>(
    operation: impl FnOnce() -> T + Send + 'static,
) -> BlockingTask<T> {
    let job = TypedJob { operation: Some(operation), output: None::<T> };
    BlockingTask { task: spawn_job(Box::new(job)), output: PhantomData }
}

/// Resolves to an operation's output. Dropping it cancels an operation that has not started.
pub(crate) struct BlockingTask<T> {
    task: AbortOnDropJoinHandle<Box<dyn Job>>,
    output: PhantomData<fn() -> T>,
}

impl<T: 'static> Future for BlockingTask<T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<T> {
        let mut job = ready!(Pin::new(&mut self.task).poll(cx));
        let output = job.output().downcast_mut::<Option<T>>().and_then(Option::take);
        Poll::Ready(output.expect("a completed job has an output"))
    }
}

fn spawn_job(mut job: Box<dyn Job>) -> AbortOnDropJoinHandle<Box<dyn Job>> {
    wasmtime_wasi::runtime::spawn_blocking(move || {
        job.run();
        job
    })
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
