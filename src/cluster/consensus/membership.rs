//! Changes of a group's members.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use openraft::{
    ChangeMembers, Precondition, ServerState,
    errors::{ClientWriteError, RaftError},
};
use quoring_api::{error::Error, ids::NodeId};
use quoring_core::quorum::is_majority;
use raft_store::types::Node;
use tokio::time::Instant;

use super::{
    election::LEADER_ALIVE_WINDOW,
    group::{CAUGHT_UP_ENTRIES, Group},
    types::{AppendRequest, AppendResponse},
    wire::{self, Answer, method},
};
use crate::cluster::peer::{ConnectionClass, Peer};

/// Time limit for the acknowledgement that precedes a change of voters.
const ACKNOWLEDGEMENT_TIMEOUT: Duration = Duration::from_secs(2);

/// Progress of a membership change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MembershipProgress {
    /// The membership is the wanted one.
    Done,
    /// A step was taken, or a learner is catching up: call again.
    InProgress,
}

impl Group {
    /// At the leader: returns whether the group needs a member's replica, judged by a membership that was
    /// the latest one at some time after this call began.
    pub async fn needs_replica(&self, member: NodeId, deadline: Instant) -> Result<bool, Error> {
        if !self.is_leader() {
            return Err(Error::NotLeader { leader: self.leader() });
        }
        // A leader has every earlier membership in its log, committed or not.
        self.read_barrier(deadline).await?;
        let status = self.status();
        let named = status.voters.contains(&member) || status.learners.contains(&member);
        Ok(named || status.joint || !status.members_committed)
    }

    /// At the leader: takes the next step towards `wanted` voters. New members join as learners. Once they
    /// have caught up, the voters change through a joint configuration (dissertation, section 4.3), and
    /// unwanted members are removed.
    ///
    /// The leader itself stays a voter, wanted or not: its successor removes it. Otherwise the entry that
    /// removes it could be on its disk alone when it dies. It would then never campaign, as it is no
    /// member, nor vote for the others, whose logs are shorter; where they need its vote, the group stays
    /// without a leader (in section 4.2.2 such a server campaigns all the same; openraft's does not).
    ///
    /// Voters change only if a majority of the new ones responds. Otherwise the entry could neither be
    /// committed nor taken back, although the old voters would have continued to serve. They respond in this
    /// group, and now: a node that answers heartbeats may have lost the state that it once acknowledged.
    pub async fn change_members(&self, wanted: &BTreeMap<NodeId, Node>) -> Result<MembershipProgress, Error> {
        let status = self.status();
        let target: BTreeSet<NodeId> = wanted.keys().copied().chain([self.me]).collect();
        if status.voters == target && status.learners.is_empty() && !status.joint {
            return Ok(if wanted.contains_key(&self.me) {
                MembershipProgress::Done
            } else {
                MembershipProgress::InProgress
            });
        }
        let member = |id: &&NodeId| status.voters.contains(id) || status.learners.contains(id);
        if let Some((id, node)) = wanted.iter().find(|(id, _)| !member(id)) {
            return self.propose_members(ChangeMembers::AddNodes([(id.0, node.clone())].into())).await;
        }
        let caught_up = |id: &NodeId| {
            // A learner that has never answered has no entries, however short the log is.
            let matched = status.matched.get(id).copied().unwrap_or(0);
            *id == self.me || (matched > 0 && matched + CAUGHT_UP_ENTRIES >= status.last)
        };
        if !target.iter().all(|id| status.voters.contains(id) || caught_up(id)) {
            return Ok(MembershipProgress::InProgress);
        }
        if status.voters != target || status.joint {
            let is_active = |id: &NodeId| {
                status.inactive_for.get(id).is_some_and(|silence| *silence < LEADER_ALIVE_WINDOW)
            };
            let answers = |id: &&NodeId| **id == self.me || (is_active(id) && !self.links.is_down(**id));
            // Writes would wait for a voter that lags, if too few others stay.
            let shrinks = !status.joint && target.len() < status.voters.len();
            let ready = target.iter().filter(answers).filter(|id| !shrinks || caught_up(id));
            let ready: Vec<NodeId> = ready.copied().collect();
            if !self.is_acknowledged_by_majority(ready, target.len()).await {
                return Ok(MembershipProgress::InProgress);
            }
            let voters = target.iter().map(|id| id.0).collect();
            // If this leader is to leave, its successor completes the change.
            *self.proposed_voters.lock() = wanted.contains_key(&self.me).then_some(target);
            return self.propose_members(ChangeMembers::ReplaceAllVoters(voters)).await;
        }
        let unwanted = status.learners.iter().map(|id| id.0).collect();
        self.propose_members(ChangeMembers::RemoveNodes(unwanted)).await
    }

    /// Proposes a change, but **only in a term in which this leader has committed an entry**. That entry
    /// reaches a majority of the present voters, who then refuse a candidate with an earlier leader's
    /// uncommitted change. Our version of openraft lacks this barrier.
    ///
    /// For example, the joint voters ABC and ACD are committed. C appends ACD, and is cut off. The new leader
    /// A takes the move back. Without the barrier, A and B commit ABC and further writes, while C and D
    /// elect C. With it, D has A's entry first. `tests/models/membership.rs` explores both.
    async fn propose_members(&self, change: ChangeMembers<u64, Node>) -> Result<MembershipProgress, Error> {
        let Some(applied) = self.reader.applied() else { return Ok(MembershipProgress::InProgress) };
        // openraft compares the leader as it appends, so no election can come in between.
        let barrier = Precondition::CommittedLeaderId { committed_leader_id: applied.leader_id };
        // A new learner also ends a joint configuration, whose old voters then stay as learners.
        let retains = matches!(change, ChangeMembers::AddNodes(_));
        match self.raft.change_membership_if(change, retains, [barrier]).await {
            Ok(_) | Err(RaftError::APIError(ClientWriteError::PreconditionFailed(_))) => {
                Ok(MembershipProgress::InProgress)
            }
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(forward))) => {
                Err(Error::NotLeader { leader: forward.leader_id.map(NodeId) })
            }
            Err(error) => Err(Error::Unavailable(error.to_string())),
        }
    }

    /// Returns, once, the voters that this replica has proposed, when they are committed and still current.
    ///
    /// A caller could not find this by comparing the voters at intervals. For example, a new replica can
    /// join, take over, remove the old leader and hand over again between two looks. Nor does the result of
    /// the proposal show it: the entry may be committed after a timeout, or by the next leader.
    pub(crate) fn take_completed_change(&self) -> Option<BTreeSet<NodeId>> {
        self.proposed_voters.lock().take_if(|proposed| {
            let status = self.status();
            status.voters == *proposed && status.members_committed && !status.joint
        })
    }

    /// Returns whether enough of these members for a majority of `voters` acknowledge an append.
    async fn is_acknowledged_by_majority(&self, members: Vec<NodeId>, voters: usize) -> bool {
        if !is_majority(members.len(), voters) {
            return false;
        }
        let mut answers: FuturesUnordered<_> = members.into_iter().map(|id| self.acknowledges(id)).collect();
        let mut acknowledged = 0;
        while !is_majority(acknowledged, voters) {
            let Some(answer) = answers.next().await else { return false };
            acknowledged += usize::from(answer);
        }
        true
    }

    /// Sends a member an empty append. It succeeds if the replica runs, follows this leader, and still has
    /// the last entry that it was counted for.
    async fn acknowledges(&self, member: NodeId) -> bool {
        if member == self.me {
            return true;
        }
        let request = self.metrics(|metrics| {
            let prev_log_id = Some((*metrics.replication.as_ref()?.get(&member.0)?)?);
            let leader_commit = prev_log_id.min(metrics.local_committed);
            let request =
                AppendRequest { vote: metrics.vote, prev_log_id, entries: Vec::new(), leader_commit };
            (metrics.state == ServerState::Leader).then_some(request)
        });
        let Some(request) = request else { return false };
        let body = wire::append(self.id, 0, self.signals.replicated_index.get(), &request);
        let (to, deadline) = (Peer::Node(member), Instant::now() + ACKNOWLEDGEMENT_TIMEOUT);
        let answer = self.links.call(&to, ConnectionClass::Control, method::APPEND_ONE, body, deadline).await;
        let answer = answer.ok().and_then(|answer| wire::read::<Answer<AppendResponse>>(&answer).ok());
        matches!(answer, Some(Ok(AppendResponse::Success)))
    }
}
