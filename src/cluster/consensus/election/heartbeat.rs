//! Coalesced heartbeats: one small message per interval from a node to each node that is a member of a group
//! led there. [`super::detector`] has the rules. openraft's own heartbeats are off.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use quoring_api::{
    format::ClusterVersion,
    ids::{GroupId, NodeId},
};
use tokio::time::Instant;

use super::{
    HEARTBEAT_TIMEOUT,
    detector::{FailureDetector, Heartbeat, ReplicaState, VotedFor},
    full_disks::FullDisks,
};
use crate::cluster::{
    consensus::{
        group::{Group, Groups, Liveness},
        types::{Vote, voter_sets},
        wire::{self, Malformed, method},
    },
    peer::{Conn, ConnectionClass, Links, Peer},
};

/// The version of the sender's claims, and the claims; see [`FailureDetector::handle_heartbeat`].
/// From cluster version 12, a list of the nodes with full disks follows, unless it is empty.
type HeartbeatRequest = (u64, Option<Vec<(GroupId, u64)>>);

/// The version of the claims that the receiver has, the groups in which the leader has to send an append, and
/// whether the receiver's disk is full.
type HeartbeatResponse = (u64, Vec<GroupId>, bool);

/// What heartbeats have told this node, for all its groups.
#[derive(Default)]
pub(crate) struct Heartbeats {
    detector: Mutex<FailureDetector>,
    /// Whether any node has stopped responding. If none has, no leader here needs to check whether it has
    /// lost its quorum.
    suspects_any: AtomicBool,
    full_disks: FullDisks,
}

impl Heartbeats {
    /// Sets this node's id, before its first group starts.
    pub(crate) fn set_me(&self, me: NodeId) {
        self.detector.lock().set_me(me);
    }

    /// Sets the round trip between the nodes.
    pub(super) fn set_distance(&self, distance: Duration) {
        self.detector.lock().set_distance(distance);
    }

    /// Returns whether this replica may vote for `candidate` over its current leader.
    pub(super) fn allows_candidate(&self, group: &Group, candidate: NodeId) -> bool {
        let (voted_for, voters) = group.metrics(|metrics| (voted_for(&metrics.vote), voter_sets(metrics)));
        self.detector.lock().allows_candidate(Instant::now(), group.id, candidate, voted_for, &voters)
    }

    /// Checks all groups. Returns those in which this replica is to campaign, and the heartbeats to send.
    /// `changed_claims` are the claims for each other node, if any have changed.
    pub(super) fn tick(
        &self,
        is_corrupted: bool,
        replicas: &[ReplicaState],
        changed_claims: Option<BTreeMap<NodeId, Vec<(GroupId, u64)>>>,
        voters: impl Fn(GroupId) -> BTreeSet<NodeId>,
    ) -> (Vec<GroupId>, Vec<Heartbeat>) {
        let now = Instant::now();
        self.full_disks.expire(now);
        let mut detector = self.detector.lock();
        detector.set_corrupted(is_corrupted);
        self.suspects_any.store(detector.suspects_any(now), Ordering::Relaxed);
        (detector.tick(now, replicas, voters), detector.heartbeats(now, changed_claims))
    }

    /// Sends a heartbeat. Returns the groups in which their leader here has to send an append.
    pub(super) async fn send(&self, links: &Arc<Links>, heartbeat: Heartbeat) -> Vec<GroupId> {
        let (to, sent) = (heartbeat.to, Instant::now());
        let request: HeartbeatRequest = (heartbeat.version, heartbeat.claims);
        let full = self.full_disks.to_relay();
        let body = match full.is_empty() || links.cluster_version() < Some(ClusterVersion::FULL_DISKS) {
            true => postcard::to_stdvec(&request),
            false => postcard::to_stdvec(&(request, full)),
        };
        let body = body.expect("plain data serializes and memory does not fail");
        let deadline = sent + HEARTBEAT_TIMEOUT;
        let ask = async {
            let conn = links.connection(&Peer::Node(to), ConnectionClass::Control, deadline).await?;
            self.detector.lock().track_process(to, conn.process());
            conn.call(method::HEARTBEAT, body.into())?.answer(deadline).await
        };
        let response =
            ask.await.ok().and_then(|answer| postcard::from_bytes::<HeartbeatResponse>(&answer).ok());
        self.detector.lock().handle_response(to, sent, response.as_ref().map(|(version, ..)| *version));
        let Some((_, unconfirmed, is_disk_full)) = response else { return Vec::new() };
        self.full_disks.record(to, is_disk_full, Instant::now());
        unconfirmed
    }

    /// Handles another node's heartbeat.
    pub(crate) fn handle(
        &self,
        groups: &Groups,
        from: &Conn,
        body: &[u8],
        is_disk_full: bool,
    ) -> Result<Bytes, Malformed> {
        let ((version, claims), full) =
            postcard::take_from_bytes::<HeartbeatRequest>(body).map_err(|_| Malformed)?;
        let mut response: HeartbeatResponse = (0, Vec::new(), is_disk_full);
        if let Some(node) = from.peer().node {
            for other in wire::read::<Vec<NodeId>>(full).unwrap_or_default() {
                self.full_disks.record_relayed(other, Instant::now());
            }
            let claimed: Vec<GroupId> = claims.iter().flatten().map(|(group, _)| *group).collect();
            let conn = (from.id(), from.process());
            let ack = self.detector.lock().handle_heartbeat(Instant::now(), conn, node, version, claims);
            if ack.reconnected {
                let groups = groups.read();
                for group in claimed.iter().filter_map(|group| groups.get(group)) {
                    group.follower.reset_term();
                }
            }
            response = (ack.version, ack.unconfirmed, is_disk_full);
        }
        Ok(postcard::to_stdvec(&response).expect("plain data serializes and memory does not fail").into())
    }
}

impl Liveness for Heartbeats {
    fn inactive_for(&self) -> BTreeMap<NodeId, Duration> {
        self.detector.lock().inactive_for(Instant::now())
    }

    fn lost_quorum(&self, group: &Group) -> bool {
        self.suspects_any.load(Ordering::Relaxed) && {
            let voters = group.voter_sets();
            self.detector.lock().lost_quorum(Instant::now(), &voters)
        }
    }

    fn hears_leader(&self, group: &Group) -> bool {
        let voted_for = group.metrics(|metrics| voted_for(&metrics.vote));
        self.detector.lock().is_led(Instant::now(), group.id, voted_for)
    }

    fn suspects(&self, node: NodeId) -> bool {
        self.suspects_any.load(Ordering::Relaxed) && self.detector.lock().suspects(Instant::now(), node)
    }

    fn knows_full_disk(&self) -> bool {
        self.full_disks.any()
    }

    fn is_disk_full(&self, node: NodeId) -> bool {
        self.full_disks.contains(node)
    }
}

pub(super) fn voted_for(vote: &Vote) -> VotedFor {
    let Vote { leader_id, committed } = vote;
    VotedFor { term: leader_id.term, node: NodeId(leader_id.node_id), elected: *committed }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixed_bytes::check_message;

    #[test]
    fn beats_have_fixed_bytes() {
        check_message::<HeartbeatRequest>(&(300, Some(vec![(GroupId(3), 4)])), "ac02 | 01 | 01 | 03 04");
        check_message::<(HeartbeatRequest, Vec<NodeId>)>(&((1, None), vec![NodeId(5)]), "01 | 00 | 01 05");
        check_message::<HeartbeatResponse>(&(300, vec![GroupId(3)], true), "ac02 | 01 03 | 01");
    }
}
