//! Requests that this node answers itself, for its own clients and for other nodes.

use std::{
    borrow::{Borrow, Cow},
    pin::pin,
    time::Duration,
};

use bytes::Bytes;
use quoring_api::{
    changes::{ChangeReply, Scope},
    command::{Proposal, Query, QueryResult, Reply, Timestamp},
    error::Error,
    format::ClusterVersion,
    ids::{Epoch, GroupId, KeyRange},
};
use quoring_core::{
    additions::{
        AddedProposal, AddedQuery, AddedResult, AnyProposal, AnyQuery, AnyReading, AnyResult,
        Extended::{Added, Released},
    },
    auth::TokenId,
    ring::map::IndexedMap,
    shard::{
        self,
        etcd::{self, Question},
        reads,
    },
};
use tokio::time::{Instant, sleep, timeout_at};

use super::{
    bulk::{self, BULK_FROM_BYTES},
    codec::encode,
    costs,
    evaluation::{run_in_turn, run_query},
    pages,
    shard::{LocalShards, ShardReplica, unavailable},
    view::ShardView,
    waiting,
};
use crate::{
    cluster::{
        consensus::{AHEAD_FROM_BYTES, Admission, host::Host},
        rpc::shard::{
            Consistency, Covered, QueryResponse, ShardQuery, foreign_api_since, is_added, is_command,
            is_locked, is_step, is_wrong_shard,
        },
    },
    runtime::{
        tasks::spawn_blocking,
        trace::{self, Phase},
    },
};

/// Interval at which a query that waits for changes checks that its replica still leads.
pub(super) const WAIT_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// How long a write waits for a full leader to hand over, or for a replica to catch up beside a full disk.
const MAX_ROOM_WAIT: Duration = Duration::from_secs(2);

/// Interval between its checks.
const ROOM_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Returns this node's replica of a shard, if it may serve.
pub fn local_replica(
    host: &Host,
    map: Option<&IndexedMap>,
    group: GroupId,
    epoch: Epoch,
) -> Result<(ShardReplica, Epoch), Error> {
    let shard = map.and_then(|map| map.shard(group)).map(|(_, shard)| shard);
    if map.is_some_and(|map| !map.may_serve(group, shard)) {
        return Err(shard.map_or(Error::WrongShard { epoch }, |_| Error::NotLeader { leader: None }));
    }
    // The reply to a write follows from the state, too.
    if host.store().is_diverged() {
        return Err(Error::Unavailable("this replica differs from the others, and is being rebuilt".into()));
    }
    Ok((ShardReplica::get(host, group).ok_or(Error::WrongShard { epoch })?, epoch))
}

/// Proposes a command to a shard; returns the shard machine's reply, still encoded.
pub async fn write(
    (group, epoch): (ShardReplica, Epoch),
    command: Bytes,
    deadline: Instant,
) -> Result<Bytes, Error> {
    waiting::check_serves(&group, epoch)?;
    group.sampler().note_write(group.any_shard().partitioner, &command);
    let foreign_since = foreign_api_since(&command);
    let (turns, mut turn, mut admitted) = (&group.holds().turns, None, None);
    match foreign_since.filter(|since| *since >= ClusterVersion::ETCD).and_then(|_| costs::of_write(&command))
    {
        Some((keyspace, claim)) => turn = Some(turns.take(&keyspace, claim, deadline).await?),
        None => turns.note_other_write(),
    }
    // A step of a transaction does not wait, because its rows in other shards are locked meanwhile.
    let weight = bulk::weight(&command);
    if weight >= BULK_FROM_BYTES && !is_step(&command) {
        trace::enter(Phase::Queue);
        admitted = Some(Box::pin(group.admit_bulk(command.len(), weight, deadline)).await?);
        waiting::check_serves(&group, epoch)?;
    }
    // A value crosses before its write claims any row, so the write then has its turn as a small one does.
    // The step of a transaction must not be passed: a leader that settles the transaction would abort it.
    if command.len() >= AHEAD_FROM_BYTES && (is_command(&command) || foreign_since.is_some()) {
        Box::pin(group.send_ahead(&command, deadline)).await?;
        waiting::check_serves(&group, epoch)?;
    }
    let mut reply = None;
    if let Some(since) = foreign_since {
        check_has_learnt(&group, since)?;
        let reply = reply.insert(propose(&group, command.clone(), deadline).await?);
        if let Some((turn, work)) = turn.take().zip(costs::take_work(reply)) {
            turn.finish(work);
        }
    } else if is_added(&command)
        && !is_step(&command)
        && let Ok(AnyProposal::<&str, &[u8]>::Added(AddedProposal::Subscribe { scope, owner, .. })) =
            postcard::from_bytes(&command)
    {
        reply = Some(Box::pin(subscribe(&group, scope, owner, deadline)).await?);
    } else if is_added(&command) && is_step(&command) {
        check_has_learnt(&group, ClusterVersion::RANGES)?;
    } else if !group.locks().has_rows() && !is_step(&command) {
        reply = Some(propose(&group, command.clone(), deadline).await?);
    }
    let reply = match reply.filter(|reply| !is_locked(reply)) {
        Some(reply) => reply,
        None => {
            let propose = || propose(&group, command.clone(), deadline);
            // Boxed, so that the futures of writes that meet no transaction stay small.
            Box::pin(waiting::write((&group, epoch), &command, deadline, admitted.take(), propose)).await?
        }
    };
    drop(admitted);
    group.holds().pass(deadline).await;
    if is_wrong_shard(&reply) { Err(Error::WrongShard { epoch }) } else { Ok(reply) }
}

/// Lets a gateway try again that knows of a cluster version before the leader does.
fn check_has_learnt(group: &ShardReplica, needed: ClusterVersion) -> Result<(), Error> {
    if group.cluster_version() < needed {
        return Err(unavailable("the leader has not learnt of the new cluster version yet"));
    }
    Ok(())
}

/// Proposes a subscription. If the shard has no room for its table, another table may give way.
async fn subscribe(
    group: &ShardReplica,
    scope: Scope,
    owner: Option<TokenId>,
    deadline: Instant,
) -> Result<Bytes, Error> {
    check_has_learnt(group, ClusterVersion::REVISED_RULES)?;
    let (watched, refused) = (group.watched_tables(), encode(&Reply::Subscribed(false)));
    let propose = |instead_of| {
        let proposal: AnyProposal =
            AnyProposal::Added(AddedProposal::Subscribe { scope: scope.clone(), owner, instead_of });
        group.propose(encode(&proposal), deadline)
    };
    let mut reply = propose(None).await?;
    if reply == refused {
        let _choosing = timeout_at(deadline, watched.choosing.lock()).await.map_err(unavailable)?;
        let tables =
            shard::changes::tables_if_full(&group.view()?, group.any_shard()).map_err(unavailable)?;
        reply = match tables.filter(|tables| !tables.contains(&scope.table)) {
            Some(tables) => match watched.choose(tables, owner) {
                None => return Ok(refused),
                table => propose(table).await?,
            },
            // Another request may have made room meanwhile, or subscribed to this table.
            None => propose(None).await?,
        };
    }
    if reply != refused {
        watched.note(&scope.table, owner);
    }
    Ok(reply)
}

/// Proposes a command, unless full disks forbid it.
async fn propose(group: &ShardReplica, command: Bytes, deadline: Instant) -> Result<Bytes, Error> {
    // A replica that meets a bad block while it applies a write stops, and serves nothing any more.
    if group.room().growth != Admission::Pass || group.has_corrupt_store() {
        trace::enter(Phase::Read);
        let grows = grows(group, &command).await?;
        Box::pin(wait_for_room(group, grows, deadline)).await?;
    }
    group.propose(command, deadline).await
}

async fn wait_for_room(group: &ShardReplica, grows: bool, deadline: Instant) -> Result<(), Error> {
    trace::enter(Phase::Queue);
    // The refusal has to reach the gateway before the deadline, or the outcome is unknown there.
    let until = Instant::now() + MAX_ROOM_WAIT.min(deadline.saturating_duration_since(Instant::now()) / 2);
    let why = loop {
        let room = group.room();
        match if grows { room.growth } else { room.others } {
            Admission::Pass => return Ok(()),
            Admission::Wait if Instant::now() < until => sleep(ROOM_POLL_INTERVAL).await,
            Admission::Wait => {
                break "a worker that has this row has a full disk, and too few replicas are up to date; add disk \
                       space, start the workers that are down, or try again later";
            }
            Admission::Refuse => {
                break "the disk of a worker that has this row is nearly full; delete data, or add disk space";
            }
        }
    };
    Err(Error::DiskFull(why.into()))
}

/// Returns whether a replica has applied the end of its restore.
pub(crate) fn is_sealed(group: &ShardReplica) -> Result<bool, Error> {
    shard::import::is_sealed(&group.view()?, group.any_shard()).map_err(unavailable)
}

/// Returns whether a replica may be that of a merged shard, and lack a part of the copy. No map says which
/// shards were merged, so this goes for all but the first ones.
pub(crate) fn may_be_unfilled(group: &ShardReplica, map: &IndexedMap) -> Result<bool, Error> {
    if group.id().0 <= map.settings.shards.into() || group.leads_with_whole_state() {
        return Ok(false);
    }
    shard::merge::is_blank(&group.view()?, group.any_shard()).map_err(unavailable)
}

/// Tries a command without any effect, and returns whether it would make the shard larger.
async fn grows(group: &ShardReplica, command: &Bytes) -> Result<bool, Error> {
    let (group, command) = (group.clone(), command.clone());
    let grows = spawn_blocking(move || {
        // The group rejects commands that cannot be decoded.
        let Ok(proposal) = postcard::from_bytes::<AnyProposal<&str, &[u8]>>(&command) else {
            return Ok(false);
        };
        let view = ShardView::of(group.reader()).map_err(|error| error.to_string())?;
        let now = group.stamp().unwrap_or(Timestamp(0));
        let grows = match proposal {
            Released(Proposal::Command(command)) => {
                shard::growth::grows(&view, group.any_shard(), &command, now)
            }
            // A `Resolve` always passes: its transaction is decided.
            Released(Proposal::Step(step)) => shard::txn::grows(&view, group.any_shard(), &step),
            Released(other) => Ok(matches!(other, Proposal::Import(..))),
            Added(added) => added.grows(&view, group.any_shard(), now),
        };
        grows.map_err(|fatal| fatal.to_string())
    });
    grows.await.map_err(unavailable)?.map_err(Error::Unavailable)
}

/// Answers a query from this node's replica of a shard, and says which writes the answer shows.
pub(crate) async fn answer(
    host: &Host,
    (group, epoch): (ShardReplica, Epoch),
    request: ShardQuery<impl Borrow<AnyQuery>>,
    deadline: Instant,
) -> Result<(QueryResponse<AnyResult>, Covered), Error> {
    let ShardQuery { consistency, key_range, mut confirmation, .. } = request;
    let query = request.query.borrow();
    let is_wait = awaited(query).is_some();
    if is_wait {
        let found = Box::pin(wait_for_changes(host, (&group, epoch), (query, key_range), deadline)).await?;
        if let Some(AnyReading { result, version, is_settled, .. }) = found {
            if let Released(Query::Changes(changes)) = query {
                group.watched_tables().note(&changes.scope.table, None);
            }
            group.holds().pass(deadline).await;
            let response = QueryResponse { result, as_of: None };
            return Ok((response, Covered { key_range, version, is_settled }));
        }
        // The gateway's vote is from before the wait.
        confirmation = None;
    }
    let (mut page, mut tenant) = (None, None);
    if let Added(AddedQuery::Etcd(read)) = query
        && !is_wait
    {
        let mut turn =
            group.holds().turns.take(&read.keyspace, costs::of_read(consistency), deadline).await?;
        // A follower's read brings its vote along, and may need no further one.
        turn.has_round = consistency == Consistency::Linearizable && confirmation.is_none();
        tenant = Some((read, turn));
    }
    let as_of = match consistency {
        Consistency::Linearizable => {
            trace::enter(Phase::Confirm);
            // Only a leader can confirm the read. At any other replica, the barrier gives the error.
            let is_tentative = matches!(query, Added(AddedQuery::Read(read)) if read.is_tentative());
            if !is_tentative || !group.is_leader() || group.has_lost_quorum() {
                group.read_barrier_with(confirmation, deadline).await?;
            }
            // The time that an etcd lease has left is counted from the shard's last entry.
            if let Added(AddedQuery::Etcd(etcd::Read { question: Question::Lease { .. }, .. })) = query
                && group.holds().prelude.is_pausing()
            {
                Box::pin(group.commit_time(deadline)).await?;
            }
            if group.locks().has_rows() {
                match query {
                    Released(query) if pages::limit_of(query).is_some() => page = Some(query),
                    _ => Box::pin(waiting::read((&group, epoch), query, deadline)).await?,
                }
            }
            None
        }
        // A replica that is still being created would answer from no data, or from very old data.
        Consistency::Stale if !group.is_populated() => return Err(Error::WrongShard { epoch }),
        // The data of a paused replica gets older without a bound.
        Consistency::Stale if group.may_be_paused() => {
            return Err(Error::NotLeader { leader: group.leader() });
        }
        // Every 404 checks whether the table exists, and its response does not state the age of that answer.
        Consistency::Stale if matches!(query, Released(Query::HasTable { .. })) => None,
        // Determined before the state is read: the state can only be newer.
        Consistency::Stale => {
            host.refresh_staleness(group.group());
            group.as_of()
        }
    };
    // These are the gateway's own questions, which go to every shard.
    let is_own = matches!(
        query,
        Released(Query::HasTable { .. } | Query::Usage { .. } | Query::Changes(_))
            | Added(AddedQuery::Keyspaces | AddedQuery::Retentions)
    );
    if !is_own && !is_wait {
        group.counters.count_read();
        group.sampler().note_query(group.any_shard().partitioner, query);
    }
    // A cell that has expired by the clock, but not by the shard's time, is hidden only once that time is
    // committed. Otherwise a later leader with a slower clock would show it again. Stale reads go by
    // committed time alone.
    let now = match consistency {
        // While the leader's time is unconfirmed, any TTL may be over: cells with a TTL wait for a time
        // commit.
        Consistency::Linearizable => group.stamp().unwrap_or(Timestamp(u64::MAX)),
        Consistency::Stale => Timestamp(0),
    };
    let journal = &group.holds().journal;
    let place = matches!(query, Added(AddedQuery::Read(read)) if read.needs_ticket).then(|| journal.place());
    let read = || async {
        let mut reading = run_query(host, &group, key_range, query, now, deadline).await?;
        if reading.take_if(|reading| reading.needs_time_commit).is_some() {
            Box::pin(group.commit_time(deadline)).await?;
            // This state is later than the read barrier, so the read stays linearizable.
            reading = run_query(host, &group, key_range, query, Timestamp(0), deadline).await?;
        }
        reading.ok_or(Error::WrongShard { epoch })
    };
    let AnyReading { mut result, version, is_settled, .. } = match (page, tenant) {
        (Some(query), _) => Box::pin(pages::read((&group, epoch), query, deadline, read)).await?,
        (_, Some(tenant)) => {
            let reading = run_in_turn(host, &group, (query, key_range), tenant, deadline);
            Box::pin(reading).await?.ok_or(Error::WrongShard { epoch })?
        }
        (None, None) => read().await?,
    };
    match (query, &mut result) {
        (Released(Query::Changes(changes)), Released(QueryResult::Changes(ChangeReply::Page(_)))) => {
            group.watched_tables().note(&changes.scope.table, None);
        }
        (_, Added(AddedResult::Read(answer))) => {
            if let reads::Answer::Read(_, _, ticket) = &mut **answer {
                ticket.place = place;
            }
        }
        (Added(AddedQuery::Confirm(read)), Added(AddedResult::Confirmed(holds))) => {
            *holds &= journal.confirms(read)
        }
        _ => {}
    }
    if consistency == Consistency::Linearizable {
        group.holds().pass(deadline).await;
    }
    // An intent may belong to a transaction that was acknowledged at any time since.
    let response = QueryResponse { result, as_of: as_of.filter(|_| is_settled) };
    Ok((response, Covered { key_range, version, is_settled }))
}

/// Returns the scope for whose changes a query waits, and the milliseconds that it keeps for its answer.
pub(crate) fn awaited(query: &AnyQuery) -> Option<(Cow<'_, Scope>, u32)> {
    match query {
        Released(Query::Changes(changes)) => Some((Cow::Borrowed(&changes.scope), changes.spare_ms?)),
        Added(AddedQuery::Etcd(etcd::Read { keyspace, question: Question::History(history), .. })) => {
            Some((Cow::Owned(etcd::scope(keyspace)), history.spare_ms?))
        }
        _ => None,
    }
}

/// Returns whether the answer to a query that waits has news; `None` if it is a refusal.
fn has_news(reading: &AnyReading) -> Option<bool> {
    match &reading.result {
        Released(QueryResult::Changes(ChangeReply::Page(page))) => {
            Some(!page.changes.is_empty() || page.reached < reading.version)
        }
        Added(AddedResult::Etcd(Ok(etcd::Answer::History(page)))) => Some(!page.events.is_empty()),
        _ => None,
    }
}

/// Waits until the shard has changes for a query, and returns those. Applied changes are committed, so
/// they need no read barrier. Any other answer does, and this returns `None` for it: a leader that is cut off
/// must not look idle, and one that is new must not call a position lost.
async fn wait_for_changes(
    host: &Host,
    (group, epoch): (&ShardReplica, Epoch),
    (query, key_range): (&AnyQuery, KeyRange),
    deadline: Instant,
) -> Result<Option<AnyReading>, Error> {
    let Some((scope, spare_ms)) = awaited(query) else { return Ok(None) };
    let key_range = if let Released(Query::Changes(changes)) = query { changes.key_range } else { key_range };
    let spare = Duration::from_millis(spare_ms.into());
    let until = deadline.checked_sub(spare).unwrap_or_else(Instant::now);
    loop {
        waiting::check_serves(group, epoch)?;
        let mut logged = pin!(group.signals().logged(&scope));
        let Some(reading) = run_query(host, group, key_range, query, Timestamp(0), deadline).await? else {
            return Ok(None);
        };
        match has_news(&reading) {
            Some(false) => {}
            news => return Ok(news.and(Some(reading))),
        }
        while timeout_at(until.min(Instant::now() + WAIT_CHECK_INTERVAL), logged.as_mut()).await.is_err() {
            let must_end = !group.is_leader()
                || group.has_lost_quorum()
                || LocalShards::of(host).stopping.is_cancelled();
            if must_end || Instant::now() >= until {
                return Ok(None);
            }
        }
        if Instant::now() >= until {
            return Ok(None);
        }
    }
}

#[cfg(not(test))]
#[doc(hidden)]
pub use crate::released::requests::{query, query_covered};
