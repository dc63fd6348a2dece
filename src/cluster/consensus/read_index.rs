//! Linearizable reads from the leader's applied state: ReadIndex in full (Ongaro's dissertation, section
//! 6.4).
//!
//! 1. *The leader has applied an entry of its own term*, and with it everything that earlier leaders
//!    committed.
//! 2. *Note the commit index*: the highest index that this leader has announced to any other member as
//!    committed ([`SentCommit`]). Whatever this leader has acknowledged itself, it had applied before.
//!    Beyond that, an entry's effect can be visible before the read arrived only if another member has
//!    applied the entry, as a parent's split is visible in its child's responses; and a member applies only
//!    entries announced to it as committed. openraft's own commit index would do as well, but it is
//!    published after it is announced.
//! 3. *Confirm the leadership* with a majority of the voters, asked after the read arrived
//!    ([`super::leadership_check`]). The node that forwards a read may have answered that question already
//!    ([`Confirmation`]).
//! 4. *Wait until that index is applied.* A follower may also have committed entries by itself, so wait for
//!    those of them that have the read's rows ([`super::early`]).
//!
//! A snapshot that this leader sends, and state that another replica requests from it, hold no more than it
//! has applied itself. Its applied state never goes back while it leads: a replica that discards its state
//! stops first (`raft_store::Store::discard_state_for`).
//!
//! [`SentCommit`]: super::replication::signals::SentCommit

use quoring_api::{
    command::Timestamp,
    error::Error,
    ids::{GroupId, NodeId},
};
use quoring_core::{footprint::Footprint, quorum::has_quorum};
use raft_store::types::leader_vote;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{
    early::Announced,
    group::Group,
    host::Host,
    leadership_check::{Leadership, Membership},
    staleness::READ_INDEX_TIMEOUT,
    types::Metrics,
    wire::{self, Answer, method},
};
use crate::cluster::peer::{ConnectionClass, Peer};

/// The vote of a node that forwards a read, as its disk had it *after the client's read arrived there*. It is
/// that node's answer to a leadership check for this one read. With three replicas, it and the leader are a
/// majority, and the read needs no further message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Confirmation {
    /// The node that forwards the read.
    pub voter: NodeId,
    /// The term of its vote.
    pub term: u64,
    /// The node that it has voted for, or follows.
    pub leader: NodeId,
}

/// A confirmed leadership, and the entries that a read needs.
struct Confirmed {
    lead: Leadership,
    committed: u64,
    announced: Announced,
}

impl Host {
    /// Returns the confirmation for a read that has arrived; `None` if the group has no replica here.
    pub fn confirmation(&self, group: GroupId) -> Option<Confirmation> {
        let voter = self.get(group)?.me;
        let voted = self.store().vote(group.0)?.leader_id;
        Some(Confirmation { voter, term: voted.term, leader: NodeId(voted.node_id) })
    }
}

impl Group {
    /// Runs the [read barrier](Self::read_barrier_with) for a read that begins on this node.
    pub async fn read_barrier(&self, deadline: Instant) -> Result<(), Error> {
        self.read_barrier_with(None, deadline).await
    }

    /// Waits until [`Group::reader`] reflects every write acknowledged before this call, and everything that
    /// any client or node can have seen of this group by then. With a confirmation, that holds as of the
    /// moment before the confirmation was made.
    pub async fn read_barrier_with(
        &self,
        confirmation: Option<Confirmation>,
        deadline: Instant,
    ) -> Result<(), Error> {
        self.read_barrier_for(|| Footprint::All, confirmation, deadline).await.map(drop)
    }

    /// Works as [`Self::read_barrier_with`], but only for some rows. Returns a time that the group may have
    /// reached, although [`Group::reader`] does not show it yet.
    pub(crate) async fn read_barrier_for(
        &self,
        rows: impl FnOnce() -> Footprint,
        confirmation: Option<Confirmation>,
        deadline: Instant,
    ) -> Result<Timestamp, Error> {
        let Confirmed { lead, committed, announced } =
            self.confirm_leadership(rows, confirmation, deadline).await?;
        self.await_index(lead, committed.max(announced.index), deadline).await?;
        // The replica led when the check was made, which is enough. But if it has stopped leading since,
        // success would only keep its callers coming to the wrong node.
        if self.leadership() == Some(lead) { Ok(announced.time) } else { Err(self.not_leader()) }
    }

    /// Waits for the announced entries that have these rows, but confirms no leadership.
    pub(crate) async fn await_announced(
        &self,
        rows: impl FnOnce() -> Footprint,
        deadline: Instant,
    ) -> Result<(), Error> {
        let Some(lead) = self.leadership() else { return Ok(()) };
        self.await_index(lead, self.announcer.announced(&lead.vote, rows).index, deadline).await
    }

    /// Returns whether this replica is a voter, and applies by the deadline every write that was acknowledged
    /// before this call.
    pub async fn catches_up(&self, deadline: Instant) -> bool {
        let Some(leader) = self.leader().filter(|_| self.is_populated()) else { return false };
        let Some(index) = self.request_read_index(leader).await else { return false };
        let wait = self.raft.wait(Some(deadline.saturating_duration_since(Instant::now())));
        wait.metrics(|_| self.applied_index() >= index, "caught up").await.is_ok()
    }

    /// At the leader: returns an index at or above every write acknowledged before this call.
    pub(super) async fn read_index(&self, deadline: Instant) -> Result<u64, Error> {
        let Confirmed { lead, committed, announced } =
            self.confirm_leadership(|| Footprint::All, None, deadline).await?;
        // The caller would wait for ever for an announced entry that is lost.
        self.await_index(lead, announced.index, deadline).await?;
        Ok(committed.max(announced.index))
    }

    /// Asks the leader, which may be this replica, for its [`Group::read_index`].
    pub(super) async fn request_read_index(&self, leader: NodeId) -> Option<u64> {
        let deadline = Instant::now() + READ_INDEX_TIMEOUT;
        if leader == self.me {
            return self.read_index(deadline).await.ok();
        }
        let (leader, body) = (Peer::Node(leader), wire::message(self.id, &()));
        let answer = self.links.call(&leader, ConnectionClass::Control, method::READ_INDEX, body, deadline);
        wire::read::<Answer<u64>>(&answer.await.ok()?).ok()?.ok()
    }

    /// Does steps 1 to 3 for a read of these rows that has arrived before this call.
    async fn confirm_leadership(
        &self,
        rows: impl FnOnce() -> Footprint,
        confirmation: Option<Confirmation>,
        deadline: Instant,
    ) -> Result<Confirmed, Error> {
        let lead = self.leadership().ok_or_else(|| self.not_leader())?;
        if !self.applied_in_current_term(lead) {
            self.await_applied(lead, deadline, || self.applied_in_current_term(lead)).await?;
        }
        let announced = self.announcer.announced(&lead.vote, rows);
        let committed = self.signals.sent_commit.get().max(self.applied_index());
        if confirmation.is_some_and(|confirmation| self.is_confirmed_by(confirmation, lead)) {
            return Ok(Confirmed { lead, committed, announced });
        }
        let log_id = self.metrics(|metrics| *metrics.membership_config.log_id());
        self.leadership_checks.confirm(lead, log_id, || self.membership(), deadline).await?;
        Ok(Confirmed { lead, committed, announced })
    }

    /// Returns whether a confirmation and this leader's own vote are a majority. If so, no newer leader was
    /// elected before the client sent its read: that takes one of these two votes, and both were read later.
    fn is_confirmed_by(&self, Confirmation { voter, term, leader }: Confirmation, lead: Leadership) -> bool {
        let has_confirmed = |id: &u64| [self.me.0, voter.0].contains(id);
        leader_vote(term, leader.0) == lead.vote
            && self.metrics(|metrics| {
                metrics.vote == lead.vote
                    && has_quorum(metrics.membership_config.membership().get_joint_config(), has_confirmed)
            })
    }

    /// Returns this replica's leadership, if both the vote on its disk and openraft's state say that it
    /// leads. After a restart the vote alone may still say so, while the applied state is older than what
    /// was acknowledged.
    fn leadership(&self) -> Option<Leadership> {
        let vote = self.store.vote(self.id.0)?;
        let leads = vote.committed && vote.leader_id.node_id == self.me.0 && self.is_leader();
        leads.then_some(Leadership { group: self.id, vote })
    }

    fn not_leader(&self) -> Error {
        Error::NotLeader { leader: self.leader().filter(|leader| *leader != self.me) }
    }

    /// Returns the voters, and the log entry that holds this membership.
    fn membership(&self) -> Membership {
        self.metrics(|metrics| Membership {
            log_id: *metrics.membership_config.log_id(),
            voters: metrics.membership_config.membership().get_joint_config().clone(),
        })
    }

    async fn await_index(&self, lead: Leadership, index: u64, deadline: Instant) -> Result<(), Error> {
        if self.applied_index() >= index {
            return Ok(());
        }
        self.await_applied(lead, deadline, || self.applied_index() >= index).await
    }

    async fn await_applied(
        &self,
        lead: Leadership,
        deadline: Instant,
        is_applied: impl Fn() -> bool + Send + Sync,
    ) -> Result<(), Error> {
        let wait = self.raft.wait(Some(deadline.saturating_duration_since(Instant::now())));
        let over =
            |metrics: &Metrics| is_applied() || metrics.vote > lead.vote || metrics.running_state.is_err();
        if Box::pin(wait.metrics(over, "the entries before a read are applied")).await.is_err() {
            return Err(Error::Unavailable(
                "the shard's leader has not applied what it has committed".into(),
            ));
        }
        if is_applied() { Ok(()) } else { Err(self.not_leader()) }
    }

    /// Returns whether an entry of this leader's own term is applied here, and with it everything that
    /// earlier leaders had acknowledged.
    fn applied_in_current_term(&self, lead: Leadership) -> bool {
        self.reader.applied().is_some_and(|applied| applied.leader_id == lead.vote.leader_id)
    }

    fn applied_index(&self) -> u64 {
        self.reader.applied().map_or(0, |id| id.index)
    }
}
