//! The quiet loops of all feeds of a node. They share one call to each other node, so that an idle watch
//! costs no query for each of its shards.
//!
//! A loop whose shard has answered without a change offers to *park*. It goes on asking by itself until the
//! next call to the shard's leader takes it along. It is woken as soon as that call finds news for it, or
//! cannot vouch for its shard, and then asks by itself again.
//!
//! **A parked loop misses nothing.** The call names the number up to which the loop has published. The leader
//! compares that with the last change of the scope, in the view from which it takes the shard's counter. Only
//! then does the feed move to that counter. For example, a loop parks at 10, and other scopes take the
//! numbers up to 90. The feed moves to 90, so its positions outlast the trimming of those records. Had the
//! scope a change 50, the loop would be woken at 10, and would read that change.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    sync::Arc,
    time::Duration,
};

use quoring_api::{
    changes::Scope,
    command::Version,
    format::ClusterVersion,
    ids::{GroupId, KeyRange, NodeId, Position},
};
use tokio::{
    sync::oneshot,
    time::{Instant, sleep},
};

use super::{
    ask::{CHANGE_WAIT, Part},
    feed::Feed,
    parked::{Callee, Parked, Quiet},
};
use crate::cluster::{
    replica::news::CONFIRM_TIMEOUT,
    router::Router,
    rpc::watch::{AwaitNews, News, QuietShard},
};

/// The time for an answer to travel, after the node has confirmed its shards.
const ANSWER_TIME: Duration = Duration::from_millis(100);

/// The pause after a call with news, for each loop in it. A call costs about a twentieth of that.
const PAUSE_PER_LOOP: Duration = Duration::from_micros(4);

/// A loop's offer to park. Dropping it takes the offer back.
pub(super) struct Offer {
    /// Ready once the loop is parked.
    pub(super) taken: oneshot::Receiver<()>,
    /// Ready once the loop must ask again, with the time of its shard's last proof.
    pub(super) woken: oneshot::Receiver<Instant>,
}

/// The parked loops of one shard.
struct ParkedShard {
    key_range: KeyRange,
    /// See [`QuietShard::examined`].
    examined: Option<u64>,
    loops: Vec<Parked>,
}

/// The parked loops of one node, by the group and the last position of their shards.
type ParkedShards = BTreeMap<(GroupId, Position), ParkedShard>;

/// Offers a loop that has published all changes up to `reached`; `None` if it cannot park.
pub(super) fn offer(
    router: &Router,
    feed: &Arc<Feed>,
    part: Part,
    reached: Version,
    answered_at: Instant,
) -> Option<Offer> {
    router.map().filter(|map| map.settings.version >= ClusterVersion::FOLDERS)?;
    let node = router.leader_of(part.shard.0)?;
    let ((take, taken), (wake, woken)) = (oneshot::channel(), oneshot::channel());
    let offered = (
        Parked {
            feed: feed.clone(),
            shard: part.shard,
            key_range: part.key_range,
            reached,
            answered_at,
            wake,
        },
        take,
    );
    let mut callees = router.0.feeds.quiet.0.lock();
    match callees.entry(node) {
        Entry::Occupied(callee) => callee.into_mut().offered.push(offered),
        Entry::Vacant(callee) => {
            callee.insert(Callee { offered: vec![offered], answered_at });
            drop(callees);
            router.tasks().spawn("wait for quiet shards", call_while_parked(router.clone(), node));
        }
    }
    Some(Offer { taken, woken })
}

/// Calls a node again and again, until no loop is parked there.
async fn call_while_parked(router: Router, node: NodeId) {
    let mut shards = ParkedShards::new();
    while let Some(answered_at) = take_offers(&router.0.feeds.quiet, node, &mut shards) {
        let (now, due) = (Instant::now(), answered_at + CHANGE_WAIT);
        let call = call_for(&shards, due.saturating_duration_since(now));
        let deadline = due.max(now) + CONFIRM_TIMEOUT + ANSWER_TIME + router.clock().distance();
        let news = router.await_news(node, &call, deadline).await;
        let news = news.unwrap_or(News { is_confirmed: false, findings: Vec::new() });
        let loops: usize = call.shards.iter().map(|shard| shard.readers.len()).sum();
        let pause = if news.is_confirmed { Duration::ZERO } else { PAUSE_PER_LOOP * loops as u32 };
        pass_on(news, &mut shards);
        if pause >= Duration::from_millis(1) {
            sleep(pause).await;
        }
    }
}

/// Parks the loops that are offered, and forgets those that have left. Returns the oldest proof of all that
/// are parked now; `None` if there are none, and then the next offer begins anew.
fn take_offers(quiet: &Quiet, node: NodeId, shards: &mut ParkedShards) -> Option<Instant> {
    let mut callees = quiet.0.lock();
    let callee = callees.get_mut(&node)?;
    for (parked, take) in callee.offered.drain(..) {
        if take.send(()).is_ok() {
            let (group, key_range) = parked.shard;
            let new = || ParkedShard { key_range, examined: None, loops: Vec::new() };
            let shard = shards.entry((group, key_range.last())).or_insert_with(new);
            shard.examined = None;
            shard.loops.push(parked);
        }
    }
    shards.retain(|_, shard| {
        shard.loops.retain(|parked| !parked.wake.is_closed());
        !shard.loops.is_empty()
    });
    let oldest = shards.values().flat_map(|shard| &shard.loops).map(|parked| parked.answered_at).min();
    match oldest {
        Some(oldest) => callee.answered_at = oldest,
        None => drop(callees.remove(&node)),
    }
    oldest
}

fn call_for(shards: &ParkedShards, wait: Duration) -> AwaitNews {
    let (mut scopes, mut indexes): (Vec<Scope>, BTreeMap<u64, usize>) = Default::default();
    let mut reader = |Parked { feed, reached, .. }: &Parked| {
        let index = indexes.entry(feed.id).or_insert_with(|| {
            scopes.push(feed.scope.clone());
            scopes.len() - 1
        });
        (*index, *reached)
    };
    let shards = shards.iter().map(|(&(group, _), shard)| QuietShard {
        group,
        key_range: shard.key_range,
        examined: shard.examined,
        readers: shard.loops.iter().map(&mut reader).collect(),
    });
    let shards = shards.collect();
    AwaitNews { scopes, shards, wait_ms: wait.as_micros().div_ceil(1_000) as u32 }
}

/// Wakes the loops that have news or no finding, and moves the feeds of the others on.
fn pass_on(News { is_confirmed, findings }: News, shards: &mut ParkedShards) {
    let (mut findings, now) = (findings.into_iter(), Instant::now());
    for shard in shards.values_mut() {
        let finding = findings.next().flatten();
        shard.examined = finding.as_ref().and_then(|finding| finding.examined);
        let mut indexes = 0..;
        let woken = shard.loops.extract_if(.., |parked| {
            let index = indexes.next().unwrap_or_default();
            let Some(finding) = finding.as_ref().filter(|it| it.with_news.binary_search(&index).is_err())
            else {
                return true;
            };
            if finding.reached > parked.reached {
                parked.reached = finding.reached;
                parked.feed.pass(parked.key_range, finding.reached);
            }
            if is_confirmed {
                parked.answered_at = now;
            }
            false
        });
        for parked in woken {
            // Fails if the loop has left.
            let _ = parked.wake.send(parked.answered_at);
        }
    }
}
