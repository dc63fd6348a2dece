//! Joins commands that wait for a group into entries while earlier entries are in flight.
//!
//! Batches grow with the load: with one client, each command is an entry of its own; with many, the commands
//! that arrived during the last round go together. [`batching`] decides when to propose the next entry.

mod batching;
pub(super) mod timer;
mod timing;

use std::{
    collections::VecDeque,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use futures_util::FutureExt as _;
use openraft::{
    async_runtime::watch::WatchReceiver as _,
    errors::{ClientWriteError, ForwardReason},
};
use parking_lot::Mutex;
use quoring_api::{
    command::{EntryTime, Timestamp},
    error::Error,
    format::ClusterVersion,
    ids::{GroupId, NodeId},
};
use raft_store::{Store, types::OnComplete};
use tokio::{
    sync::{Notify, oneshot},
    task::unconstrained,
    time::{Instant, timeout_at},
};

use self::{
    batching::{BatchPolicy, Decision},
    timer::{OnExpiry, TimerQueue},
};
use super::{
    early::{Announcer, Offer},
    entry,
    machine::Rules,
    types::{MetricsReceiver, Raft, WriteResult, voter_sets},
};
use crate::{
    cluster::peer::Links,
    runtime::{
        clock::Clock,
        memory::budgets::PROPOSAL_BUDGET,
        metrics::latency,
        trace::{self, Timer},
    },
};

/// Maximum number of commands per group that wait to be proposed.
const MAX_WAITING_COMMANDS: usize = 16_384;

/// Maximum number of commands in one entry.
const MAX_COMMANDS_PER_ENTRY: usize = 1024;

/// Maximum bytes of commands in one entry; a single larger command is an entry of its own.
const MAX_BYTES_PER_ENTRY: usize = 1 << 20;

/// Proposes commands to a group; cheap to clone.
///
/// There is no task. Waiting commands are proposed by the call that adds one, by the completion of an entry,
/// or by the linger timer, whichever finds that it is time.
#[derive(Clone)]
pub(super) struct Proposer(Arc<Inner>);

/// What a proposer gets from its group.
pub(super) struct ProposerContext<'a> {
    pub(super) store: &'a Store,
    pub(super) clock: &'a Arc<Clock>,
    pub(super) links: &'a Arc<Links>,
    pub(super) announcer: &'a Arc<Announcer>,
    pub(super) timers: Arc<TimerQueue>,
}

struct Inner {
    group: GroupId,
    raft: Raft,
    store: Store,
    metrics: MetricsReceiver,
    timers: Arc<TimerQueue>,
    clock: Arc<Clock>,
    links: Arc<Links>,
    rules: Arc<dyn Rules>,
    announcer: Arc<Announcer>,
    /// A copy of what the policy says, which each write reads without the lock.
    has_waiting_rounds: AtomicBool,
    /// The last confirmed timestamp whose entry is applied, and that entry's term. A timestamp that was only
    /// proposed does not count, as it may never have entered the log; nor does one of another term.
    confirmed: Mutex<Option<(u64, Timestamp)>>,
    queue: Mutex<Queue>,
    /// Signals that the last entry in flight has ended during a [`Hold`].
    drained: Notify,
}

#[derive(Default)]
struct Queue {
    /// Ordered by number.
    waiting: VecDeque<Proposal>,
    waiting_bytes: usize,
    next_number: u64,
    policy: BatchPolicy,
    /// The timer that is set for lingering commands.
    timer: Option<Instant>,
    /// The number of [`Hold`]s that exist.
    holds: usize,
    proposed_commands: u64,
    proposed_bytes: u64,
}

struct Proposal {
    number: u64,
    command: Bytes,
    offer: Option<Offer>,
    queued: Instant,
    deadline: Instant,
    reply: oneshot::Sender<Result<Bytes, Error>>,
    /// Set if the request is timed.
    timeline: Option<Timer>,
}

impl Proposer {
    /// Creates a proposer for a group.
    pub(super) fn new(
        group: GroupId,
        raft: Raft,
        rules: Arc<dyn Rules>,
        context: ProposerContext<'_>,
    ) -> Self {
        Self(Arc::new(Inner {
            group,
            metrics: raft.metrics(),
            raft,
            store: context.store.clone(),
            timers: context.timers,
            clock: context.clock.clone(),
            links: context.links.clone(),
            rules,
            announcer: context.announcer.clone(),
            has_waiting_rounds: AtomicBool::new(false),
            confirmed: Mutex::default(),
            queue: Mutex::default(),
            drained: Notify::new(),
        }))
    }

    pub(super) fn has_waiting_rounds(&self) -> bool {
        self.0.has_waiting_rounds.load(Relaxed)
    }

    /// Waits until no entry is in flight, or until the deadline. Commands stay in the queue from now on, for
    /// as long as the result lives.
    pub(super) async fn drain(&self, deadline: Instant) -> Hold {
        self.0.queue.lock().holds += 1;
        let hold = Hold(self.0.clone());
        let drained = self.0.drained.notified();
        if !self.0.queue.lock().policy.is_idle() {
            // The caller goes on either way.
            let _ = timeout_at(deadline, drained).await;
        }
        hold
    }

    /// Returns the number of commands proposed so far, and their bytes.
    pub(super) fn proposed(&self) -> (u64, u64) {
        let queue = self.0.queue.lock();
        (queue.proposed_commands, queue.proposed_bytes)
    }

    /// Proposes a command and waits for its reply. After the deadline, either the command never enters the
    /// log ([`Error::Unavailable`]) or its outcome is [`Error::Unknown`].
    pub(super) async fn propose(
        &self,
        command: Bytes,
        offer: Option<Offer>,
        deadline: Instant,
    ) -> Result<Bytes, Error> {
        let (reply, answer) = oneshot::channel();
        let timeline = trace::timer();
        let queued = Instant::now();
        let number = {
            let mut queue = self.0.queue.lock();
            // A command that is larger than the budget may wait alone.
            if queue.waiting.len() >= MAX_WAITING_COMMANDS
                || queue.waiting_bytes > PROPOSAL_BUDGET.bytes().saturating_sub(command.len())
            {
                return Err(Error::Busy("commands waiting for this shard".into()));
            }
            let number = queue.next_number;
            queue.next_number += 1;
            queue.waiting_bytes += command.len();
            queue.waiting.push_back(Proposal {
                number,
                command,
                offer,
                queued,
                deadline,
                reply,
                timeline: timeline.clone(),
            });
            number
        };
        self.0.submit();
        let answer = timeout_at(deadline, answer).await;
        if let Some(timeline) = timeline {
            timing::ended(&timeline, &self.0.store, self.0.group);
        }
        match answer {
            Ok(Ok(result)) => result,
            // The group stopped with the command still in its queue or in flight, and it is not known which.
            Ok(Err(_)) => Err(Error::Unknown("the replica stopped before it replied".into())),
            // A command that is still waiting never enters the log: `next_batch` drops those past their
            // deadline.
            Err(_) if self.0.is_waiting(number) => Err(timed_out()),
            Err(_) => Err(Error::Unknown("the write was proposed, but not confirmed in time".into())),
        }
    }
}

impl OnExpiry for Inner {
    fn wake(self: Arc<Self>) {
        self.submit();
    }
}

impl Inner {
    fn is_waiting(&self, number: u64) -> bool {
        self.queue.lock().waiting.binary_search_by_key(&number, |proposal| proposal.number).is_ok()
    }

    /// Proposes waiting commands for as long as the batch policy allows it.
    fn submit(self: &Arc<Self>) {
        while let Some((mut joined, bytes)) = self.next_batch() {
            let Some(stamp) = self.stamp() else {
                let why = "the clocks of most replicas do not confirm the time of this shard's leader";
                for proposal in joined {
                    respond(proposal, Err(Error::Unavailable(why.into())));
                }
                self.queue.lock().policy.ended(bytes);
                continue;
            };
            let active = self.links.cluster_version().unwrap_or(ClusterVersion::FIRST);
            let term = self.metrics.borrow_watched().current_term;
            let prelude = self.rules.prelude(active, term, stamp.at);
            let commands = prelude.iter().chain(joined.iter().map(|proposal| &proposal.command));
            // Only a confirmed time can jump.
            let resumes = stamp.confirmed
                && self.rules.confirm_every_ms().is_some()
                && active >= ClusterVersion::IDLE_SHARDS;
            let entry = if resumes {
                entry::encode_resuming(stamp, commands)
            } else {
                entry::encode(stamp, commands)
            };
            // A prelude has no footprint.
            let offers: Option<Vec<_>> = joined.iter_mut().map(|proposal| proposal.offer.take()).collect();
            let offered = offers.filter(|_| prelude.is_empty()).map(|offers| {
                self.announcer.begin(&entry, stamp.at, offers);
                entry.clone()
            });
            let mut in_flight = InFlight {
                inner: self.clone(),
                proposed: Instant::now(),
                bytes,
                offered,
                applied_commands: None,
            };
            latency::QUEUE.record(in_flight.proposed - joined[0].queued);
            let timed: Vec<_> = joined.iter().filter_map(|proposal| proposal.timeline.clone()).collect();
            let proposed = in_flight.proposed;
            let mut responder = OnComplete::new(move |result: WriteResult| {
                if let (Ok(written), true) = (&result, stamp.confirmed) {
                    let term = written.log_id().leader_id.term;
                    *in_flight.inner.confirmed.lock() = Some((term, stamp.at));
                }
                if result.is_ok() {
                    latency::COMMIT.record(in_flight.proposed.elapsed());
                    in_flight.applied_commands = Some(joined.len());
                }
                respond_all(joined, result);
                drop(in_flight);
            });
            if !timed.is_empty() {
                responder.set_on_commit(timing::proposed(timed, self.store.clone(), self.group, proposed));
            }
            let write = self.raft.client_write_ff(raft_store::types::Command(entry), Some(responder));
            // This only puts a message into the group's channel, which has room for many more than are in
            // flight here, so it completes at once. If it fails or would wait, the message is dropped, and
            // with it the senders of the replies: callers see that as an unknown outcome.
            let _ = unconstrained(write).now_or_never();
        }
    }

    /// Returns the timestamp of an entry that is made now; `None` if a majority of the clocks does not
    /// confirm it.
    fn stamp(&self) -> Option<EntryTime> {
        let Some(confirm_every_ms) = self.rules.confirm_every_ms() else {
            return Some(self.clock.now().into());
        };
        let at = self.clock.stamp()?;
        let metrics = self.metrics.borrow_watched();
        let term = metrics.current_term;
        let confirmed = *self.confirmed.lock();
        if confirmed.is_some_and(|(of, last)| of == term && at.0.abs_diff(last.0) < confirm_every_ms) {
            return Some(EntryTime { at, confirmed: false });
        }
        if !self.clock.is_confirmed(&voter_sets(&metrics)) {
            return None;
        }
        Some(at.into())
    }

    /// Takes the commands of the next entry from the queue, if it is time to propose one. Returns their
    /// bytes, too.
    fn next_batch(self: &Arc<Self>) -> Option<(Vec<Proposal>, usize)> {
        let mut queue = self.queue.lock();
        if queue.holds > 0 && queue.policy.is_idle() {
            self.drained.notify_waiters();
        }
        let now = Instant::now();
        match queue.policy.decide(now, queue.waiting.len(), queue.waiting_bytes) {
            _ if queue.waiting.is_empty() || queue.holds > 0 => return None,
            Decision::Wait => return None,
            Decision::Linger(until) => {
                if queue.timer != Some(until) {
                    self.cancel_timer(&mut queue);
                    queue.timer = Some(until);
                    let on_expiry: Weak<Self> = Arc::downgrade(self);
                    self.timers.schedule(until, self.group, on_expiry);
                }
                return None;
            }
            Decision::Propose if !queue.policy.is_idle() && self.rules.is_stalled() => return None,
            Decision::Propose => self.cancel_timer(&mut queue),
        }
        let mut joined = Vec::with_capacity(queue.waiting.len().min(MAX_COMMANDS_PER_ENTRY));
        let mut bytes = 0;
        while let Some(next) = queue.waiting.front() {
            let length = next.command.len();
            let full = joined.len() == MAX_COMMANDS_PER_ENTRY || bytes + length > MAX_BYTES_PER_ENTRY;
            if full && !joined.is_empty() {
                break;
            }
            queue.waiting_bytes -= length;
            let Some(proposal) = queue.waiting.pop_front() else { break };
            if proposal.deadline <= now {
                respond(proposal, Err(timed_out()));
                continue;
            }
            bytes += length;
            joined.push(proposal);
        }
        if joined.is_empty() {
            return None;
        }
        queue.policy.proposed(now, bytes);
        queue.proposed_commands += joined.len() as u64;
        queue.proposed_bytes += bytes as u64;
        Some((joined, bytes))
    }

    fn cancel_timer(&self, queue: &mut Queue) {
        if let Some(at) = queue.timer.take() {
            self.timers.cancel(at, self.group);
        }
    }
}

/// Keeps commands in the queue. Dropping it proposes them.
pub(super) struct Hold(Arc<Inner>);

impl Drop for Hold {
    fn drop(&mut self) {
        self.0.queue.lock().holds -= 1;
        self.0.submit();
    }
}

/// An entry in flight. However it ends, dropping this proposes the next one.
struct InFlight {
    inner: Arc<Inner>,
    proposed: Instant,
    bytes: usize,
    /// The entry, if the announcer follows it.
    offered: Option<Bytes>,
    /// The number of its commands, once it is applied.
    applied_commands: Option<usize>,
}

impl Drop for InFlight {
    fn drop(&mut self) {
        if let Some(entry) = &self.offered {
            self.inner.announcer.end(entry);
        }
        {
            let mut queue = self.inner.queue.lock();
            let waiting = queue.waiting.len();
            queue.policy.ended(self.bytes);
            if let Some(commands) = self.applied_commands {
                queue.policy.applied(Instant::now(), self.proposed, commands, waiting);
                self.inner.has_waiting_rounds.store(queue.policy.has_waiting_rounds(), Relaxed);
            }
        }
        self.inner.submit();
    }
}

/// Sends every command of an entry its own reply.
fn respond_all(batch: Vec<Proposal>, result: WriteResult) {
    let error = match result {
        Ok(written) => {
            let replies = &written.response().0;
            debug_assert!(replies.len() >= batch.len(), "a machine answers every command of an entry");
            // The first replies are those of the prelude.
            let replies = replies.iter().skip(replies.len().saturating_sub(batch.len())).cloned();
            for (proposal, reply) in batch.into_iter().zip(replies) {
                respond(proposal, Ok(reply));
            }
            return;
        }
        Err(ClientWriteError::ForwardToLeader(forward)) => {
            // Rejected before it entered the log (openraft's contract for this variant). A transferee may
            // never take over: no client is redirected there yet.
            let leads = !matches!(forward.reason, ForwardReason::LeadershipTransfer);
            Error::NotLeader { leader: forward.leader_id.filter(|_| leads).map(NodeId) }
        }
        Err(ClientWriteError::LogEntryDiscarded(_)) => {
            Error::Unknown("the leader changed while the write was in progress".into())
        }
        Err(
            error @ (ClientWriteError::ChangeMembershipError(_) | ClientWriteError::PreconditionFailed(_)),
        ) => Error::Unavailable(error.to_string()),
    };
    for proposal in batch {
        respond(proposal, Err(error.clone()));
    }
}

fn timed_out() -> Error {
    Error::Unavailable("the write was still queued at its deadline, and was dropped".into())
}

fn respond(proposal: Proposal, result: Result<Bytes, Error>) {
    // Fails if the caller has given up.
    let _ = proposal.reply.send(result);
}

#[cfg(test)]
mod tests {
    use openraft::errors::ForwardToLeader;

    use super::*;
    use quoring_api::error::Outcome;

    /// Returns the error that the caller of an entry's command gets.
    fn response(result: WriteResult) -> Error {
        let (reply, mut answer) = oneshot::channel();
        let proposal = Proposal {
            number: 0,
            command: Bytes::new(),
            offer: None,
            queued: Instant::now(),
            deadline: Instant::now(),
            reply,
            timeline: None,
        };
        respond_all(vec![proposal], result);
        answer.try_recv().unwrap().unwrap_err()
    }

    /// The entry was in the log: the present leader may have it, and then it is committed.
    #[test]
    fn a_discarded_entry_may_have_been_applied() {
        let discarded = response(Err(ClientWriteError::LogEntryDiscarded(ForwardToLeader::empty())));
        assert_eq!(discarded.outcome(), Outcome::Unknown, "{discarded}");
        let refused = response(Err(ClientWriteError::ForwardToLeader(ForwardToLeader::empty())));
        assert_eq!(refused.outcome(), Outcome::None, "{refused}");
    }
}
