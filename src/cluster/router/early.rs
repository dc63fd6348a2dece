//! The gateway's part in early answers (`consensus::early`).
//!
//! Only a replica can answer early. A gateway without one therefore sends a write to a distant leader through
//! the replica in its own zone, the *relay*. The hop within the zone is short, and saves a long round trip.
//!
//! Only a write that may be repeated takes that way. A relay that fails would leave any other write in doubt,
//! although its gateway and its leader are healthy.

use std::sync::Arc;

use bytes::Bytes;
use quoring_api::{
    error::{Error, Outcome},
    format::ClusterVersion,
    ids::{GroupId, NodeId},
};
use tokio::time::Instant;

use super::{forward::RequestKind, state::Router, unresponsive::Callee};
use crate::{
    cluster::{
        consensus::{early::Notice, group::Group},
        peer::Conn,
        replica::gate,
        rpc::shard::{encode_relayed, encode_write, encode_write_answer},
    },
    runtime::metrics::EARLY_ANSWERS_TOTAL,
};

/// With more replicas, a follower and its leader are no majority.
const MAX_EARLY_REPLICAS: usize = 3;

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
        let relay = self.near_replica(group, replicas).filter(|relay| !self.is_avoided(*relay))?;
        gate::decode(command).ok()?.footprint().map(|_| relay)
    }

    /// Sends a write through a relay. If that fails without an effect, this node tries the leader itself,
    /// which the relay alone may be cut off from.
    pub(super) async fn write_through(
        &self,
        relay: NodeId,
        (group, leader): (GroupId, NodeId),
        command: &Bytes,
        deadline: Instant,
    ) -> Result<Bytes, Error> {
        let call = encode_relayed(leader, &encode_write(group, deadline, command));
        match self.call_replica((group, relay), RequestKind::RelayedWrite, call, deadline).await {
            Err(Error::Unavailable(_)) if Instant::now() < deadline => {
                self.0.unresponsive.insert(Callee::Node(relay));
                self.write_at((group, leader), command, true, deadline).await
            }
            Err(error) if error.outcome() == Outcome::Unknown => {
                self.0.unresponsive.insert(Callee::Node(relay));
                Err(error)
            }
            reply => reply,
        }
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
