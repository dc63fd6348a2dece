//! Elections that need not wait for timeouts: the leader's process is known to have ended, or the group was
//! just created by a split.

use std::{sync::Arc, time::Duration};

use openraft::metrics::WaitError;
use quoring_api::ids::NodeId;
use tokio::time::Instant;

use super::{
    CAMPAIGN_PAUSE, ELECTION_DURATION, FAILOVER_STAGGER, FAILOVER_TIMEOUT, PRE_VOTE_PAUSE, campaign::campaign,
};
use crate::cluster::consensus::{group::Group, types::Metrics};

/// Maximum number of campaigns in a new shard; then the ordinary timeouts take over.
const CAMPAIGN_ATTEMPTS: u32 = 25;

/// The replica was stopped.
struct Stopped;

/// Fails over from a dead leader. Its followers campaign one after the other, so that they seldom compete:
/// the first by id at once, the next one when the first has had time to win and did not, as happens when its
/// log is shorter.
///
/// Each follower starts with a pre-vote ([`campaign`]). Otherwise one that learns late of the death, while
/// another has just been elected, would depose that leader by its higher term, and could not win itself: the
/// new leader's log is longer. On a busy machine, the shard would then be without a leader for over a second.
/// The pre-vote costs an ordinary failover about 20 ms.
pub(crate) async fn run(group: Arc<Group>, dead_leader: NodeId) {
    if !group.should_lead() {
        return;
    }
    let vote = |group: &Group| group.metrics(|metrics| metrics.vote);
    let rank = group.voters().iter().filter(|id| **id != dead_leader && **id < group.me).count();
    let stagger = (FAILOVER_STAGGER + group.clock.distance()) * u32::try_from(rank).unwrap_or(u32::MAX);
    let deadline = Instant::now() + FAILOVER_TIMEOUT;
    group.signals.leader_down.set(dead_leader);
    let (mut wait, mut known) = (stagger, vote(&group));
    while group.links.is_down(dead_leader) && Instant::now() < deadline {
        match group.wait_for_leader(dead_leader, wait).await {
            // The new leader may yet be deposed by a candidate that campaigned at the same time.
            Ok(true) if group.wait_for_no_leader(dead_leader, deadline).await => {
                wait = Duration::ZERO;
                continue;
            }
            Ok(true) | Err(Stopped) => break,
            Ok(false) => {}
        }
        let now = vote(&group);
        let voted = now != std::mem::replace(&mut known, now) && now.leader_id.node_id != group.me.0;
        let campaigned = !voted && campaign(group.clone()).await;
        wait = match () {
            () if voted => ELECTION_DURATION,
            // Two candidates that campaigned at once do not collide again.
            () if campaigned => ELECTION_DURATION + stagger,
            () => PRE_VOTE_PAUSE,
        };
    }
    group.signals.leader_down.clear(dead_leader);
}

/// Campaigns in a new shard until it has a leader.
pub(crate) async fn campaign_until_led(group: Arc<Group>) {
    if !group.should_lead() {
        return;
    }
    for _ in 0..CAMPAIGN_ATTEMPTS {
        // Starts with a pre-vote: raising the term without a majority does not help.
        campaign(group.clone()).await;
        match group.wait_for_leader(NodeId::default(), CAMPAIGN_PAUSE + group.clock.distance()).await {
            Ok(true) | Err(Stopped) => break,
            Ok(false) => {}
        }
    }
}

impl Group {
    /// Waits until this replica knows of a leader other than `except`, for at most `time`. Returns
    /// [`Stopped`] at once if the replica was stopped: it will never know of one, and a caller that retried
    /// would do so without a pause.
    async fn wait_for_leader(&self, except: NodeId, time: Duration) -> Result<bool, Stopped> {
        let known = |metrics: &Metrics| metrics.current_leader.is_some_and(|id| id != except.0);
        match self.raft.wait(Some(time)).metrics(known, "a leader is known").await {
            Ok(_) => Ok(true),
            Err(WaitError::Timeout(..)) => Ok(false),
            Err(WaitError::ShuttingDown) => Err(Stopped),
        }
    }

    /// Waits until this replica knows of no leader, or only of `dead_leader`, at most until the deadline.
    async fn wait_for_no_leader(&self, dead_leader: NodeId, deadline: Instant) -> bool {
        let unknown = |metrics: &Metrics| metrics.current_leader.is_none_or(|id| id == dead_leader.0);
        let time = deadline.saturating_duration_since(Instant::now());
        self.raft.wait(Some(time)).metrics(unknown, "no leader is known").await.is_ok()
    }
}
