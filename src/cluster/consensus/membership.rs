//! Changes of a group's members.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use openraft::{
    EntryPayload, Precondition, ServerState,
    errors::{ClientWriteError, RaftError},
};
use quoring_api::{error::Error, ids::NodeId};
use quoring_core::quorum::is_majority;
use raft_store::types::{Membership, Node, StoredMembership};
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

/// A change of the members.
enum Change {
    AddLearner(u64, Node),
    /// Makes these members the voters, and removes the other voters.
    Voters(BTreeSet<u64>),
    RemoveLearners(BTreeSet<u64>),
}

impl Change {
    /// Returns the next membership, or `None` if the change does not fit the current one.
    ///
    /// **Each step keeps one set of voters, and has at most two.** Reads, recovery and the nodes of earlier
    /// releases rely on that. openraft's own steps may skip the joint configuration, or add a third set.
    fn step_from(&self, current: &Membership) -> Option<Membership> {
        let present = current.get_joint_config();
        let last = present.last()?.clone();
        let voter_sets = match self {
            Self::Voters(wanted) if present.contains(wanted) => vec![wanted.clone()],
            Self::Voters(wanted) => vec![last, wanted.clone()],
            // A new learner also ends a joint configuration, whose old voters then stay as learners.
            Self::AddLearner(..) | Self::RemoveLearners(_) => vec![last],
        };
        let leaves = |id: &u64| match self {
            Self::AddLearner(..) => false,
            Self::Voters(_) => {
                present.iter().any(|set| set.contains(id)) && !voter_sets.iter().any(|set| set.contains(id))
            }
            Self::RemoveLearners(unwanted) => unwanted.contains(id),
        };
        let staying = current.nodes().filter(|(id, _)| !leaves(id));
        let mut members: BTreeMap<u64, Node> = staying.map(|(id, node)| (*id, node.clone())).collect();
        if let Self::AddLearner(id, node) = self {
            members.entry(*id).or_insert_with(|| node.clone());
        }
        raft_store::version::membership(voter_sets, members)
    }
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
            return self.propose_members(Change::AddLearner(id.0, node.clone())).await;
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
            return self.propose_members(Change::Voters(voters)).await;
        }
        let unwanted = status.learners.iter().map(|id| id.0).collect();
        self.propose_members(Change::RemoveLearners(unwanted)).await
    }

    /// Proposes the steps of a change, but **only in a term in which this leader has committed an entry**.
    /// That entry reaches a majority of the present voters, who then refuse a candidate with an earlier
    /// leader's uncommitted change. `append_membership` has this barrier in both versions of openraft.
    ///
    /// For example, the joint voters ABC and ACD are committed. C appends ACD, and is cut off. The new leader
    /// A takes the move back. Without the barrier, A and B commit ABC and further writes, while C and D
    /// elect C. With it, D has A's entry first. `tests/models/membership.rs` explores both.
    async fn propose_members(&self, change: Change) -> Result<MembershipProgress, Error> {
        let Some(applied) = self.reader.applied() else { return Ok(MembershipProgress::InProgress) };
        let mut current = self.metrics(|metrics| StoredMembership::clone(&metrics.membership_config));
        loop {
            let Some(next) = change.step_from(current.membership()) else {
                return Ok(MembershipProgress::InProgress);
            };
            // The caller has decided by this leader's state. If either is outdated, it decides again.
            let leader = Precondition::CommittedLeaderId { committed_leader_id: applied.leader_id };
            let members = Precondition::LastMembershipLogId { last_membership_log_id: *current.log_id() };
            match self.raft.append_membership(next.clone(), EntryPayload::Blank, [leader, members]).await {
                Ok(written) if next.get_joint_config().len() > 1 => {
                    current = StoredMembership::new(Some(written.log_id), next);
                }
                Ok(_) | Err(RaftError::APIError(ClientWriteError::PreconditionFailed(_))) => {
                    return Ok(MembershipProgress::InProgress);
                }
                Err(RaftError::APIError(ClientWriteError::ForwardToLeader(forward))) => {
                    return Err(Error::NotLeader { leader: forward.leader_id.map(NodeId) });
                }
                Err(error) => return Err(Error::Unavailable(error.to_string())),
            }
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

#[cfg(test)]
mod tests {
    use super::*;

    fn members(voter_sets: &[&[u64]], learners: &[u64]) -> Option<Membership> {
        let voter_sets = voter_sets.iter().map(|set| set.iter().copied().collect()).collect();
        Some(Membership::new_with_defaults(voter_sets, learners.iter().copied()))
    }

    #[test]
    fn each_step_keeps_a_set_of_voters_and_has_at_most_two() {
        let voters = |ids: &[u64]| Change::Voters(ids.iter().copied().collect());
        let plain = members(&[&[1, 2, 3]], &[4]).unwrap();
        let joint = members(&[&[1, 2, 3], &[1, 3, 4]], &[5]).unwrap();
        let steps = [
            (&plain, voters(&[1, 2, 3, 4]), members(&[&[1, 2, 3], &[1, 2, 3, 4]], &[])),
            (&plain, voters(&[1, 2]), members(&[&[1, 2, 3], &[1, 2]], &[4])),
            (&plain, voters(&[1, 9]), None),
            (&plain, Change::RemoveLearners([4].into()), members(&[&[1, 2, 3]], &[])),
            (&plain, Change::RemoveLearners([3].into()), None),
            (&joint, voters(&[1, 3, 4]), members(&[&[1, 3, 4]], &[5])),
            (&joint, voters(&[1, 2, 3]), members(&[&[1, 2, 3]], &[5])),
            (&joint, voters(&[1, 5]), members(&[&[1, 3, 4], &[1, 5]], &[])),
            (&joint, Change::AddLearner(6, Node::default()), members(&[&[1, 3, 4]], &[2, 5, 6])),
        ];
        for (from, change, to) in steps {
            assert_eq!(change.step_from(from), to, "from {from}");
        }
    }
}
