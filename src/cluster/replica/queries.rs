//! Answers a query at this node's replica: waits for changes, a turn, the read barrier and locks, and reads.

use std::{pin::pin, time::Duration};

use quoring_api::{
    changes::ChangeReply,
    command::{QueryResult, Timestamp},
    error::Error,
    ids::{Epoch, KeyRange},
};
use quoring_core::shard::{
    etcd, reads,
    request::{Answer, Answered, Query, Wait},
};
use tokio::time::{Instant, timeout_at};

use super::{
    costs,
    evaluation::{run_in_turn, run_query},
    pages,
    shard::{LocalShards, ShardReplica},
    waiting,
};
use crate::{
    cluster::{
        consensus::host::Host,
        rpc::shard::{Consistency, Covered, QueryResponse, ShardQuery},
    },
    runtime::trace::{self, Phase},
};

/// Interval at which a query that waits for changes checks that its replica still leads.
pub(super) const WAIT_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Answers a query, and says which writes the answer shows.
pub(crate) async fn answer(
    host: &Host,
    (group, epoch): (ShardReplica, Epoch),
    request: ShardQuery<&Query>,
    deadline: Instant,
) -> Result<(QueryResponse<Answer>, Covered), Error> {
    let ShardQuery { consistency, key_range, query, mut confirmation } = request;
    let facts = query.facts(group.sampler().is_on().then(|| group.any_shard().partitioner));
    if let Some(wait) = &facts.wait {
        let found = Box::pin(wait_for_changes(host, (&group, epoch), (query, key_range), wait, deadline));
        if let Some(Answered { answer, version, is_settled, .. }) = found.await? {
            facts.watched_table.inspect(|table| group.watched_tables().note(table, None));
            group.holds().pass(deadline).await;
            let response = QueryResponse { result: answer, as_of: None };
            return Ok((response, Covered { key_range, version, is_settled }));
        }
        // The gateway's vote is from before the wait.
        confirmation = None;
    }
    let mut tenant = None;
    if let Some(read) = facts.tenant.filter(|_| facts.wait.is_none()) {
        let mut turn = group.turns().take(&read.keyspace, costs::of_read(consistency), deadline).await?;
        // A follower's read brings its vote along, and may need no further one.
        turn.has_round = consistency == Consistency::Linearizable && confirmation.is_none();
        tenant = Some((read, turn));
    }
    let mut page_limit = None;
    let mut announced_time = Timestamp(0);
    let as_of = match consistency {
        Consistency::Linearizable => {
            trace::enter(Phase::Confirm);
            // Only a leader can confirm the read. At any other replica, the barrier gives the error.
            if !facts.is_tentative || !group.is_leader() || group.has_lost_quorum() {
                announced_time = group.read_barrier_for(|| query.footprint(), confirmation, deadline).await?;
            } else {
                // The confirmation will see these entries, and would fail if the read had missed them.
                group.await_announced(|| query.footprint(), deadline).await?;
            }
            if facts.needs_present_time && group.holds().prelude.is_pausing() {
                Box::pin(group.commit_time(deadline)).await?;
            }
            if group.locks().has_rows() {
                page_limit = facts.page_limit;
                if page_limit.is_none() {
                    Box::pin(waiting::read((&group, epoch), query, &facts.ranges, deadline)).await?;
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
        Consistency::Stale if facts.is_ageless => None,
        // Determined before the state is read: the state can only be newer.
        Consistency::Stale => {
            host.refresh_staleness(group.group());
            group.as_of()
        }
    };
    if !facts.is_own && facts.wait.is_none() {
        group.counters.count_read();
        group.sampler().note(facts.span);
    }
    // A cell that has expired by the clock, but not by the shard's time, is hidden only once that time is
    // committed. Otherwise a later leader with a slower clock would show it again. Stale reads go by
    // committed time alone.
    let now = match consistency {
        // While the leader's time is unconfirmed, any TTL may be over: cells with a TTL wait for a time
        // commit.
        Consistency::Linearizable => group.stamp().unwrap_or(Timestamp(u64::MAX)).max(announced_time),
        Consistency::Stale => Timestamp(0),
    };
    let journal = &group.holds().journal;
    let place = facts.needs_ticket.then(|| journal.place());
    let run = |now| run_query(host, &group, (query, key_range), facts.is_long, now, deadline);
    let read = || async {
        let mut answered = run(now).await?;
        if answered.take_if(|answered| answered.needs_time_commit).is_some() {
            Box::pin(group.commit_time(deadline)).await?;
            // This state is later than the read barrier, so the read stays linearizable.
            answered = run(Timestamp(0)).await?;
        }
        answered.ok_or(Error::WrongShard { epoch })
    };
    let Answered { mut answer, version, is_settled, .. } = match (page_limit, tenant) {
        (Some(limit), _) => Box::pin(pages::read((&group, epoch), query, limit, deadline, read)).await?,
        (_, Some(tenant)) => {
            let answered = run_in_turn(host, &group, (query, key_range), tenant, deadline);
            Box::pin(answered).await?.ok_or(Error::WrongShard { epoch })?
        }
        (None, None) => read().await?,
    };
    match (query, &mut answer) {
        (Query::Changes(changes), Answer::Plain(QueryResult::Changes(ChangeReply::Page(_)))) => {
            group.watched_tables().note(&changes.scope.table, None);
        }
        (_, Answer::Read(answer)) => {
            if let reads::Answer::Read(_, _, ticket) = &mut **answer {
                ticket.place = place;
            }
        }
        (Query::Confirm(read), Answer::Confirmed(holds)) => *holds &= journal.confirms(read),
        _ => {}
    }
    if consistency == Consistency::Linearizable {
        group.holds().pass(deadline).await;
    }
    // An intent may belong to a transaction that was acknowledged at any time since.
    let response = QueryResponse { result: answer, as_of: as_of.filter(|_| is_settled) };
    Ok((response, Covered { key_range, version, is_settled }))
}

/// Returns whether the answer to a query that waits has news; `None` if it is a refusal.
fn has_news(reading: &Answered) -> Option<bool> {
    match &reading.answer {
        Answer::Plain(QueryResult::Changes(ChangeReply::Page(page))) => {
            Some(!page.changes.is_empty() || page.reached < reading.version)
        }
        Answer::Etcd(Ok(etcd::Answer::History(page))) => Some(!page.events.is_empty()),
        _ => None,
    }
}

/// Waits until the shard has changes for a query, and returns those. Applied changes are committed, so
/// they need no read barrier. Any other answer does, and this returns `None` for it: a leader that is cut off
/// must not look idle, and one that is new must not call a position lost.
async fn wait_for_changes(
    host: &Host,
    (group, epoch): (&ShardReplica, Epoch),
    (query, key_range): (&Query, KeyRange),
    wait: &Wait<'_>,
    deadline: Instant,
) -> Result<Option<Answered>, Error> {
    let key_range = wait.key_range.unwrap_or(key_range);
    let spare = Duration::from_millis(wait.spare_ms.into());
    let until = deadline.checked_sub(spare).unwrap_or_else(Instant::now);
    loop {
        group.check_serves(epoch)?;
        let mut logged = pin!(group.signals().logged(&wait.scope));
        let Some(reading) = run_query(host, group, (query, key_range), false, Timestamp(0), deadline).await?
        else {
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
