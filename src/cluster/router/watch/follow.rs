//! The loop of a feed: it asks each shard for its next changes, and publishes them.

use std::{sync::Arc, time::Duration};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use quoring_api::{changes::ChangePage, command::Version, error::Error, ids::KeyRange};
use tokio::{
    sync::oneshot,
    time::{Instant, sleep, timeout},
};

use super::{
    ask::{self, CHANGE_WAIT, MAP_RETRY_PAUSE, Part, Wanted, WatchError, Watchable},
    feed::Feed,
    quiet::{self, Offer},
};

/// The size of a feed's pages, bytes.
const FEED_PAGE_BYTES: usize = 1 << 20;
/// The number of changes from which on a page shows that its shard is busy.
pub(in crate::cluster::router) const BUSY_PAGE_CHANGES: usize = 8;
/// The pause after such a page. The next one is then larger, and costs writers less for each change.
pub(in crate::cluster::router) const BUSY_PAUSE: Duration = Duration::from_millis(4);

/// Runs a feed until nobody reads it, or it cannot go on.
pub(super) async fn run(shards: impl Watchable, feed: Arc<Feed>) {
    let mut answered = vec![(feed.key_range, Instant::now())];
    loop {
        match follow_map(&shards, &feed, &mut answered).await {
            Ok(Followed::UntilNewMap) => sleep(MAP_RETRY_PAUSE).await,
            Ok(Followed::UntilEnd) => return,
            // Each reader finds out whether its own position is lost, too.
            Err((_, WatchError::Lost)) => return shards.feeds().end(&feed, None),
            Err((arc, WatchError::Failed(error))) => return shards.feeds().end(&feed, Some((arc, error))),
        }
    }
}

enum Followed {
    UntilNewMap,
    UntilEnd,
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
    // After a split, each half would publish its part of an earlier transaction by itself. The readers catch
    // up by themselves instead, and begin a new feed behind the split.
    if ask::keeps_transactions(&map) && !parts.iter().map(|part| &part.shard.0).eq(&feed.groups) {
        shards.feeds().end(feed, None);
        return Ok(Followed::UntilEnd);
    }
    let last_answer = |arc: KeyRange| {
        let from = answered.partition_point(|(old, _)| old.last() < arc.start);
        let overlapping = answered[from..].iter().take_while(|(old, _)| arc.is_before_end(old.start));
        (arc, overlapping.fold(Instant::now(), |oldest, (_, at)| oldest.min(*at)))
    };
    *answered = parts.iter().map(|part| last_answer(part.key_range)).collect();
    let take = |index: usize, turn: Turn| {
        let part = parts[index];
        async move { (index, take_turn(shards, feed, part, turn).await) }
    };
    let first =
        |(index, (_, since)): (usize, &(KeyRange, Instant))| take(index, Turn::ask(*since, Duration::ZERO));
    let mut turns: FuturesUnordered<_> = answered.iter().enumerate().map(first).collect();
    let mut is_parked = vec![false; parts.len()];
    loop {
        let next = timeout(CHANGE_WAIT, turns.next()).await;
        if shards.feeds().end_if_unread(feed) {
            return Ok(Followed::UntilEnd);
        }
        let Ok(next) = next else { continue };
        let Some((index, outcome)) = next else { break };
        let (key_range, now) = (parts[index].key_range, Instant::now());
        let turn = match outcome {
            Outcome::Page(Err(WatchError::Failed(Error::WrongShard { .. }))) => break,
            Outcome::Page(page) => {
                let page = page.map_err(|error| (key_range, error))?;
                let bytes: usize = page.changes.iter().map(|change| change.size_bytes()).sum();
                let is_busy = page.changes.len() >= BUSY_PAGE_CHANGES && bytes < FEED_PAGE_BYTES / 4;
                let quiet_at = page.changes.is_empty().then_some(page.reached);
                answered[index].1 = now;
                feed.publish(key_range, page.reached, page.changes);
                shards.feeds().limit_caches();
                Turn::Ask { since: now, pause: if is_busy { BUSY_PAUSE } else { Duration::ZERO }, quiet_at }
            }
            Outcome::Parked(woken) => Turn::Rest(woken),
            Outcome::Woken(since) => {
                answered[index].1 = since;
                Turn::ask(since, Duration::ZERO)
            }
        };
        is_parked[index] = matches!(turn, Turn::Rest(_));
        let asking = answered.iter().zip(&is_parked).filter(|(_, is_parked)| !**is_parked);
        feed.set_answered_at(asking.map(|((_, at), _)| *at).min());
        turns.push(take(index, turn));
    }
    let since = shards.feeds().quiet.answered_at();
    answered
        .iter_mut()
        .zip(is_parked)
        .filter(|(_, is_parked)| *is_parked)
        .for_each(|((_, at), _)| *at = since);
    feed.set_answered_at(answered.iter().map(|(_, at)| *at).min());
    Ok(Followed::UntilNewMap)
}

/// What the loop of one shard does next.
enum Turn {
    /// Asks the shard, whose last answer came at `since`. If that answer had no change, `quiet_at` is its
    /// number, and the loop offers to park meanwhile.
    Ask { since: Instant, pause: Duration, quiet_at: Option<Version> },
    /// Stays parked.
    Rest(oneshot::Receiver<Instant>),
}

impl Turn {
    fn ask(since: Instant, pause: Duration) -> Self {
        Self::Ask { since, pause, quiet_at: None }
    }
}

enum Outcome {
    Page(Result<ChangePage, WatchError>),
    Parked(oneshot::Receiver<Instant>),
    /// The shard has last answered at this time.
    Woken(Instant),
}

async fn take_turn(shards: &impl Watchable, feed: &Arc<Feed>, part: Part, turn: Turn) -> Outcome {
    let (since, pause, quiet_at) = match turn {
        // The sender is dropped only when the node stops.
        Turn::Rest(woken) => return Outcome::Woken(woken.await.unwrap_or_else(|_| Instant::now())),
        Turn::Ask { since, pause, quiet_at } => (since, pause, quiet_at),
    };
    // Boxed, so that a parked loop stays small.
    let page = Box::pin(next_page(shards, feed, part, since, pause));
    let offer =
        shards.router().zip(quiet_at).and_then(|(router, at)| quiet::offer(router, feed, part, at, since));
    let Some(Offer { taken, woken }) = offer else { return Outcome::Page(page.await) };
    tokio::select! {
        biased;
        Ok(()) = taken => Outcome::Parked(woken),
        page = page => Outcome::Page(page),
    }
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
