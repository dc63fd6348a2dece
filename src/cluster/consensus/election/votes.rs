//! All votes of a replica, for another one or for itself. No other module of this crate asks openraft to
//! vote, campaign, take over or initialize (`tests/tidy` checks this), so a rule enforced here holds for
//! every election.
//!
//! The rule: **this replica votes for no candidate whose log ends below the floor**
//! ([`raft_store::Store::floor`]: the highest last log id that this group had here when a replica was wiped).
//! To the others, a Raft voter consists of its vote and the end of its log: it was counted in the majority
//! for the entries it acknowledged, and makes good for that by rejecting candidates that lack them (Ongaro's
//! dissertation, section 3.6.1). A wiped replica keeps its vote. Without the floor its empty log would find
//! every candidate up to date, while a member that has missed the membership change still counts it as a
//! voter.
//!
//! Why the floor is sufficient. Suppose the wiped replica kept its old log, which ends at `floor`, beside its
//! new one. As long as the new log ends below the floor, the replica votes and campaigns as the old one
//! would, or more strictly: an append that would have truncated the old log leaves the floor where it is.
//! Once the new log ends at or above the floor, the leader that brought it there would have made the old log
//! the same. Either the new log's last entry is of the floor's leader, and then it holds all entries up to
//! the floor (log matching); or it is of a later leader, and then it contradicts whatever the old log has
//! there. From then on the two logs are one, whatever is truncated afterwards. For the same reason it does no
//! harm that this replica's own candidacy is checked a moment before openraft starts the election. For
//! elections, therefore, this replica is equivalent to one that was never wiped, and the proof of Raft's
//! leader completeness holds unchanged. Whatever it has acknowledged it has, wiped before or not.
//!
//! Why the floor blocks no election. When the replica was wiped, the shard had proved by a committed
//! membership that it no longer needed it (`node::worker`). A member that counts on the replica again has a
//! later entry that names it, and that entry is above the floor. Thus the floor rejects only candidates with
//! an outdated membership. It is kept forever, and needs no moment at which it ends.

use std::collections::BTreeMap;

use openraft::{
    errors::{InitializeError, RaftError},
    raft::TransferLeaderRequest,
};
use quoring_api::{error::Error, ids::NodeId};
use raft_store::{
    types::{Node, TypeConfig},
    version::{as_transfer, is_transfer},
};
use tokio::time::Instant;

use super::{CONFIRM_DOWN_TIMEOUT, heartbeat::Heartbeats};
use crate::cluster::{
    consensus::{
        group::Group,
        types::{LogId, Vote, VoteRequest, VoteResponse},
        wire::{self, Answer, LeaderDownHint},
    },
    peer::{ConnectionClass, Peer},
};

/// The response to a leadership transfer request.
type TransferResponse = openraft::raft::TransferLeaderResponse<TypeConfig>;

impl Group {
    /// Returns whether a candidate, possibly this replica, whose log ends at `last` may get this replica's
    /// vote.
    fn meets_floor(&self, last: Option<LogId>) -> bool {
        // Without a wipe there is no floor, and every log is above `None`.
        last >= self.store.floor(self.id.0)
    }

    /// Returns this replica's vote and the id of its last log entry.
    async fn vote_and_last_log_id(&self) -> Answer<(Vote, Option<LogId>)> {
        let known = self.read_raft_state(|state| (*state.vote_ref(), state.log_ids.last().copied())).await;
        known.map_err(|fatal| fatal.to_string())
    }

    /// Answers a pre-vote: granted if this replica may grant its vote and the candidate's log is up to date.
    /// The response carries this replica's term, so that the candidate can exceed it. No state changes.
    pub(crate) async fn pre_vote(&self, heartbeats: &Heartbeats, body: &[u8]) -> Answer<VoteResponse> {
        let (request, leader_down): (VoteRequest, LeaderDownHint) = wire::read(body)?;
        let may_grant = self.may_grant_vote(heartbeats, &request, leader_down).await;
        let (vote, last) = self.vote_and_last_log_id().await?;
        let is_behind = request.last_log_id < last || !self.meets_floor(request.last_log_id);
        Ok(VoteResponse::new(vote, last, may_grant && !is_behind))
    }

    /// Answers a vote request.
    ///
    /// openraft's lease never ends (`host::config`), as openraft does not see the heartbeats that this node
    /// relies on. Marking the request as a transfer from this replica's leader bypasses it. If another leader
    /// arrives between the two calls, openraft may refuse the vote, which is always safe.
    pub(crate) async fn vote(&self, heartbeats: &Heartbeats, body: &[u8]) -> Answer<VoteResponse> {
        let (request, leader_down): (VoteRequest, LeaderDownHint) = wire::read(body)?;
        let may_grant = is_transfer(&request) || self.may_grant_vote(heartbeats, &request, leader_down).await;
        if !may_grant || !self.meets_floor(request.last_log_id) {
            let (vote, last) = self.vote_and_last_log_id().await?;
            return Ok(VoteResponse::new(vote, last, false));
        }
        let _vote_lock = self.vote_lock.lock().await;
        let (leased, _) = self.vote_and_last_log_id().await?;
        self.raft.vote(as_transfer(request, leased)).await.map_err(|error| error.to_string())
    }

    /// Returns whether this node may grant a vote: only if it does not hear the group's leader. That keeps a
    /// slow candidate from disturbing a leader that serves. A candidate that campaigns because the leader's
    /// process is gone need not wait until this node has missed the leader, too, if this node finds the
    /// process gone as well and knows of no other leader. Safety depends on neither: reads are confirmed by a
    /// quorum round of their own ([`crate::cluster::consensus::leadership_check`]).
    async fn may_grant_vote(
        &self,
        heartbeats: &Heartbeats,
        request: &VoteRequest,
        leader_down: LeaderDownHint,
    ) -> bool {
        heartbeats.allows_candidate(self, NodeId(request.vote.leader_id.node_id))
            || match leader_down {
                Some(leader) => {
                    self.leader().is_none_or(|known| known == leader) && self.confirm_down(leader).await
                }
                None => false,
            }
    }

    async fn confirm_down(&self, node: NodeId) -> bool {
        if !self.links.is_down(node) {
            // The connection attempt updates `is_down`.
            let deadline = Instant::now() + CONFIRM_DOWN_TIMEOUT;
            let _ = self.links.connection(&Peer::Node(node), ConnectionClass::Control, deadline).await;
        }
        self.links.is_down(node)
    }

    /// Returns whether this replica should lead if another one can: not if part of its state cannot be read,
    /// unless it is the only voter. Where no other member is elected, it campaigns nevertheless
    /// ([`super::CORRUPT_HANDICAP`]): it may be the only one left with an entry that was acknowledged, and
    /// brings it to the others.
    pub(super) fn should_lead(&self) -> bool {
        !self.store.is_corrupted() || self.voters().iter().all(|voter| *voter == self.me)
    }

    /// Returns what this replica would campaign with: its vote and its last log id. `None` if its log ends
    /// below the floor, as openraft would count the replica's own vote, or if the group has stopped.
    pub(super) async fn candidacy(&self) -> Option<(Vote, Option<LogId>)> {
        let known = self.vote_and_last_log_id().await.ok();
        known.filter(|(_, last)| self.meets_floor(*last))
    }

    /// Starts an election if this replica may campaign. Returns whether it did.
    pub(super) async fn start_election(&self) -> bool {
        let Some((vote, _)) = self.candidacy().await else { return false };
        self.counters.count_election(&vote);
        self.raft.trigger().elect(false).await.is_ok()
    }

    /// At a leader whose transferee did not take over: campaigns again in a later term, as it takes no writes
    /// in this one any more. To openraft, a leader's term ends only by a vote for another node. Node 0 does
    /// not exist, so this votes for nobody in the next term, as a message with a higher term would.
    pub(super) async fn abort_transfer(&self, vote: &Vote) {
        let _vote_lock = self.vote_lock.lock().await;
        let Some((_, last)) = self.candidacy().await.filter(|(now, _)| now == vote) else { return };
        let nobody = raft_store::types::leader_vote(vote.leader_id.term + 1, 0);
        let request = as_transfer(VoteRequest::new(Vote { committed: false, ..nobody }, last), *vote);
        if self.raft.vote(request).await.is_ok_and(|answer| answer.vote_granted) {
            self.start_election().await;
        }
    }

    /// Takes over from a leader that requests it. openraft does so only once the replica's log ends at or
    /// above the log id in the request, which therefore has to meet the floor.
    pub(crate) async fn handle_transfer_leader(&self, body: &[u8]) -> Answer<TransferResponse> {
        let request: TransferLeaderRequest<TypeConfig> = wire::read(body)?;
        self.note_transfer(request.from_leader());
        if *request.to_node_id() == self.me.0 && !self.should_lead() {
            return Err("a part of this replica's state cannot be read".into());
        }
        if *request.to_node_id() == self.me.0 && !self.meets_floor(request.last_log_id().copied()) {
            return Err("this replica was wiped, and its log was longer before".into());
        }
        self.raft.handle_transfer_leader(request).await.map_err(|fatal| fatal.to_string())
    }

    /// Initializes the group with its first members, and campaigns. Call it on one member only, once in the
    /// group's life (the map says whether it was done). Does nothing if the group already has members, or had
    /// them when its replica here was wiped.
    pub async fn initialize(&self, members: BTreeMap<NodeId, Node>) -> Result<(), Error> {
        if !self.meets_floor(None) {
            return Ok(());
        }
        let members: BTreeMap<u64, Node> = members.into_iter().map(|(id, node)| (id.0, node)).collect();
        match self.raft.initialize(members).await {
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
            Err(error) => Err(Error::Refused(error.to_string())),
        }
    }
}
