//! A replica's campaign: pre-votes, then the election.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use futures_util::{StreamExt, stream::FuturesUnordered};
use openraft::ServerState;
use quoring_api::ids::NodeId;
use quoring_core::quorum::{self, VoteResult};
use tokio::time::Instant;

use super::PRE_VOTE_TIMEOUT;
use crate::{
    cluster::{
        consensus::{
            group::Group,
            types::{LogId, Metrics, Vote, VoteRequest, VoteResponse},
            wire::{self, Answer, LeaderDownHint, method},
        },
        peer::{ConnectionClass, Peer},
    },
    runtime::metrics::RAFT_PRE_VOTES_LOST_TOTAL,
};

/// Starts an election if a majority would grant its vote (pre-vote: Ongaro's dissertation, section 9.6). A
/// replica that was cut off thus neither deposes a leader that the others hear, nor raises its term. Returns
/// whether it started one.
pub(super) async fn campaign(group: Arc<Group>) -> bool {
    if group.metrics(|metrics| metrics.state == ServerState::Leader) {
        return false;
    }
    let Some((vote, last)) = group.candidacy().await else { return false };
    let (leader_down, deadline) = (group.signals.leader_down.get(), Instant::now() + PRE_VOTE_TIMEOUT);
    let Some(term) = pre_vote(&group, vote, last, leader_down, deadline).await else {
        metrics::counter!(RAFT_PRE_VOTES_LOST_TOTAL).increment(1);
        return false;
    };
    // If this replica has voted meanwhile, that candidate was first: let it win. openraft handles vote
    // requests and the order to campaign in the order in which they are given to it.
    let vote_lock = group.vote_lock.lock().await;
    if !group.candidacy().await.is_some_and(|(now, _)| now == vote) {
        return false;
    }
    let why = if leader_down.is_some() { "the leader's process is gone" } else { "no leader heartbeat" };
    tracing::info!(group = %group.id, leader = ?group.leader(), "starting election: {why}");
    let campaigned = group.start_election().await;
    drop(vote_lock);
    if term > vote.leader_id.term {
        // A voter was in a higher term. openraft learns of it only when its vote request is rejected.
        let learned = |metrics: &Metrics| metrics.vote.leader_id.term >= term;
        let wait = group.raft.wait(Some(deadline.saturating_duration_since(Instant::now())));
        if wait.metrics(learned, "the term to exceed is known").await.is_ok() && group.leader().is_none() {
            group.start_election().await;
        }
    }
    campaigned
}

/// Asks the other voters whether they would vote for this replica, whose vote is `vote` and whose log ends at
/// `last`. Returns `None` unless a majority would, else the highest term among these voters.
async fn pre_vote(
    group: &Group,
    vote: Vote,
    last: Option<LogId>,
    leader_down: LeaderDownHint,
    deadline: Instant,
) -> Option<u64> {
    let voters = group.voter_sets();
    let mut wanted = vote;
    (wanted.leader_id.term, wanted.leader_id.node_id, wanted.committed) =
        (vote.leader_id.term + 1, group.me.0, false);
    let body = wire::message(group.id, &(VoteRequest::new(wanted, last), leader_down));
    let others: BTreeSet<NodeId> = voters.iter().flatten().copied().filter(|id| *id != group.me).collect();
    let mut answers: FuturesUnordered<_> = others
        .into_iter()
        .map(|id| {
            let (links, body, class) = (group.links.clone(), body.clone(), ConnectionClass::Control);
            async move {
                let answer = links.call(&Peer::Node(id), class, method::PRE_VOTE, body, deadline).await;
                let answer = answer.ok().and_then(|body| wire::read::<Answer<VoteResponse>>(&body).ok());
                (id, answer.and_then(Result::ok).filter(|answer| answer.vote_granted))
            }
        })
        .collect();
    let mut votes = BTreeMap::from([(group.me, true)]);
    let mut term = vote.leader_id.term;
    loop {
        match quorum::vote_result(&voters, |id| votes.get(id).copied()) {
            VoteResult::Won => return Some(term),
            VoteResult::Lost => return None,
            VoteResult::Pending => {}
        }
        let (id, answer) = answers.next().await?;
        votes.insert(id, answer.is_some());
        term = answer.map_or(term, |answer| term.max(answer.vote.leader_id.term));
    }
}
