//! Runs a function until one run has seen a consistent state, and commits that run.
//!
//! Reads by several requests may show a state that never existed. Whatever follows from them, be it a result,
//! an error, a panic or a refused request, reaches the caller only after one transaction has confirmed them.

use std::{
    collections::BTreeSet,
    future::poll_fn,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    pin::pin,
    sync::Arc,
    task::Poll,
};

use quoring_api::error::Outcome;

use super::{
    outside::MAX_SPOILED_RUNS,
    rivalry::Rivalry,
    source::Source,
    tx::{Run, Tx},
};
use crate::{
    Client, Consistency, Error, FailedItem, LockGuard, Lost, Transaction,
    calls::{Call, SCOPE, Scope},
};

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
    /// All runs share the client's [timeout](crate::Builder::timeout), at which the function is dropped. The
    /// error is [`Error::is_precondition_failed`] if conflicts have used the time up, and otherwise
    /// [`Error::is_transient`]. A commit that has begun gets a timeout of its own to learn its outcome, and
    /// otherwise is [`Error::may_have_been_applied`].
    ///
    /// Functions of one client take turns if one writes what the other reads. The timeout does not count the
    /// wait behind calls that get through, but one from [`Client::with_timeout`] counts the wait for a turn.
    ///
    /// A write through a client, in the function's own task, may change what the function has read. Once such
    /// writes have spoiled three runs, the call ends with a conflict that names the cell.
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
        let (outer, runs) = Scope::current().map(|around| (around.call, around.runs)).unzip();
        let call = Arc::new(Call::new(self.timeout(), !self.has_own_timeout, outer));
        let own =
            Arc::new(Scope { call: Arc::clone(&call), runs: runs.unwrap_or_default(), is_transaction: true });
        let mut client = self.with_consistency(Consistency::Linearizable);
        client.scope = Some(Arc::clone(&own));
        let mut rivalry = Rivalry::new(&self.lines, &call);
        let (mut source, mut has_writes, mut spoiled_runs) = (Source::default(), false, 0);
        let mut keys = BTreeSet::new();
        loop {
            rivalry.begin_run();
            if rivalry.conflicts > 0 {
                let Some(fetched) = call.within(Box::pin(source.fetch_again(&client, has_writes))).await
                else {
                    break;
                };
                source = fetched?;
            }
            let mut run = Run { source, ..Run::default() };
            (run.outside.keys, run.outside.is_forbidden) = (keys, spoiled_runs == MAX_SPOILED_RUNS);
            let tx = Ending(Tx::begin(client.clone(), run));
            let mut scope = Scope { is_transaction: false, ..Scope::clone(&own) };
            scope.runs.push(Arc::new(tx.0.clone()));
            let mut running = pin!(async { function(tx.0.clone()).await });
            let caught =
                poll_fn(|context| match catch_unwind(AssertUnwindSafe(|| running.as_mut().poll(context))) {
                    Ok(poll) => poll.map(Ok),
                    Err(panic) => Poll::Ready(Err(panic)),
                });
            let Some(result) = call.within(SCOPE.scope(scope, caught)).await else { break };
            let has_succeeded = matches!(result, Ok(Ok(_)));
            let mut run = tx.0.end();
            has_writes = !run.writes.is_empty();
            if !has_succeeded || run.failure.is_some() || rivalry.before_commit(&run.reads, &run.writes).await
            {
                let error = match Box::pin(client.conclude(&mut run, has_succeeded, fence)).await {
                    Ok(()) => {
                        // A function that refuses a sold-out order moves its line on, too.
                        rivalry.turn.is_served = true;
                        return result.unwrap_or_else(|panic| resume_unwind(panic));
                    }
                    Err(error) if error.may_have_been_applied() => Some(error),
                    Err(error) if fence.is_some() && error.failed() == Some(FailedItem::Condition(0)) => {
                        Some(Error::lease_lost(error.server(), Lost::Released))
                    }
                    Err(error) => Some(error).filter(|error| !error.is_outdated()),
                };
                if let Some(error) = error {
                    rivalry.turn.is_served = !error.is_passing();
                    return Err(error.into());
                }
            }
            drop(result);
            if let Some(most) = run.outside.most_runs() {
                spoiled_runs += 1;
                if spoiled_runs >= most {
                    rivalry.turn.is_served = true;
                    return Err(Error::spoiled(self.server(), run.outside.explain()).into());
                }
            }
            keys = run.outside.keys;
            // A write through the client would outdate what was fetched before the run, and fail each commit.
            source = if has_writes && run.outside.has_any { Source::default() } else { run.source };
            if !Box::pin(rivalry.after_conflict(run.reads, run.writes)).await {
                break;
            }
        }
        Err(Error::out_of_time(self.server(), self.timeout(), rivalry.conflicts, rivalry.has_met_outage())
            .into())
    }

    /// Commits a run, or else confirms its reads. A conflict is [`Error::is_precondition_failed`].
    async fn conclude(
        &self,
        run: &mut Run,
        has_succeeded: bool,
        fence: Option<&LockGuard>,
    ) -> Result<(), Error> {
        let (reads, writes, mut failure) = (&run.reads, &mut run.writes, run.failure.take());
        // A node names the first condition that fails, and a conflict must not hide a lost lock.
        let conditions =
            || reads.add_conditions(fence.into_iter().fold(Transaction::new(), Transaction::if_held));
        if has_succeeded && failure.is_none() && !writes.is_empty() {
            let commit = writes.take_operations().into_iter().fold(conditions(), Transaction::then);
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
