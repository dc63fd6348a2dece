//! Evaluates a query on a replica's state: on the calling thread if it is short, and otherwise on another.

use quoring_api::{command::Timestamp, error::Error, ids::KeyRange};
use quoring_core::shard::{
    etcd,
    request::{Answered, Query},
    view::View,
};
use tokio::{sync::OwnedSemaphorePermit, task::yield_now, time::Instant};

use super::{
    costs, disk_waits, list_views,
    metered::{MeteredView, Metering},
    shard::{LocalShards, ShardReplica, unavailable},
    turns::Turn,
    view::AppliedView,
};
use crate::{
    cluster::consensus::host::Host,
    runtime::{
        tasks::spawn_blocking,
        trace::{self, Phase},
    },
};

/// A short read also takes time to be encoded and sent, so its evaluation counts this many times.
const READ_WORK_FACTOR: u32 = 3;

/// Evaluates a query, on a blocking thread if it takes long; `None` if the shard lacks part of the range.
pub(super) async fn run_query(
    host: &Host,
    group: &ShardReplica,
    (query, key_range): (&Query, KeyRange),
    is_long: bool,
    now: Timestamp,
    deadline: Instant,
) -> Result<Option<Answered>, Error> {
    trace::enter(Phase::Read);
    if let Some(reading) = query.answer_without_state() {
        return Ok(Some(reading));
    }
    if let Some(view) = list_views::view_of(host, group, query)? {
        let (group, query) = (group.clone(), query.clone());
        let read = move || run_on_view(&view, &group, key_range, &query, now);
        return run_blocking(host.scan_permit(deadline), read).await;
    }
    // Most queries are a few lookups in memory: handing them to another thread would cost more than that.
    if !is_long
        && let Brief::Done(evaluation) = run_briefly(host, group, key_range, query, now, deadline).await?
    {
        return Ok(evaluation);
    }
    let (group, query, memory) = (group.clone(), query.clone(), LocalShards::of(host).row_memory.nothing());
    run_blocking(host.scan_permit(deadline), move || {
        let Some(metering) = Metering::of(&query) else {
            return run_on_view(&group.applied_view()?, &group, key_range, &query, now);
        };
        let view = MeteredView::new(group.applied_view()?, metering, memory);
        let reading = run_on_view(&view, &group, key_range, &query, now)?;
        view.finish(reading)
    })
    .await
}

/// Evaluates the read of a keyspace. One that turns out to be long waits for a further turn.
pub(super) async fn run_in_turn<'g>(
    host: &Host,
    group: &'g ShardReplica,
    (query, key_range): (&Query, KeyRange),
    (read, mut turn): (&etcd::Read, Turn<'g>),
    deadline: Instant,
) -> Result<Option<Answered>, Error> {
    let (turns, now) = (group.turns(), Timestamp(0));
    if !read.question.is_long() {
        if let Some(claim) = costs::of_attempt(&read.question).filter(|_| turns.has_scans(&read.keyspace)) {
            drop(turn);
            turn = turns.take(&read.keyspace, claim, deadline).await?;
            // The attempt before has held this thread, so the other tasks and the sockets come first.
            yield_now().await;
        }
        let began = Instant::now();
        if let Brief::Done(evaluation) = run_briefly(host, group, key_range, query, now, deadline).await? {
            turn.finish(began.elapsed() * READ_WORK_FACTOR);
            return Ok(evaluation);
        }
    }
    drop(turn);
    let turn = turns.take(&read.keyspace, costs::of_scan(), deadline).await?;
    let (kept, group, query) = (list_views::view_of(host, group, query)?, group.clone(), query.clone());
    let scan = run_blocking(host.scan_permit(deadline), move || {
        let (view, began) = (kept.map_or_else(|| group.applied_view(), Ok)?, Instant::now());
        Ok((run_on_view(&view, &group, key_range, &query, now)?, began.elapsed()))
    });
    let (evaluation, work) = scan.await?;
    turn.finish(work);
    Ok(evaluation)
}

/// The outcome of an attempt to evaluate a query in a short time.
enum Brief {
    /// This is `None` if the shard lacks a part of the range.
    Done(Option<Answered>),
    TooLong,
}

/// Evaluates a query unless that takes long.
async fn run_briefly(
    host: &Host,
    group: &ShardReplica,
    key_range: KeyRange,
    query: &Query,
    now: Timestamp,
    deadline: Instant,
) -> Result<Brief, Error> {
    let mut needs_disk = false;
    let inline = disk_waits::watch(|uses_files| {
        needs_disk = !uses_files;
        run_inline(group, key_range, query, now, uses_files)
    })?;
    if matches!(inline, Brief::Done(_)) || !needs_disk {
        return Ok(inline);
    }
    // Many threads may wait for the disk, but few may scan. A long read begins again as a scan.
    let (group, query) = (group.clone(), query.clone());
    run_blocking(host.disk_read_permit(deadline), move || run_inline(&group, key_range, &query, now, true))
        .await
}

/// Waits for a permit, and holds it while `read` runs on a blocking thread.
async fn run_blocking<T: Send + 'static>(
    permit: impl Future<Output = Result<OwnedSemaphorePermit, Error>>,
    read: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    trace::enter(Phase::Queue);
    let permit = permit.await?;
    trace::enter(Phase::Read);
    let result = spawn_blocking(move || {
        let _permit = permit;
        read()
    });
    result.await.map_err(unavailable)?
}

/// Evaluates a query on the calling thread, unless that would take long.
fn run_inline(
    group: &ShardReplica,
    key_range: KeyRange,
    query: &Query,
    now: Timestamp,
    uses_files: bool,
) -> Result<Brief, Error> {
    let run = |view| {
        let view = AppliedView::bounded_over(view, uses_files);
        let evaluation = run_on_view(&view, group, key_range, query, now);
        if view.exceeded_budget() { Ok(Brief::TooLong) } else { evaluation.map(Brief::Done) }
    };
    // The read of one cell is so short that a write seldom comes in between.
    if matches!(query, Query::Cell { .. } | Query::Peek { .. })
        && let Some(brief) = group.reader().glance(run)
    {
        return brief;
    }
    run(group.reader().view().map_err(unavailable)?)
}

fn run_on_view(
    view: &impl View,
    group: &ShardReplica,
    key_range: KeyRange,
    query: &Query,
    now: Timestamp,
) -> Result<Option<Answered>, Error> {
    query.answer(view, group.any_shard(), key_range, now).map_err(unavailable)
}
