//! Reads and writes: finds the shard, and tries its replicas until one answers.
//!
//! The cells in these answers are [still encoded](crate::runtime::read_cell). The router's public traits hand
//! them out as they were written, and the gateway decodes their leases.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use quoring_api::{
    changes::Scope,
    command::{Command, Import, Reply, Version},
    error::{Attempts, Error, Outcome},
    format::ClusterVersion,
    ids::{Epoch, GroupId, KeyRange, NodeId},
    transaction::Step,
};
use quoring_core::{
    auth::TokenId,
    shard::{
        ranges::Extension,
        request::{Answer, Asker, Query, Request, Response, encode_command},
    },
};
use tokio::time::{Instant, timeout_at};

use super::{
    calls::Backoff, expiring::Expiring, forward::RequestKind, replica_selector::ReplicaSelector,
    shard_ref::ShardRef, state::Router,
};
use crate::{
    cluster::{
        replica::{ShardReplica, gate, local},
        rpc::shard::{
            Consistency, Covered, QueryResponse, ShardQuery, decode_shard_response, decode_write_reply,
            is_provisional,
        },
    },
    runtime::trace::{self, Phase},
};

/// The shard that a query goes to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Target<'a> {
    /// The shard of a row.
    Row(&'a str),
    /// The shard with this number and key range in the caller's map, for scans and lists of tables.
    Shard(GroupId, KeyRange),
}

/// A request to a shard.
pub(super) enum ShardRequest {
    /// An encoded command, and whether it is applied once however often it is sent.
    Write(Bytes, bool),
    /// A command that is encoded anew for each attempt.
    Expiring(Box<Expiring>),
    /// An encoded step that ends a transaction, and may be repeated. It counts against no quota, because the
    /// requests that have used the quota up may all be waiting for it. The renewal and the end of a Consul
    /// session take this way too.
    Ending(Bytes),
    Query(Query, Consistency),
}

impl ShardRequest {
    fn needs_leader(&self) -> bool {
        !matches!(self, ShardRequest::Query(_, Consistency::Stale))
    }

    /// Returns whether the request counts against its shard's share. Watchers have bounds of their own.
    fn needs_quota(&self) -> bool {
        !self.waits() && !matches!(self, ShardRequest::Ending(_) | ShardRequest::Query(Query::Changes(_), _))
    }

    /// Returns whether the request waits at the leader.
    fn waits(&self) -> bool {
        matches!(self, ShardRequest::Query(query, _) if query.facts(None).wait.is_some())
    }

    fn is_idempotent(&self) -> bool {
        match self {
            ShardRequest::Write(_, is_idempotent) => *is_idempotent,
            ShardRequest::Expiring(expiring) => expiring.command.idempotency_key.is_some(),
            ShardRequest::Ending(_) | ShardRequest::Query(..) => true,
        }
    }
}

/// A shard's reply.
pub(super) enum ShardReply {
    /// An encoded reply, and the shard's arc.
    Command(Bytes, KeyRange),
    Query(QueryResponse<Answer>, Option<Covered>),
}

impl ShardReply {
    fn into_reply(self) -> Result<(Reply, Option<Covered>), Error> {
        self.decode(decode_write_reply)
    }

    pub(super) fn into_response(self) -> Result<(Response, Option<Covered>), Error> {
        self.decode(decode_shard_response)
    }

    fn decode<R>(
        self,
        decode: impl Fn(&[u8]) -> Result<(R, Option<Version>), Error>,
    ) -> Result<(R, Option<Covered>), Error> {
        match self {
            ShardReply::Command(reply, key_range) => {
                let (reply, version) = decode(&reply)?;
                Ok((reply, version.map(|version| Covered { key_range, version, is_settled: true })))
            }
            ShardReply::Query(..) => Err(Error::Unknown("unexpected reply from the shard".into())),
        }
    }
}

impl Router {
    /// Proposes `command` to the shard of its rows, and says which writes the reply follows. The caller makes
    /// sure that all rows are in one shard ([`Router::locate`]). If a newer map places them in several, this
    /// fails with [`Error::WrongShard`] and has no effect.
    pub(crate) async fn propose_command(
        &self,
        command: Command,
        deadline: Instant,
    ) -> Result<(Reply, Option<Covered>), Error> {
        let Some(first) = command.writes.first() else {
            return Err(Error::Invalid("a command needs at least one write".into()));
        };
        let birth = self.birth(deadline).await?.filter(|_| command.idempotency_key.is_some());
        let shard_ref = match &command.writes[..] {
            [_] => ShardRef::Row(&first.row),
            writes => ShardRef::Rows(writes),
        };
        let request = match self.1.expires_at {
            None => ShardRequest::Write(encode_command(&command, birth), command.idempotency_key.is_some()),
            Some(expires_at) => {
                ShardRequest::Expiring(Box::new(Expiring { command: command.clone(), birth, expires_at }))
            }
        };
        self.attempt(shard_ref, &request, deadline).await?.into_reply()
    }

    /// Proposes the step of a transaction to the shard of its rows. If the map places them in several, this
    /// fails with [`Error::WrongShard`] and has no effect.
    pub(crate) async fn propose_step(
        &self,
        step: Step,
        extension: Extension,
        deadline: Instant,
    ) -> Result<(Response, Option<Covered>), Error> {
        let partitioner = self.require_map()?.partitioner();
        let (first, last) = extension.span(&step, partitioner);
        let (is_repeatable, is_retreat) = (step.is_repeatable(), extension.is_retreat);
        let has_key = matches!(step, Step::Commit { idempotency_key: Some(_), .. });
        let birth = self.birth(deadline).await?.filter(|_| has_key);
        let body = Request::step(step, extension, birth).encode();
        let request = if is_repeatable && !is_retreat {
            ShardRequest::Ending(body)
        } else {
            ShardRequest::Write(body, false)
        };
        self.attempt(ShardRef::Span(first, last), &request, deadline).await?.into_response()
    }

    /// Begins or renews a subscription in the shard with this number and key range. Returns false if the
    /// shard has no room for it.
    pub(crate) async fn propose_subscription(
        &self,
        (group, key_range): (GroupId, KeyRange),
        scope: Scope,
        owner: Option<TokenId>,
        deadline: Instant,
    ) -> Result<bool, Error> {
        let has_askers = self.require_map()?.settings.version >= ClusterVersion::REVISED_RULES;
        let asker = has_askers.then_some(Asker { owner, instead_of: None });
        let request = ShardRequest::Write(Request::Subscribe { scope, asker }.encode(), true);
        match self.attempt(ShardRef::Shard(group, key_range), &request, deadline).await {
            Ok(reply) => Ok(reply.into_reply()?.0 == Reply::Subscribed(true)),
            // A subscription that may have begun does no harm, and the caller asks again.
            Err(Error::Unknown(_)) if Instant::now() < deadline => Ok(true),
            Err(error) => Err(error),
        }
    }

    /// Commits a part of a backup in the shard with this number and key range.
    pub async fn import(
        &self,
        group: GroupId,
        key_range: KeyRange,
        import: Import,
        deadline: Instant,
    ) -> Result<(), Error> {
        if self.offer(group, key_range, Request::Import(key_range, import), deadline).await? {
            return Ok(());
        }
        Err(Error::Refused(format!(
            "shard {group} does not take this part of the backup; unless another quoring restore has \
             completed, begin again on empty directories"
        )))
    }

    /// Commits a request in a shard of a cluster that may be closed, and returns whether it was taken.
    pub(super) async fn offer(
        &self,
        group: GroupId,
        key_range: KeyRange,
        request: Request,
        deadline: Instant,
    ) -> Result<bool, Error> {
        let request = ShardRequest::Write(request.encode(), true);
        match self.attempt(ShardRef::Import(group, key_range), &request, deadline).await? {
            ShardReply::Command(reply, _) => Ok(decode_write_reply(&reply)?.0 == Reply::Imported(true)),
            _ => Ok(false),
        }
    }

    /// Sends a query to one shard, and says which writes the response shows.
    pub(crate) async fn send_query(
        &self,
        target: Target<'_>,
        query: Query,
        consistency: Consistency,
        deadline: Instant,
    ) -> Result<(QueryResponse<Answer>, Option<Covered>), Error> {
        if let Some(since) = query.facts(None).since {
            gate::admit_query(since, self.0.links.cluster_version())?;
        }
        let shard_ref = match target {
            Target::Row(row) => ShardRef::Row(row),
            Target::Shard(group, key_range) => ShardRef::Shard(group, key_range),
        };
        // A replica that has left its shard gets no more entries, so it is asked last.
        let is_stale = consistency == Consistency::Stale;
        let mut near = None;
        if is_stale && let Ok(Some((group, key_range, replicas))) = self.replicas(shard_ref) {
            if replicas.contains(&self.me())
                && let Some(reply) = self.query_local(group, key_range, &query, deadline).await
            {
                return Ok(reply);
            }
            near = self.near_replica(group, &replicas).map(|node| (group, key_range, node));
        }
        let request = ShardRequest::Query(query, consistency);
        let reply = match near {
            Some(near) => Box::pin(self.attempt_near(shard_ref, near, &request, deadline)).await,
            None => self.attempt(shard_ref, &request, deadline).await,
        };
        match (reply, &request) {
            (Ok(ShardReply::Query(reply, covered)), _) => Ok((reply, covered)),
            (Ok(ShardReply::Command(..)), _) => {
                Err(Error::Unavailable("unexpected reply from the shard".into()))
            }
            (Err(error @ (Error::Unavailable(_) | Error::Busy(_))), ShardRequest::Query(query, _))
                if is_stale =>
            {
                let Ok(Some((group, key_range, _))) = self.replicas(shard_ref) else { return Err(error) };
                Box::pin(self.query_local(group, key_range, query, deadline)).await.ok_or(error)
            }
            (Err(error), _) => Err(error),
        }
    }

    /// Tries the replicas of a shard, the leader first, until one answers or the deadline passes.
    pub(super) fn attempt(
        &self,
        shard_ref: ShardRef<'_>,
        request: &ShardRequest,
        deadline: Instant,
    ) -> impl Future<Output = Result<ShardReply, Error>> {
        self.attempt_with(ReplicaSelector::default(), shard_ref, request, deadline)
    }

    /// Works as [`Self::attempt`], in the order of this selector.
    pub(super) async fn attempt_with(
        &self,
        mut selector: ReplicaSelector,
        shard_ref: ShardRef<'_>,
        request: &ShardRequest,
        deadline: Instant,
    ) -> Result<ShardReply, Error> {
        let mut backoff = Backoff::new();
        let mut last = self.no_shards();
        let (mut _quota_permit, mut is_retry) = (None, false);
        let mut attempts = Attempts::default();
        loop {
            let epoch = *self.0.epoch.borrow();
            let placed = self.replicas(shard_ref).map_err(|error| attempts.fail(error))?;
            if let Some((group, key_range, replicas)) = placed {
                if !is_retry && request.needs_quota() {
                    _quota_permit = Some(self.0.quotas.acquire(group)?);
                }
                let node = selector.next(self.leader_of(group), &replicas);
                trace::attempt(group, node, std::mem::replace(&mut is_retry, true));
                match self.send(node, group, key_range, epoch, request, deadline).await {
                    Err(Error::NotLeader { leader }) => {
                        let news = leader.filter(|leader| *leader != node);
                        self.set_leader_hint(group, news);
                        if news.is_some_and(|leader| !self.has_worker(leader)) {
                            self.0.newest_epoch_seen.fetch_max(epoch.0 + 1, Ordering::Relaxed);
                        }
                        if news.is_some_and(|leader| selector.should_try_now(leader, &replicas)) {
                            continue;
                        }
                        // If the hinted leader does not answer this node, the last error stays the most
                        // useful one.
                        if !news.is_some_and(|leader| selector.has_failed(leader)) {
                            last = Error::Unavailable(self.no_leader_reason(group).into());
                        }
                    }
                    Err(Error::WrongShard { epoch: theirs }) => {
                        self.0.newest_epoch_seen.fetch_max(theirs.0, Ordering::Relaxed);
                        self.doubt_leader(group, node);
                        last = Error::Unavailable("the shard is moving, or being split or merged".into());
                    }
                    Err(error @ Error::Unavailable(_)) => {
                        self.doubt_leader(group, node);
                        selector.mark_failed(node);
                        last = error;
                    }
                    Ok(done) => {
                        if request.needs_leader() {
                            self.set_leader_hint(group, Some(node));
                        }
                        return match attempts.in_doubt() {
                            Some(error) if matches!(&done, ShardReply::Command(reply, _) if is_provisional(reply)) => {
                                Err(error.clone())
                            }
                            _ => Ok(done),
                        };
                    }
                    Err(error) if error.outcome() == Outcome::Unknown => {
                        // A node that accepted the request and then fell silent may no longer lead.
                        self.doubt_leader(group, node);
                        if !request.is_idempotent() {
                            return Err(error);
                        }
                        selector.mark_failed(node);
                        attempts.fail(error);
                    }
                    Err(error) => return Err(attempts.fail(error)),
                }
            }
            if self.0.links.rolled_back_from().is_some() {
                let why = "this node no longer takes part in the cluster; use another one, and see /readyz";
                return Err(attempts.fail(Error::Unavailable(why.into())));
            }
            let due = backoff.next_attempt();
            if due >= deadline {
                return Err(attempts.fail(self.explain_unavailable(shard_ref, last)));
            }
            trace::enter(Phase::Retry);
            // A newer map may allow a retry at once.
            let mut epochs = self.epochs();
            let _ = timeout_at(due, epochs.wait_for(|newest| *newest != epoch)).await;
        }
    }

    /// Sends a request to one node, which may be this one.
    pub(super) async fn send(
        &self,
        node: NodeId,
        group: GroupId,
        key_range: KeyRange,
        epoch: Epoch,
        request: &ShardRequest,
        deadline: Instant,
    ) -> Result<ShardReply, Error> {
        let is_local = node == self.me();
        let command = match request {
            ShardRequest::Write(command, _) | ShardRequest::Ending(command) => command.clone(),
            ShardRequest::Expiring(expiring) => expiring.encode(self.clock().now()),
            ShardRequest::Query(query, consistency) if is_local => {
                let query = ShardQuery { consistency: *consistency, key_range, query, confirmation: None };
                let replica = self.replica_to_read(group, epoch, *consistency)?;
                let (response, covered) = local::answer(&self.0.host, replica, query, deadline).await?;
                return Ok(ShardReply::Query(response, Some(covered)));
            }
            ShardRequest::Query(query, consistency) => {
                let confirmation = self.0.host.confirmation(group);
                let query = ShardQuery { consistency: *consistency, key_range, query, confirmation };
                let call = query.encode(group, deadline);
                let sent_at = self.clock().moment();
                let kind = if request.waits() { RequestKind::Wait } else { RequestKind::Query };
                let reply = self.call_replica((group, node), kind, call, deadline).await;
                // A read has no effect, so it may be retried whatever happened to it.
                let reply = reply.map_err(|error| match error.outcome() {
                    Outcome::None => error,
                    Outcome::Unknown => Error::Unavailable(error.to_string()),
                })?;
                let (response, covered) = QueryResponse::decode(&reply, sent_at, key_range)?;
                return Ok(ShardReply::Query(response, covered));
            }
        };
        let reply = if is_local {
            local::write(self.replica(group, epoch)?, command, deadline).await
        } else {
            let is_idempotent = request.is_idempotent();
            match is_idempotent.then(|| self.relay_for((group, node), &command)).flatten() {
                Some(relay) => Box::pin(self.write_through(relay, (group, node), &command, deadline)).await,
                None => self.write_at((group, node), &command, is_idempotent, deadline).await,
            }
        };
        reply.map(|reply| ShardReply::Command(reply, key_range))
    }

    /// Returns this node's replica for a query. In a restored cluster, one that lags may still have only a
    /// part of the backup, which is no earlier state of the data. The same goes for a merged shard.
    pub(crate) fn replica_to_read(
        &self,
        group: GroupId,
        epoch: Epoch,
        consistency: Consistency,
    ) -> Result<(ShardReplica, Epoch), Error> {
        let (replica, epoch) = self.replica(group, epoch)?;
        if consistency == Consistency::Stale
            && self.0.map.load().as_ref().is_some_and(|map| map.restore.is_some())
            && !local::is_sealed(&replica)?
        {
            return Err(Error::Unavailable("a replica has not caught up with the restore; try again".into()));
        }
        if consistency == Consistency::Stale
            && let Some(map) = self.0.map.load().as_ref()
            && local::may_be_unfilled(&replica, map)?
        {
            return Err(Error::NotLeader { leader: replica.leader() });
        }
        Ok((replica, epoch))
    }

    async fn query_local(
        &self,
        group: GroupId,
        key_range: KeyRange,
        query: &Query,
        deadline: Instant,
    ) -> Option<(QueryResponse<Answer>, Option<Covered>)> {
        let epoch = *self.0.epoch.borrow();
        let replica = self.replica_to_read(group, epoch, Consistency::Stale).ok()?;
        let query = ShardQuery { consistency: Consistency::Stale, key_range, query, confirmation: None };
        trace::attempt(group, self.me(), false);
        let (response, covered) = local::answer(&self.0.host, replica, query, deadline).await.ok()?;
        Some((response, Some(covered)))
    }

    /// Returns the reason why no replica of a shard names a leader.
    fn no_leader_reason(&self, group: GroupId) -> &'static str {
        match self.map().and_then(|map| map.shard(group).map(|(_, shard)| shard.initialized)) {
            Some(false) => "the shard is still being created",
            _ => "the shard has no leader",
        }
    }
}
