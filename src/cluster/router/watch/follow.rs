//! The loop of a feed: it asks each shard for its next changes, and publishes them.

use std::{sync::Arc, time::Duration};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use quoring_api::{changes::ChangePage, error::Error, ids::KeyRange};
use tokio::time::{Instant, sleep};

use super::{
    ask::{self, MAP_RETRY_PAUSE, Part, Wanted, WatchError, Watchable},
    feed::Feed,
};

/// How long a shard's leader waits for a change before it proves that it has none.
pub(super) const CHANGE_WAIT: Duration = Duration::from_secs(2);
/// The size of a feed's pages, bytes.
const FEED_PAGE_BYTES: usize = 1 << 20;
/// The number of changes from which on a page shows that its shard is busy.
const BUSY_PAGE_CHANGES: usize = 8;
/// The pause after such a page. The next one is then larger, and costs writers less for each change.
const BUSY_PAUSE: Duration = Duration::from_millis(4);

/// Runs a feed until nobody reads it, or it cannot go on.
pub(super) async fn run(shards: impl Watchable, feed: Arc<Feed>) {
    let mut answered = vec![(feed.key_range, Instant::now())];
    loop {
        match follow_map(&shards, &feed, &mut answered).await {
            Ok(Followed::UntilNewMap) => sleep(MAP_RETRY_PAUSE).await,
            Ok(Followed::UntilUnread) => return,
            // Each reader finds out whether its own position is lost, too.
            Err((_, WatchError::Lost)) => return shards.feeds().end(&feed, None),
            Err((arc, WatchError::Failed(error))) => return shards.feeds().end(&feed, Some((arc, error))),
        }
    }
}

enum Followed {
    UntilNewMap,
    UntilUnread,
}

/// Follows the shards of this node's map. The queries that are dropped at its end have published nothing.
/// `answered` has the time of each arc's last answer, so that new maps cannot hide a shard that is silent.
async fn follow_map(
    shards: &impl Watchable,
    feed: &Arc<Feed>,
    answered: &mut Vec<(KeyRange, Instant)>,
) -> Result<Followed, (KeyRange, WatchError)> {
    let map = shards.require_map().map_err(|error| (feed.key_range, error.into()))?;
    let parts = ask::divide(&map, feed.key_range);
    let last_answer = |arc: KeyRange| {
        let from = answered.partition_point(|(old, _)| old.last() < arc.start);
        let overlapping = answered[from..].iter().take_while(|(old, _)| arc.is_before_end(old.start));
        (arc, overlapping.fold(Instant::now(), |oldest, (_, at)| oldest.min(*at)))
    };
    *answered = parts.iter().map(|part| last_answer(part.key_range)).collect();
    let ask = |index: usize, since: Instant, pause: Duration| {
        let part = parts[index];
        async move { (index, next_page(shards, feed, part, since, pause).await) }
    };
    let mut asking: FuturesUnordered<_> =
        answered.iter().enumerate().map(|(index, (_, at))| ask(index, *at, Duration::ZERO)).collect();
    while let Some((index, page)) = asking.next().await {
        let key_range = parts[index].key_range;
        let page = match page {
            Err(WatchError::Failed(Error::WrongShard { .. })) => break,
            page => page.map_err(|error| (key_range, error))?,
        };
        let bytes: usize = page.changes.iter().map(|change| change.size_bytes()).sum();
        let is_busy = page.changes.len() >= BUSY_PAGE_CHANGES && bytes < FEED_PAGE_BYTES / 4;
        let now = Instant::now();
        answered[index].1 = now;
        let oldest = answered.iter().fold(now, |oldest, (_, at)| oldest.min(*at));
        feed.publish(key_range, page.reached, page.changes, oldest);
        shards.feeds().limit_caches();
        if shards.feeds().end_if_unread(feed) {
            return Ok(Followed::UntilUnread);
        }
        asking.push(ask(index, now, if is_busy { BUSY_PAUSE } else { Duration::ZERO }));
    }
    Ok(Followed::UntilNewMap)
}

/// Asks a shard whose last answer came at `since`.
async fn next_page(
    shards: &impl Watchable,
    feed: &Feed,
    part: Part,
    since: Instant,
    pause: Duration,
) -> Result<ChangePage, WatchError> {
    if pause.is_zero() {
        // The readers that the last page has woken go first.
        tokio::task::yield_now().await;
    } else {
        sleep(pause).await;
    }
    let timeout = ask::timeout(&*shards.require_map()?);
    let wanted = Wanted { scope: &feed.scope, prefix: &feed.scope.prefix };
    let mut query = wanted.query(part, Some(&feed.reached()), FEED_PAGE_BYTES);
    query.spare_ms = Some(u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX));
    ask::page(shards, (part, &feed.scope), query, since + CHANGE_WAIT + timeout).await
}
