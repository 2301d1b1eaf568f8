//! Spawns Tokio tasks with their types erased.
//!
//! Tokio compiles its task machinery again for every type of future or closure that is spawned, which adds up to a
//! large share of the daemon's build time. These functions box the work first, so it is compiled once for each of them.
//! Panics and cancellation behave as in Tokio.

use std::any::Any;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::FutureExt as _;
use tokio::task::{JoinError, JoinHandle};
use tokio_util::sync::CancellationToken;

type AnyOutput = Box<dyn Any + Send>;

/// Like [`tokio::spawn`], for a task without a result.
pub(crate) fn spawn(task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    tokio::spawn(task.boxed())
}

/// Spawns a task that is dropped when `stop` is cancelled.
pub(crate) fn spawn_until(
    stop: &CancellationToken,
    task: impl Future<Output = ()> + Send + 'static,
) {
    let task = stop.clone().run_until_cancelled_owned(task.boxed());
    spawn(task.map(drop));
}

/// Like [`tokio::spawn`], for a task with a result.
pub(crate) fn spawn_with_output<T: Send + 'static>(
    task: impl Future<Output = T> + Send + 'static,
) -> Task<T> {
    let task = task.map(|output| Box::new(output) as AnyOutput);
    Task(tokio::spawn(task.boxed()), PhantomData)
}

/// Like [`tokio::task::spawn_blocking`].
pub(crate) fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Task<T> {
    let work: Box<dyn FnOnce() -> AnyOutput + Send> = Box::new(|| Box::new(work()));
    Task(tokio::task::spawn_blocking(work), PhantomData)
}

/// Resolves to a task's result. As with a [`JoinHandle`], dropping it detaches the task.
pub(crate) struct Task<T>(JoinHandle<AnyOutput>, PhantomData<fn() -> T>);

impl<T: 'static> Future for Task<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let downcast = |output: AnyOutput| *output.downcast().expect("the task returns a `T`");
        self.0.poll_unpin(context).map_ok(downcast)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn results_and_panics_reach_the_caller() {
        assert_eq!(spawn_blocking(|| "done").await.unwrap(), "done");
        assert_eq!(spawn_with_output(async { 7 }).await.unwrap(), 7);
        let panicked = spawn_blocking::<()>(|| panic!("expected")).await;
        assert!(panicked.unwrap_err().is_panic());
    }
}
