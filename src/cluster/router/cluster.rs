//! Requests about the cluster itself, which the leading coordinator answers.

use std::time::Duration;

use bytes::Bytes;
use quoring_api::{
    error::{Attempts, Error},
    ids::{GroupId, NodeId},
};
use tokio::time::{Instant, sleep_until};

use super::{
    calls::Backoff,
    state::{RelayRoute, Router},
};
use crate::cluster::{
    peer::{ConnectionClass, Peer},
    rpc::{
        EncodedCall, Rpc,
        coordinator::{Effect, LeaderRpc},
        decode_reply,
        node::Relay,
        shard::{NeedsReplica, ResetTime},
    },
};
use crate::runtime::deadline::{Deadline as _, HALF};

/// How long calls to the leader go through another coordinator before the direct way is tried again.
const RELAY_TTL: Duration = Duration::from_secs(10);

impl Router {
    /// Calls the leading coordinator, directly or through another coordinator that can reach it.
    pub async fn coordinate<R: LeaderRpc>(&self, request: R, deadline: Instant) -> Result<R::Reply, Error> {
        let (is_idempotent, mut attempts) = (R::EFFECT != Effect::NotIdempotent, Attempts::default());
        match self.call_leader(&EncodedCall::new(&request), is_idempotent, &mut attempts, deadline).await {
            Ok(reply) => decode_reply::<R>(&reply),
            Err(error) if R::EFFECT == Effect::None => Err(error),
            Err(error) => Err(attempts.fail(error)),
        }
    }

    /// Returns the result of the last attempt, and records the failures before it.
    async fn call_leader(
        &self,
        call: &EncodedCall,
        is_idempotent: bool,
        attempts: &mut Attempts,
        deadline: Instant,
    ) -> Result<Bytes, Error> {
        let mut backoff = Backoff::new();
        let mut last = Error::Unavailable("no coordinator responds".into());
        let mut attempt = 0;
        let mut silent = None;
        while Instant::now() < deadline {
            match self.0.local_service.handle(call, deadline).await {
                // Only at first: a replica that was removed from the group goes on naming its last leader.
                Err(Error::NotLeader { leader: Some(leader) }) if attempt == 0 && leader != self.me() => {
                    *self.0.coordinator.write() = Some(Peer::Node(leader));
                }
                Err(Error::NotLeader { .. }) => {}
                result => return result,
            }
            if let Some(relay_route) = self.relay_route() {
                match self.relay(&relay_route.via, relay_route.to, call, deadline).await {
                    Err(error) if is_retryable(&error, is_idempotent) => {
                        *self.0.relay_route.write() = None;
                        attempts.fail(error.clone());
                        last = error;
                    }
                    result => return result,
                }
            }
            let hint = self.0.coordinator.read().clone();
            let peer = match hint {
                Some(peer) => peer,
                None => match self.nth_coordinator(attempt) {
                    Some(peer) => peer,
                    None => break,
                },
            };
            attempt += 1;
            let soon = self.attempt_deadline(is_idempotent, deadline);
            match self.call_encoded(&peer, ConnectionClass::Main, call, soon).await {
                Err(Error::NotLeader { leader: Some(leader) }) if Peer::Node(leader) != peer => {
                    if silent == Some(leader) {
                        // The leader is alive; only the link from this node to it is down.
                        let until = Instant::now() + RELAY_TTL;
                        *self.0.relay_route.write() = Some(RelayRoute { via: peer, to: leader, until });
                    } else {
                        *self.0.coordinator.write() = Some(Peer::Node(leader));
                        continue;
                    }
                }
                Err(error) if is_retryable(&error, is_idempotent) => {
                    *self.0.coordinator.write() = None;
                    if !matches!(error, Error::NotLeader { .. }) {
                        attempts.fail(error.clone());
                        last = error;
                        silent = if let Peer::Node(id) = peer { Some(id) } else { silent };
                    }
                }
                result => {
                    *self.0.coordinator.write() = Some(peer);
                    return result;
                }
            }
            sleep_until(deadline.min(backoff.next_attempt())).await;
        }
        Err(last)
    }

    fn relay_route(&self) -> Option<RelayRoute> {
        self.0.relay_route.read().clone().filter(|relay_route| Instant::now() < relay_route.until)
    }

    /// Sends a call to another node through a coordinator.
    async fn relay(
        &self,
        via: &Peer,
        to: NodeId,
        call: &EncodedCall,
        deadline: Instant,
    ) -> Result<Bytes, Error> {
        self.call_node(via, &Relay { to, call: call.clone() }, deadline).await
    }

    /// Calls a worker, through a coordinator if the worker does not answer this node. The call must be
    /// idempotent.
    pub async fn call_worker<R: Rpc>(
        &self,
        worker: NodeId,
        request: &R,
        deadline: Instant,
    ) -> Result<R::Reply, Error> {
        let call = EncodedCall::new(request);
        let (me, map) = (self.me(), self.map());
        let coordinators = map.iter().flat_map(|map| map.coordinators.keys().copied());
        let others: Vec<NodeId> = coordinators.filter(|id| *id != me).collect();
        let soon = if others.is_empty() { deadline } else { deadline.keeping(HALF) };
        let mut reply = self.call_encoded(&Peer::Node(worker), ConnectionClass::Main, &call, soon).await;
        let mut attempts = Attempts::default();
        for via in others {
            let Err(error @ (Error::Unavailable(_) | Error::Unknown(_))) = reply else { break };
            attempts.fail(error);
            reply = self.relay(&Peer::Node(via), worker, &call, deadline).await;
        }
        decode_reply::<R>(&reply.map_err(|error| attempts.fail(error))?)
    }

    /// Returns the deadline for one coordinator: half of the time left if the call is idempotent and there is
    /// another coordinator to try.
    fn attempt_deadline(&self, is_idempotent: bool, deadline: Instant) -> Instant {
        let known = self.map().map_or_else(|| self.0.seeds.read().len(), |map| map.coordinators.len());
        if known > 1 && is_idempotent { deadline.keeping(HALF) } else { deadline }
    }

    /// Returns whether a group needs the replica of a node, as confirmed by the group's leader.
    pub async fn needs_replica(
        &self,
        group: GroupId,
        node: NodeId,
        deadline: Instant,
    ) -> Result<bool, Error> {
        let map = self.map().ok_or_else(|| self.no_shards())?;
        let mut members: Vec<NodeId> = match map.shard(group) {
            _ if group == GroupId::COORDINATOR => map.coordinators.keys().copied().collect(),
            Some((_, shard)) => shard.replicas.clone(),
            None => return Err(Error::NotFound(format!("there is no shard {group}"))),
        };
        members.retain(|member| *member != node);
        self.call_group_leader(group, &members, &NeedsReplica { group, node, epoch: map.epoch }, deadline)
            .await
    }

    /// Makes a shard's leader set the shard's time back to the clocks' time. Returns by how many
    /// milliseconds.
    pub async fn reset_time(&self, group: GroupId, deadline: Instant) -> Result<u64, Error> {
        let map = self.map().ok_or_else(|| self.no_shards())?;
        let (_, shard) = map
            .shard(group)
            .ok_or_else(|| Error::NotFound(format!("there is no shard {group}; GET /cluster lists them")))?;
        self.call_group_leader(group, &shard.replicas, &ResetTime { group }, deadline).await
    }

    /// Calls these members of a group until one succeeds: only the leader does. The call must be idempotent.
    async fn call_group_leader<R: Rpc>(
        &self,
        group: GroupId,
        members: &[NodeId],
        request: &R,
        deadline: Instant,
    ) -> Result<R::Reply, Error> {
        let mut last = Error::Unavailable(format!("group {group} has no other members"));
        let mut attempts = Attempts::default();
        // The last known leader answers soonest; a silent replica would use up all the time.
        let leader = self.leader_of(group).filter(|leader| members.contains(leader));
        let others = members.iter().copied().filter(|member| Some(*member) != leader);
        for replica in leader.into_iter().chain(others) {
            match self.call_node(&Peer::Node(replica), request, deadline).await {
                Ok(reply) => return Ok(reply),
                Err(error) => last = attempts.fail(error),
            }
        }
        Err(last)
    }

    /// Returns the coordinator for this attempt, cycling through those of the map, then those that this node
    /// was started with. After a long absence, either list may be the newer one.
    fn nth_coordinator(&self, attempt: usize) -> Option<Peer> {
        let me = self.me();
        let map = self.map();
        let known = map.iter().flat_map(|map| map.coordinators.keys()).filter(|id| **id != me);
        let known = known.map(|id| Peer::Node(*id));
        let peers: Vec<Peer> = known.chain(self.0.seeds.read().iter().cloned()).collect();
        (!peers.is_empty()).then(|| peers[attempt % peers.len()].clone())
    }
}

/// Returns whether another coordinator may be asked after this error.
fn is_retryable(error: &Error, is_idempotent: bool) -> bool {
    match error {
        Error::NotLeader { .. } | Error::Unavailable(_) => true,
        Error::Unknown(_) => is_idempotent,
        _ => false,
    }
}
