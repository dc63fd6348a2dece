//! A linearizable page of a list waits only for the intents that can change it.
//!
//! The page is read first. It counts if it covers none of the intents that its read barrier has found, and
//! that were still there before the read. Otherwise it waits for those, and is read again.
//!
//! A shard does not know where the other shards' rows fill the limit. A page by name therefore ends before
//! an intent that is stuck, and the gateway asks for the rest only if it needs that. For example, a client
//! lists two jobs. Shard A has `jobs/1` and a stuck `jobs/9`, and shard B has `jobs/2`. A answers for the
//! names below `jobs/9`, which suffices. With a limit of three, A is asked again from `jobs/9` on, and waits.

use quoring_api::{
    command::QueryResult,
    error::Error,
    ids::Epoch,
    names::{NamePage, NameRange, NameScan},
};
use quoring_core::shard::request::{Answer, Answered, Query};
use tokio::time::{Instant, timeout_at};

use super::{locks::Pending, shard::ShardReplica, waiting};
use crate::runtime::deadline::{Deadline as _, HALF};

/// A page with a higher limit costs more than a wait for the intents that are not stuck, so it waits first.
const MAX_TENTATIVE_ROWS: u32 = 128;

/// Returns a page that none of the intents can change. Call it after the read barrier.
pub(super) async fn read<F: Future<Output = Result<Answered, Error>>>(
    replica: (&ShardReplica, Epoch),
    query: &Query,
    limit: u32,
    deadline: Instant,
    read: impl Fn() -> F,
) -> Result<Answered, Error> {
    let mut pending = replica.0.locks().before_page(query);
    if limit > MAX_TENTATIVE_ROWS {
        until_stuck(replica, &pending.iter().collect::<Vec<_>>(), deadline).await?;
    }
    loop {
        pending.retain(Pending::is_held);
        let mut reading = read().await?;
        let Answer::Plain(result) = &mut reading.answer else { return Ok(reading) };
        let mut within: Vec<_> = pending.iter().filter(|intent| covers(query, result, intent)).collect();
        if within.is_empty() {
            return Ok(reading);
        }
        if let (Query::Names(scan), QueryResult::Names(page)) = (query, result) {
            until_stuck(replica, &within, deadline).await?;
            let nearest = within[if scan.reverse { within.len() - 1 } else { 0 }];
            if nearest.is_held() && end_before(scan, page, &nearest.row) {
                return Ok(reading);
            }
            within = vec![nearest];
        }
        drop(reading);
        waiting::until_released(replica, within.iter().map(|it| it.release.clone()).collect(), deadline)
            .await?;
    }
}

/// Waits until these intents are released or stuck, for half of the time at most.
async fn until_stuck(
    replica: (&ShardReplica, Epoch),
    intents: &[&Pending],
    deadline: Instant,
) -> Result<(), Error> {
    let now = Instant::now();
    let young = intents.iter().filter(|intent| intent.stuck_at > now);
    let Some(until) = young.clone().map(|intent| intent.stuck_at).max() else { return Ok(()) };
    let released = waiting::until_released(replica, young.map(|it| it.release.clone()).collect(), deadline);
    timeout_at(until.min(deadline.keeping(HALF)), released).await.unwrap_or(Ok(()))
}

/// Returns the names of the item that stands for a row.
fn item_of(scan: &NameScan, row: &str) -> NameRange {
    let prefix = scan.fold.as_ref().and_then(|fold| fold.apply(row));
    prefix.map_or_else(|| NameRange::of_name(row), NameRange::of_prefix)
}

/// Returns whether a page depends on the row of an intent.
fn covers(query: &Query, result: &QueryResult, Pending { position, row, .. }: &Pending) -> bool {
    match (query, result) {
        (Query::Names(scan), QueryResult::Names(page)) => {
            let read = page.boundary.as_deref().map(|end| NameRange::beyond(end, !scan.reverse));
            scan.selects(row) && read.is_none_or(|read| read.intersect(&item_of(scan, row)).is_some())
        }
        (Query::Scan(scan), QueryResult::Rows { next, .. }) => {
            let is_after = |(at, name): &(u64, String)| (position.0, row) > (*at, name);
            scan.after.as_ref().is_none_or(is_after) && !next.as_ref().is_some_and(is_after)
        }
        _ => true,
    }
}

/// Ends a page before a row. Returns false if the page would then cover no name.
fn end_before(scan: &NameScan, page: &mut NamePage, row: &str) -> bool {
    let Some(boundary) = item_of(scan, row).into_end(!scan.reverse) else { return false };
    let kept = NameRange::beyond(&boundary, !scan.reverse);
    page.items.retain(|item| kept.contains(item.name()));
    page.boundary = Some(boundary);
    scan.ranges.iter().any(|range| range.intersect(&kept).is_some())
}

#[cfg(test)]
mod tests {
    use quoring_api::names::{Detail, Fold, NameItem};

    use super::*;

    #[test]
    fn a_page_ends_before_the_whole_folder_of_an_intent() {
        let cut = |reverse, row| {
            let scan = NameScan {
                table: "t".into(),
                ranges: vec![NameRange { from: "a/".into(), to: Some("c0".into()) }],
                column: None,
                reverse,
                fold: Some(Fold { prefix: String::new(), delimiter: "/".into() }),
                detail: Detail::Headers,
                limit: 9,
                max_bytes: 99,
                only_indexed: false,
                part: None,
            };
            let items = ["a/", "b/", "c/"].map(|name| NameItem::Prefix(name.into())).to_vec();
            let mut page = NamePage { items, ..NamePage::default() };
            end_before(&scan, &mut page, row).then(|| (page.items, page.boundary.unwrap()))
        };
        assert_eq!(cut(false, "b/1"), Some((vec![NameItem::Prefix("a/".into())], "b/".into())));
        assert_eq!(cut(true, "b/1"), Some((vec![NameItem::Prefix("c/".into())], "b0".into())));
        assert_eq!([cut(false, "a/1"), cut(true, "c/1")], [None, None]);
    }
}
