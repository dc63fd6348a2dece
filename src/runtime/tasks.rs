//! Sets of tasks that have an owner, who ends them together.
//!
//! A set catches no panic and restarts nothing. The program's panic hook ends the process, as for any task.

use tokio::task::JoinHandle;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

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
        // Boxed, or each future around it would have room for it once more.
        let (owner, task) = (self.owner, self.cancelled.clone().run_until_cancelled_owned(Box::pin(task)));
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
