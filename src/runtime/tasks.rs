//! Starts tasks: alone, on a blocking thread, or in a set whose owner ends them together.
//!
//! The compiler copies all of tokio's task code for each type of task. The functions here box their work, so
//! that hundreds of tasks share a few copies, and the build is shorter. Code that starts a task for each
//! request calls tokio directly, which saves that allocation.
//!
//! A set catches no panic and restarts nothing. The program's panic hook ends the process, as for any task.

use std::any::Any;

use futures_util::{FutureExt as _, TryFutureExt as _, future::BoxFuture};
use tokio::{
    sync::oneshot,
    task::{JoinError, JoinHandle},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

/// Starts a task that has no owner.
pub(crate) fn spawn<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(task.boxed())
}

/// Starts work on a thread that may block. The work runs to its end, even if nobody awaits its result.
pub(crate) fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> impl Future<Output = Result<T, JoinError>> + Send {
    // Nearly every caller has another type of result, so the result is boxed too.
    let work: Box<dyn FnOnce() -> Box<dyn Any + Send> + Send> = Box::new(move || Box::new(work()));
    tokio::task::spawn_blocking(work).map_ok(|result| *result.downcast().expect("the work has returned a T"))
}

/// Starts work that may never end, such as a read from a network file system. A runtime that stops waits for
/// its blocking threads, but not for this one. The receiver fails if no thread could be started.
pub(crate) fn detach<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> oneshot::Receiver<T> {
    let (done, result) = oneshot::channel();
    drop(std::thread::Builder::new().spawn(move || drop(done.send(work()))));
    result
}

/// The tasks of one owner. Clones are the same set, and dropping one ends no task.
#[derive(Clone)]
pub(crate) struct Tasks {
    owner: &'static str,
    running: TaskTracker,
    cancelled: CancellationToken,
}

impl Tasks {
    pub(crate) fn new(owner: &'static str) -> Self {
        Self { owner, running: TaskTracker::new(), cancelled: CancellationToken::new() }
    }

    /// Starts a task. Its result is `None` if it was cancelled. In a cancelled set it does not even begin.
    pub(crate) fn spawn<T: Send + 'static>(
        &self,
        name: &'static str,
        task: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<Option<T>> {
        self.spawn_boxed(name, task.boxed())
    }

    fn spawn_boxed<T: Send + 'static>(
        &self,
        name: &'static str,
        task: BoxFuture<'static, T>,
    ) -> JoinHandle<Option<T>> {
        let (owner, task) = (self.owner, self.cancelled.clone().run_until_cancelled_owned(task));
        self.running.spawn(async move {
            let result = task.await;
            if result.is_none() {
                tracing::debug!(owner, name, "cancel a task");
            }
            result
        })
    }

    /// Drops every task at the `await` where it stands, and waits until all are gone. Work that a task has
    /// passed to a blocking thread runs to its end.
    pub(crate) async fn cancel(&self) {
        self.cancelled.cancel();
        self.running.close();
        self.running.wait().await;
    }
}

#[cfg(test)]
mod tests {
    use std::{future::pending, sync::Arc};

    use super::*;

    #[tokio::test]
    async fn blocking_work_returns_its_result_and_runs_without_being_awaited() {
        assert_eq!(spawn_blocking(|| vec![1, 2]).await.unwrap(), [1, 2]);
        let (sender, receiver) = tokio::sync::oneshot::channel();
        drop(spawn_blocking(move || sender.send(3)));
        assert_eq!(receiver.await.unwrap(), 3);
    }

    #[tokio::test]
    async fn cancelling_ends_the_tasks_of_one_set_for_good() {
        let (tasks, others, held) = (Tasks::new("a"), Tasks::new("b"), Arc::new(()));
        assert_eq!(tasks.spawn("short", async { 1 }).await.unwrap(), Some(1));
        let holder = held.clone();
        let endless = tasks.spawn("endless", async move {
            let _holder = holder;
            pending::<()>().await;
        });
        tokio::task::yield_now().await;
        tasks.cancel().await;
        assert_eq!(Arc::strong_count(&held), 1);
        assert_eq!(endless.await.unwrap(), None);
        assert_eq!(tasks.spawn("late", async { 2 }).await.unwrap(), None);
        assert_eq!(others.spawn("other", async { 3 }).await.unwrap(), Some(3));
    }
}
