//! Requests forwarded to another replica, and when to stop waiting for their replies.
//!
//! A leader that is cut off answers nothing, and neither does its connection. While a leader is silent:
//! - New requests are not sent to it, so any of them can be tried elsewhere.
//! - A query is abandoned and tried elsewhere, as it has no effect.
//! - A write waits until another replica leads, as the old leader may only be stalled. The write may be in
//!   the log that the new leader continues, so its outcome is then unknown.
//! - A write that cannot be repeated also waits for [`WRITE_PATIENCE`]. For example, a busy leader hands its
//!   shard over, and then stalls for a second. Its late reply says what became of the write.

use std::time::Duration;

use bytes::Bytes;
use quoring_api::{
    error::Error,
    format::ClusterVersion,
    ids::{Epoch, GroupId, NodeId},
};
use tokio::time::{Instant, timeout_at};

use super::{calls::call_error, state::Router};
use crate::{
    cluster::{
        peer::{CallError, ConnectionClass, Peer},
        rpc::{
            EncodedCall, Rpc as _, decode_reply, decode_result,
            shard::{
                NeedsReplica, QUERY, RELAYED_WRITE, TIMED_QUERY, TIMED_RELAYED_WRITE, TIMED_WRITE, WRITE,
                encode_write, take_phases,
            },
            watch::{AwaitNews, News},
        },
    },
    runtime::{
        metrics::latency,
        trace::{self, Phase},
    },
};

/// Time to wait for a new connection. Connecting goes on after that, for the next attempt.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(300);

/// Time after which a reply may never come, so the connection is checked.
const SLOW_CALL_AFTER: Duration = Duration::from_millis(500);

/// Interval between these checks.
const SLOW_CALL_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The time for which a write that cannot be repeated waits for an unresponsive node. The node's whole
/// silence is then about as long as an election timeout, so the writers of a lost leader wait hardly longer.
const WRITE_PATIENCE: Duration = Duration::from_millis(750);

/// Time for a replica to say whether it leads.
const LEADER_CHECK_TIMEOUT: Duration = Duration::from_millis(300);

/// The kind of a forwarded request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RequestKind {
    Write {
        is_idempotent: bool,
    },
    /// A write that may be repeated, and that the node passes on to the leader.
    RelayedWrite,
    Query,
    /// A query that waits for changes. Its time says nothing about the node that has it.
    Wait,
    /// The same for many shards.
    News,
}

impl RequestKind {
    fn waits(self) -> bool {
        matches!(self, Self::Wait | Self::News)
    }
}

/// Records the time of a forwarded request, however it ends: those without a reply are the slowest.
struct Forwarded {
    request: RequestKind,
    since: Instant,
}

impl Drop for Forwarded {
    fn drop(&mut self) {
        match self.request {
            RequestKind::Write { .. } | RequestKind::RelayedWrite => {
                latency::FORWARDED_WRITE.record(self.since.elapsed())
            }
            RequestKind::Query => latency::FORWARDED_READ.record(self.since.elapsed()),
            RequestKind::Wait | RequestKind::News => {}
        }
    }
}

impl Router {
    /// Forwards a request to another node's replica of a shard and returns its reply.
    pub(super) async fn call_replica(
        &self,
        (group, node): (GroupId, NodeId),
        request: RequestKind,
        body: Bytes,
        deadline: Instant,
    ) -> Result<Bytes, Error> {
        trace::enter(Phase::Hop);
        let timer = trace::timer()
            .filter(|_| !request.waits())
            .filter(|_| self.0.links.cluster_version() >= Some(ClusterVersion::PLANS_AND_MERGES));
        let method = match request {
            RequestKind::RelayedWrite if timer.is_some() => TIMED_RELAYED_WRITE,
            RequestKind::RelayedWrite => RELAYED_WRITE,
            RequestKind::Write { .. } if timer.is_some() => TIMED_WRITE,
            RequestKind::Query if timer.is_some() => TIMED_QUERY,
            RequestKind::Write { .. } => WRITE,
            RequestKind::Query | RequestKind::Wait => QUERY,
            RequestKind::News => AwaitNews::METHOD,
        };
        let (now, last) = (Instant::now(), self.reply_deadline(deadline));
        let (peer, soon) = (Peer::Node(node), last.min(now + CONNECT_TIMEOUT));
        let conn = self.0.links.connection(&peer, ConnectionClass::Main, soon).await.map_err(call_error)?;
        if conn.is_unresponsive() {
            return Err(Error::Unavailable(format!("node {node} does not respond")));
        }
        let mut call = conn.call(method, body).map_err(call_error)?;
        let _forwarded = Forwarded { request, since: now };
        let (mut until, mut unresponsive_since) = (now + SLOW_CALL_AFTER, None);
        loop {
            if let Ok(reply) = timeout_at(until.min(last), &mut call).await {
                let mut reply = reply.map_err(call_error)?;
                if let Some(timer) = timer {
                    timer.lock().nest(&take_phases(&mut reply)?, Instant::now());
                }
                return decode_result(reply);
            }
            if until >= last {
                return Err(call_error(CallError::Timeout));
            }
            until = Instant::now() + if request.waits() { SLOW_CALL_AFTER } else { SLOW_CALL_POLL_INTERVAL };
            if !conn.is_unresponsive() {
                unresponsive_since = None;
                continue;
            }
            let is_idempotent = match request {
                RequestKind::Write { is_idempotent } => is_idempotent,
                RequestKind::RelayedWrite => true,
                RequestKind::Query | RequestKind::Wait | RequestKind::News => {
                    return Err(Error::Unavailable(format!("node {node} no longer responds")));
                }
            };
            let waited = unresponsive_since.get_or_insert_with(Instant::now).elapsed();
            match self.heard_leader(group).filter(|leader| *leader != node) {
                Some(leader) if is_idempotent || waited >= WRITE_PATIENCE => {
                    return Err(Error::Unknown(format!(
                        "node {node} no longer responds, and node {leader} leads the shard now"
                    )));
                }
                Some(_) => {}
                None => self.find_leader(group, node),
            }
        }
    }

    /// Sends a write straight to the leader of its shard.
    pub(super) async fn write_at(
        &self,
        (group, leader): (GroupId, NodeId),
        command: &Bytes,
        is_idempotent: bool,
        deadline: Instant,
    ) -> Result<Bytes, Error> {
        let call = encode_write(group, deadline, command);
        self.call_replica((group, leader), RequestKind::Write { is_idempotent }, call, deadline).await
    }

    /// Waits for news at a node, which may be this one, for as long as that node responds.
    pub(super) async fn await_news(
        &self,
        node: NodeId,
        call: &AwaitNews,
        deadline: Instant,
    ) -> Result<News, Error> {
        let Some(first) = call.shards.first().filter(|_| node != self.me()) else {
            return self.call_node(&Peer::Node(node), call, deadline).await;
        };
        let body = EncodedCall::new(call).body(deadline);
        decode_reply::<AwaitNews>(
            &self.call_replica((first.group, node), RequestKind::News, body, deadline).await?,
        )
    }

    /// Looks for a new leader of a shard whose known leader is silent, unless this node has a replica that
    /// stays, which learns of it anyway. One task does so for all waiting requests.
    fn find_leader(&self, group: GroupId, silent: NodeId) {
        let Some(map) = self.map() else { return };
        let Some((_, shard)) = map.shard(group) else { return };
        let stays = self.0.host.get(group).is_some() && shard.replicas.contains(&self.me());
        if stays || !self.0.leader_searches.lock().insert(group) {
            return;
        }
        // An outgoing replica can be elected until its move has ended.
        let (router, replicas) = (self.clone(), [&shard.replicas[..], &shard.outgoing].concat());
        self.tasks().spawn("find a leader", async move {
            for replica in replicas.into_iter().filter(|replica| *replica != silent) {
                // Only a leader answers this call, after it has confirmed its leadership.
                let call = NeedsReplica { group, node: replica, epoch: Epoch::default() };
                let deadline = Instant::now() + LEADER_CHECK_TIMEOUT + router.clock().distance();
                if router.call_node(&Peer::Node(replica), &call, deadline).await.is_ok() {
                    router.set_leader_hint(group, Some(replica));
                }
            }
            router.0.leader_searches.lock().remove(&group);
        });
    }
}
