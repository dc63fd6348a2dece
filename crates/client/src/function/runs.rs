//! Runs a function until one run has seen a consistent state, and commits that run.
//!
//! Reads by several requests may show a state that never existed. Whatever follows from them, be it a result,
//! an error, a panic or a refused request, reaches the caller only after one transaction has confirmed them.

use std::{
    future::poll_fn,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    pin::pin,
    task::Poll,
};

use quoring_api::error::Outcome;
use tokio::time::{Instant, timeout_at};

use super::{
    rivalry::Rivalry,
    source::Source,
    tx::{Run, Tx},
};
use crate::{Client, Error, FailedItem, LockGuard, Lost, Transaction};

/// Ends a run even if its call is cancelled.
struct Ending(Tx);

impl Drop for Ending {
    fn drop(&mut self) {
        self.0.end();
    }
}

/// # Transaction functions
impl Client {
    /// Runs a function as one strictly serializable transaction. Its writes are applied if it returns `Ok`.
    /// After a conflict it runs again, so it should have no effects except through its [`Tx`].
    ///
    /// A run may see an inconsistent state, but its result, error or panic then does not reach the caller. If
    /// a call of the `Tx` fails, the caller gets that error, whatever the function makes of it.
    ///
    /// All runs share the client's [timeout](crate::Builder::timeout), at which the function is dropped. If
    /// it has had conflicts, the error is [`Error::is_precondition_failed`]. A commit that has begun gets a
    /// timeout of its own to learn its outcome, and otherwise is [`Error::may_have_been_applied`].
    ///
    /// Functions of one client that change what they both read take turns. The timeout does not count the
    /// wait behind functions that get through. Use `tokio::time::timeout` for a fixed deadline.
    ///
    /// ```no_run
    /// # use quoring_client::{Client, Error, Key, ListOptions, Names};
    /// async fn book(client: &Client, guest: &str) -> Result<bool, Error> {
    ///     client.transact_with(|tx| async move {
    ///         let has_room = tx.list_keys(&ListOptions::new(&Names::prefix("room/7/"))).await?.len() < 5;
    ///         if has_room {
    ///             tx.put(Key::Flat(&format!("room/7/{guest}")), "booked".into())?;
    ///         }
    ///         Ok(has_room)
    ///     })
    ///     .await
    /// }
    /// ```
    pub async fn transact_with<T, E, F>(&self, function: impl FnMut(Tx) -> F) -> Result<T, E>
    where
        E: From<Error>,
        F: Future<Output = Result<T, E>>,
    {
        self.run_function(None, function).await
    }

    async fn run_function<T, E, F>(
        &self,
        fence: Option<&LockGuard>,
        mut function: impl FnMut(Tx) -> F,
    ) -> Result<T, E>
    where
        E: From<Error>,
        F: Future<Output = Result<T, E>>,
    {
        let mut rivalry = Rivalry::new(&self.lines, Instant::now() + self.timeout());
        let (mut source, mut has_writes) = (Source::default(), false);
        loop {
            if rivalry.conflicts > 0 {
                rivalry.began = Instant::now();
                let Ok(fetched) =
                    timeout_at(rivalry.deadline, Box::pin(source.fetch_again(self, has_writes))).await
                else {
                    break;
                };
                source = fetched?;
            }
            let tx = Ending(Tx::begin(self, source));
            let mut running = pin!(async { function(tx.0.clone()).await });
            let caught = poll_fn(|context| {
                let poll = AssertUnwindSafe(|| running.as_mut().poll(context));
                match rivalry.turn.running(|| catch_unwind(poll)) {
                    Ok(poll) => poll.map(Ok),
                    Err(panic) => Poll::Ready(Err(panic)),
                }
            });
            let Ok(result) = timeout_at(rivalry.deadline, caught).await else { break };
            let has_succeeded = matches!(result, Ok(Ok(_)));
            let mut run = tx.0.end();
            let contested = run.reads.changed_by(&run.writes);
            has_writes = !run.writes.is_empty();
            let mut failed = None;
            if !has_succeeded || run.failure.is_some() || rivalry.may_commit(&contested).await {
                let concluded = Box::pin(self.conclude(&mut run, has_succeeded, fence)).await;
                rivalry.turn.is_served = concluded.as_ref().err().is_none_or(Error::is_refused);
                match concluded {
                    Ok(()) => return result.unwrap_or_else(|panic| resume_unwind(panic)),
                    Err(error) if error.may_have_been_applied() => return Err(error.into()),
                    Err(error) if fence.is_some() && error.failed() == Some(FailedItem::Condition(0)) => {
                        return Err(Error::lease_lost(error.server(), Lost::Released).into());
                    }
                    Err(error) if error.is_precondition_failed() => {
                        if let Some(FailedItem::Condition(index)) = error.failed() {
                            failed = run.reads.subject(index - usize::from(fence.is_some()));
                        }
                    }
                    Err(error) => return Err(error.into()),
                }
            }
            drop((result, run.reads, run.writes));
            source = run.source;
            if !Box::pin(rivalry.after_conflict(failed, contested, has_writes)).await {
                break;
            }
        }
        Err(Error::out_of_time(self.server(), self.timeout(), rivalry.conflicts).into())
    }

    /// Commits a run, or else confirms its reads. A conflict is [`Error::is_precondition_failed`].
    async fn conclude(
        &self,
        run: &mut Run,
        has_succeeded: bool,
        fence: Option<&LockGuard>,
    ) -> Result<(), Error> {
        let (reads, writes, mut failure) = (&run.reads, std::mem::take(&mut run.writes), run.failure.take());
        // A node names the first condition that fails, and a conflict must not hide a lost lock.
        let conditions =
            || reads.add_conditions(fence.into_iter().fold(Transaction::new(), Transaction::if_held));
        if has_succeeded && failure.is_none() && !writes.is_empty() {
            let commit = writes.into_operations().into_iter().fold(conditions(), Transaction::then);
            match self.transact(&commit).await {
                Ok(_) => return Ok(()),
                // The shard records this verdict under the commit's key, so it holds for every attempt.
                Err(error)
                    if error.failed().is_some() && (error.is_precondition_failed() || error.is_refused()) =>
                {
                    return Err(error.with_outcome(Outcome::None));
                }
                Err(error) => failure = Some(error),
            }
        }
        let needs_no_proof = failure.as_ref().is_some_and(|error| {
            error.is_precondition_failed() || error.may_have_been_applied() || error.is_passing()
        });
        // One request reads at one instant. A lock that is still held was held at that instant, too.
        if !needs_no_proof && run.source.answers() > 1 {
            self.transact(&conditions()).await?;
        } else if !needs_no_proof && let Some(fence) = fence {
            self.transact(&Transaction::new().if_held(fence)).await?;
        }
        failure.map_or(Ok(()), Err)
    }
}

impl LockGuard {
    /// Works as [`Client::transact_with`], with the further condition that the lock is still held. If it is
    /// not, nothing is applied, and the error is [`Error::is_gone`], even for a function that only reads.
    pub async fn transact_with<T, E, F>(&self, function: impl FnMut(Tx) -> F) -> Result<T, E>
    where
        E: From<Error>,
        F: Future<Output = Result<T, E>>,
    {
        self.lease().check_process()?;
        self.client.run_function(Some(self), function).await
    }
}
