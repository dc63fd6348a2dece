//! The gateway's part in early answers (`consensus::early`).
//!
//! Only a replica can answer early. A gateway without one therefore sends a write to a distant leader through
//! the replica in its own zone, the *relay*. The hop within the zone is short, and saves a long round trip.
//!
//! Only a write that may be repeated takes that way. A relay that fails would leave any other write in doubt,
//! although its gateway and its leader are healthy.

use std::{future::ready, sync::Arc};

use bytes::Bytes;
use futures_util::{FutureExt as _, future::select};
use quoring_api::{
    error::{Error, Outcome},
    format::ClusterVersion,
    ids::{GroupId, NodeId},
};
use tokio::time::{Instant, timeout};

use super::{forward::RequestKind, state::Router, unresponsive::Callee};
use crate::{
    cluster::{
        consensus::{early::Notice, group::Group},
        peer::Conn,
        replica::gate,
        rpc::shard::{encode_relayed, encode_write, encode_write_answer, is_provisional},
    },
    runtime::metrics::EARLY_ANSWERS_TOTAL,
};

/// With more replicas, a follower and its leader are no majority.
const MAX_EARLY_REPLICAS: usize = 3;

/// The time for which only the relay has a write, in distances. Without an early answer, a write takes two
/// round trips.
const RELAY_DISTANCES: u32 = 2;

impl Router {
    /// Returns whether every node knows early answers, and the setting allows them.
    pub(crate) fn has_early_answers(&self) -> bool {
        self.0.map.load().as_ref().is_some_and(|map| {
            map.settings.version >= ClusterVersion::EARLY_ANSWERS && map.all_settings().early_answers
        })
    }

    /// Answers the calls of a notice from this node's replica, unless the leader's replies come first.
    pub(crate) async fn answer_early(&self, leader: Arc<Conn>, notice: Notice) {
        let epoch = *self.0.epoch.borrow();
        let (Some(sender), Ok((replica, _))) = (leader.peer().node, self.replica(notice.group, epoch)) else {
            return;
        };
        let places = notice.tickets.iter().map(|ticket| ticket.place).collect();
        let replies = replica.holds().awaited.collect(&replica, notice.log_id(sender), places).await;
        for (ticket, reply) in notice.tickets.iter().zip(replies) {
            if leader.answer_here(ticket.call, |method| encode_write_answer(method, reply?)) {
                metrics::counter!(EARLY_ANSWERS_TOTAL).increment(1);
            }
        }
    }

    /// Returns the relay for a write that may be repeated, if the write gains by one.
    pub(super) fn relay_for(&self, (group, leader): (GroupId, NodeId), command: &Bytes) -> Option<NodeId> {
        if self.clock().distance().is_zero() || !self.has_early_answers() {
            return None;
        }
        let map = self.map()?;
        let replicas = &map.shard(group)?.1.replicas;
        let is_far = !self.0.near_nodes.load().contains(&leader);
        if !is_far || replicas.len() > MAX_EARLY_REPLICAS || replicas.contains(&self.me()) {
            return None;
        }
        let is_fit =
            |relay: &NodeId| !self.is_avoided(*relay) && !self.0.unresponsive.contains(Callee::Relay(group));
        let relay = self.near_replica(group, replicas).filter(is_fit)?;
        gate::decode(command).ok()?.footprint().map(|_| relay)
    }

    /// Sends a write through a relay. If that fails or is slow, the write also goes straight to the leader,
    /// which the relay alone may be cut off from.
    ///
    /// The first final reply wins. Any other result counts only once both ways have ended, because the write
    /// may still take effect on the other one.
    pub(super) async fn write_through(
        &self,
        relay: NodeId,
        (group, leader): (GroupId, NodeId),
        command: &Bytes,
        deadline: Instant,
    ) -> Result<Bytes, Error> {
        let call = encode_relayed(leader, &encode_write(group, deadline, command));
        let mut relayed =
            self.call_replica((group, relay), RequestKind::RelayedWrite, call, deadline).boxed();
        let is_unknown =
            |result: &Result<_, Error>| result.as_ref().is_err_and(|it| it.outcome() == Outcome::Unknown);
        match timeout(RELAY_DISTANCES * self.clock().distance(), &mut relayed).await {
            Ok(failed) if is_unknown(&failed) || matches!(failed, Err(Error::Unavailable(_))) => {
                relayed = ready(failed).boxed();
            }
            Ok(reply) => return reply,
            Err(_) => {}
        }
        // The leader may be at fault, so the relay's node stays in use for other shards and for reads.
        self.0.unresponsive.insert(Callee::Relay(group));
        let direct = self.write_at((group, leader), command, true, deadline).boxed();
        let is_final = |result: &Result<Bytes, _>| result.as_ref().is_ok_and(|reply| !is_provisional(reply));
        let (first, other) = select(relayed, direct).await.factor_first();
        if is_final(&first) {
            return first;
        }
        let second = other.await;
        if is_unknown(&first) && !is_final(&second) { first } else { second }
    }

    /// Passes another node's write on. A relay that is cut off from the leader refuses it, because the write
    /// would otherwise wait in vain although its gateway may reach the leader.
    pub(crate) async fn relay_write(
        &self,
        (group, leader): (GroupId, NodeId),
        command: &Bytes,
        deadline: Instant,
    ) -> Result<Bytes, Error> {
        let follows = |replica: Arc<Group>| replica.leader() == Some(leader) && replica.hears_leader();
        if !self.0.host.get(group).is_some_and(follows) {
            return Err(Error::Unavailable("the replica of this zone does not hear that leader".into()));
        }
        self.write_at((group, leader), command, true, deadline).await
    }
}
