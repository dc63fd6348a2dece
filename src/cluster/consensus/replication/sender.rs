//! The sending side of Raft messages: openraft's network traits over [`crate::cluster::peer`].

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{
    Stream, StreamExt,
    future::{Either, ready},
    stream,
};
use openraft::{
    OptionalSend, RaftNetworkFactory, RaftNetworkV2,
    base::{BoxFuture, BoxStream},
    errors::{ReplicationClosed, StreamingError, Unreachable},
    network::{RPCOption, stream_append_sequential},
    raft::{TransferLeaderRequest, TransferLeaderResponse},
};
use quoring_api::ids::{GroupId, NodeId};
use raft_store::{
    SnapshotData,
    types::{Node, TypeConfig},
    version::{CallReply, StreamReply, call_reply, stream_reply},
};
use tokio::time::{Instant, timeout};

use super::{
    ahead::{Append, Outbox},
    session::{Session, open, outrun_error, rpc_error},
    signals::Signals,
};
use crate::{
    cluster::{
        consensus::{
            forms::Form,
            snapshot::{throttle::SnapshotThrottle, transfer},
            types::{AppendRequest, RpcError, Snapshot, SnapshotResponse, Vote, VoteRequest, VoteResponse},
            wire::{self, method},
        },
        peer::{CallError, ConnectionClass, Links, Peer},
    },
    runtime::metrics::SNAPSHOT_FAILURES_TOTAL,
};

/// Timeout of a call with a small response, and of a connection for appends.
const CONTROL_TIMEOUT: Duration = Duration::from_secs(2);

/// Creates the senders of one group.
pub(crate) struct Transport {
    pub(crate) group: GroupId,
    pub(crate) links: Arc<Links>,
    /// Shared by all groups of the node.
    pub(crate) throttle: Arc<SnapshotThrottle>,
    pub(crate) signals: Signals,
}

/// Sends one group's messages to one member.
pub(crate) struct Sender {
    /// Whether this sends openraft's heartbeats, which here are appends to replicas that do not follow the
    /// leader yet ([`crate::cluster::consensus::election`]). Each is sent as a stream of its own, beside the
    /// replication's. Their order does not matter, so they form no session.
    heartbeats: bool,
    group: GroupId,
    member: NodeId,
    to: Peer,
    links: Arc<Links>,
    throttle: Arc<SnapshotThrottle>,
    signals: Signals,
}

impl RaftNetworkFactory<TypeConfig> for Transport {
    type Network = Sender;

    async fn new_client(&mut self, target: u64, _node: &Node) -> Sender {
        self.sender(target, false)
    }

    async fn new_heartbeat_client(&mut self, target: u64, _node: &Node) -> Sender {
        self.sender(target, true)
    }
}

impl Transport {
    fn sender(&self, target: u64, heartbeats: bool) -> Sender {
        Sender {
            heartbeats,
            group: self.group,
            member: NodeId(target),
            to: Peer::Node(NodeId(target)),
            links: self.links.clone(),
            throttle: self.throttle.clone(),
            signals: self.signals.clone(),
        }
    }
}

impl Sender {
    /// Fails for a paused member, so that openraft backs off as it does from a dead one.
    fn check_not_paused(&self) -> Result<(), Unreachable<TypeConfig>> {
        if self.signals.streams.is_paused(self.member) {
            return Err(Unreachable::from_string("the member's disk is full"));
        }
        Ok(())
    }

    async fn ask<T: Form>(&self, method: u8, body: Bytes) -> Result<T, RpcError> {
        let deadline = Instant::now() + CONTROL_TIMEOUT;
        open(self.links.call(&self.to, ConnectionClass::Control, method, body, deadline).await)
    }
}

impl RaftNetworkV2<TypeConfig> for Sender {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        request: AppendRequest,
        option: RPCOption,
    ) -> Result<CallReply, RpcError> {
        self.signals.sent_commit.raise(request.leader_commit.as_ref());
        let body = wire::append(self.group, 0, self.signals.replicated_index.get(), &request);
        // openraft sends a member no further heartbeat until this call ends.
        let response = timeout(option.hard_ttl(), self.ask(method::APPEND_ONE, body)).await;
        let response = response.map_err(|_| rpc_error(&CallError::Timeout))??;
        let last = request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id);
        Ok(call_reply(response, request.prev_log_id, last))
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<StreamReply, RpcError>>, RpcError>>
    where
        S: Stream<Item = AppendRequest> + OptionalSend + Unpin + 'static,
    {
        if self.heartbeats {
            return stream_append_sequential(self, input, option);
        }
        Box::pin(async move {
            // openraft's alpha pauses between its attempts only where the input is polled for the first
            // request: connecting before that would retry without a pause.
            let mut input = input;
            let Some(first) = input.next().await else {
                return Ok::<BoxStream<'s, _>, _>(Box::pin(stream::empty()));
            };
            self.check_not_paused().map_err(RpcError::from)?;
            // Before the connection, so that a stream which openraft has closed cannot replace its successor.
            let mut outrun = Box::pin(self.signals.streams.open(self.member));
            // One session stays on one connection, whose order is the session's order.
            let deadline = Instant::now() + CONTROL_TIMEOUT;
            let conn = self.links.connection(&self.to, ConnectionClass::Main, deadline).await;
            let conn = conn.map_err(|error| rpc_error(&error))?;
            let (group, conn_id, outbox) = (self.group, conn.id(), self.signals.outbox.clone());
            let known_commit = self.signals.known_commit.clone();
            let shorten = move |mut request: AppendRequest| {
                // openraft names only the commits that this replica has led. A full member would take all
                // that it has missed for new entries, which pass whatever its space.
                if request.leader_commit.is_none_or(|id| id.leader_id < request.vote.leader_id) {
                    let known = known_commit.lock().filter(|id| id.leader_id <= request.vote.leader_id);
                    request.leader_commit = request.leader_commit.max(known);
                }
                if !Outbox::may_shorten(&request) {
                    return Either::Left(ready(Append::from(request)));
                }
                let outbox = outbox.clone();
                Either::Right(Box::pin(async move { outbox.shorten(group, conn_id, request).await }))
            };
            let mut session = Session::new(self.group, &self.signals, conn, first.vote);
            tokio::select! {
                biased;
                append = shorten(first) => session.take(append),
                () = &mut outrun => return Err(outrun_error()),
            }
            let state = Some((session, Some(input.then(shorten)), outrun));
            let answers = stream::unfold(state, |state| async move {
                let (mut session, mut requests, mut outrun) = state?;
                let answer = tokio::select! {
                    biased;
                    () = &mut outrun => Err(outrun_error()),
                    answer = session.next(&mut requests) => answer?,
                };
                // openraft reads a closed stream to its end, and a failed session would repeat its error.
                let state = matches!(answer, Ok(Ok(_))).then_some((session, requests, outrun));
                Some((answer.map(stream_reply), state))
            });
            Ok::<BoxStream<'s, _>, _>(Box::pin(answers))
        })
    }

    async fn vote(&mut self, request: VoteRequest, _option: RPCOption) -> Result<VoteResponse, RpcError> {
        let body = wire::message(self.group, &(request, self.signals.leader_down.get()));
        self.ask(method::VOTE, body).await
    }

    async fn pre_vote(&mut self, request: VoteRequest, _option: RPCOption) -> Result<VoteResponse, RpcError> {
        let body = wire::message(self.group, &(request, self.signals.leader_down.get()));
        self.ask(method::PRE_VOTE, body).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse, StreamingError<TypeConfig>> {
        self.check_not_paused()?;
        let covered = snapshot.meta.last_log_id.map_or(0, |last| last.index);
        let sending = self.signals.retention.begin(self.member, covered);
        let throttle = &self.throttle;
        tokio::select! {
            closed = cancel => Err(closed.into()),
            result = transfer::send(&self.links, throttle, &sending, &self.to, self.group, vote, snapshot) => {
                result.inspect_err(|error| {
                    // A full disk has an alert of its own.
                    if !self.signals.has_full_peer.load(Ordering::Relaxed) {
                        metrics::counter!(SNAPSHOT_FAILURES_TOTAL).increment(1);
                    }
                    if let Some(omitted) = self.throttle.failures.pass() {
                        tracing::warn!(group = %self.group, to = %self.member, %error, omitted, "send a snapshot");
                    }
                })
            }
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RpcError> {
        self.ask(method::TRANSFER, wire::message(self.group, &request)).await
    }
}
