//! A cut: the state of all shards at one moment, without clocks. Any node may take one, and several at once.
//!
//! 1. Find every shard's leader, so that no shard waits for one that has none.
//! 2. Each leader commits a mark, at which every replica pins its state, and holds back its answers.
//! 3. Once all have marked, each lets its answers go, and proves that it has held them
//!    (`ShardReplica::end_hold`).
//!
//! Take any instant between steps 2 and 3. Every write before a mark was sent before that instant. Every
//! write after a mark, and every linearizable read that sees one, is answered after it. The pins therefore
//! are a linearizable read of all data at that instant. If any proof fails, the cut is void.
//!
//! The arcs are those of one map, so they tile the ring, however old it is. A shard that has recorded another
//! arc refuses its mark. A shard that has recorded none was never split. If the map splits it all the same,
//! its child must mark, too; the split then precedes step 3, and the parent's proof fails.
//!
//! A cut has all of a transaction or nothing. Each step is sent only after the answers to those before it,
//! and the holds keep back those answers, too. So if a pin has a step, the pins have all earlier steps. A pin
//! with a commit record thus comes with all its intents or their cells, and a resolved row comes with the
//! commit. The pages show every intent that has a commit record as cells, and no other.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures_util::{
    StreamExt as _, TryStreamExt as _,
    future::{OptionFuture, join_all, select_ok},
    stream,
};
use quoring_api::{
    command::Timestamp,
    error::Error,
    ids::{Epoch, GroupId, KeyRange, NodeId, PinId, Position},
    transaction::TxnId,
};
use quoring_core::{
    ring::map::{IndexedMap, Shard},
    shard::{changed_keys::Marking, keys},
};
use raft_store::random;
use tokio::{
    sync::oneshot,
    time::{Instant, sleep, timeout},
};

pub use super::pinned::Page;
use super::pinned::{CUT_BACKOFF, PinReader};
use crate::cluster::{
    peer::Peer,
    replica::holds::MAX_HOLD_TIME,
    router::Router,
    rpc::{
        Rpc,
        backup::{EndHolds, Mark, Marked, ReleasePins, RenewPins},
        deltas::MarkChanges,
        shard::NeedsReplica,
    },
};

/// Time limit for each call of a cut.
const CUT_CALL_TIMEOUT: Duration = Duration::from_secs(3);

/// Number of shards whose leaders are searched at the same time.
const MAX_LEADER_SEARCHES: usize = 256;

/// Interval between renewals of the pins.
const PIN_RENEW_INTERVAL: Duration = Duration::from_secs(10);

/// The states of all shards at one moment. They stay pinned until this is dropped.
pub struct Cut {
    /// The map whose shards were marked.
    pub map: Arc<IndexedMap>,
    /// The moment by this node's clock, for display.
    pub at: Timestamp,
    /// The longest time for which a shard held its answers, milliseconds.
    pub held_ms: u64,
    pub(super) reader: PinReader,
    pub(in crate::node) pin: PinId,
    /// The shards that were not read to their end, in ring order, and the last key read of the first.
    pub(super) unread: VecDeque<Marked>,
    after: Option<Bytes>,
    /// The transactions that have commit records, once they are read.
    committed: Option<BTreeSet<TxnId>>,
    /// The cells that committed intents put into the first unread shard, or remove from it, after `after`.
    changes: BTreeMap<Bytes, Option<Bytes>>,
    /// Whether the members of the first unread shard send only its changes.
    only_changes: bool,
    _keeps_pins: oneshot::Sender<()>,
}

/// How the cuts of a continuous schedule mark the shards' logs of changed keys.
#[derive(Clone)]
pub(in crate::node) struct Logging {
    pub(in crate::node) marking: Marking,
    /// Two cuts at once could mark two shards in different orders, and neither could then follow the other.
    pub(in crate::node) turn: Arc<tokio::sync::Mutex<()>>,
}

impl Cut {
    /// Takes a cut. No further attempt begins after `until`.
    pub async fn take(router: &Router, until: Instant) -> Result<Self, Error> {
        Self::take_with(router, None, until).await
    }

    /// Works as [`Self::take`], for a schedule that may be continuous.
    pub(in crate::node) async fn take_with(
        router: &Router,
        logging: Option<&Logging>,
        until: Instant,
    ) -> Result<Self, Error> {
        router.require_data()?;
        loop {
            let began = Instant::now();
            let error = match Self::attempt(router, logging).await {
                Ok(cut) => return Ok(cut),
                Err(error) => error,
            };
            tracing::debug!(%error, "take a cut");
            // Void cuts hold answers for a third of the time at most.
            let pause = CUT_BACKOFF + began.elapsed().min(MAX_HOLD_TIME) * 2;
            if Instant::now() + pause >= until {
                return Err(Error::Unavailable(format!(
                    "a backup needs all shards at once ({error}); see /cluster, and try again"
                )));
            }
            sleep(pause).await;
        }
    }

    async fn attempt(router: &Router, logging: Option<&Logging>) -> Result<Self, Error> {
        let (map, pin) = (router.require_map()?, PinId(random::value()));
        let led = find_leaders(router, &map).await?;
        let (_keeps_pins, dropped) = oneshot::channel();
        router.tasks().spawn("keep pins", keep_pins(router.clone(), pin, dropped));

        let _turn = OptionFuture::from(logging.map(|logging| logging.turn.lock())).await;
        let marks = led.iter().map(|(leader, shards)| async move {
            let mark = Mark { pin, shards: shards.clone() };
            match logging {
                Some(logging) => call(router, *leader, MarkChanges(mark, logging.marking)).await,
                None => call(router, *leader, mark).await,
            }
        });
        let marks = join_all(marks).await;
        let at = router.clock().now();
        // After a failure, too: the other shards need not wait any longer.
        let holds = led.iter().map(|(leader, shards)| {
            call(router, *leader, EndHolds { pin, groups: shards.iter().map(|(group, _)| *group).collect() })
        });
        let asked = Instant::now();
        let (holds, round_trip) = (join_all(holds).await, asked.elapsed());

        let mut shards = marks.into_iter().collect::<Result<Vec<_>, _>>()?.concat();
        let held_ms = holds.into_iter().try_fold(0, |longest, held| held.map(|held| held.max(longest)))?;
        shards.sort_by_key(|shard| shard.key_range.start);
        let reader = PinReader::new(router.clone(), pin, round_trip);
        let (unread, (after, committed, changes, only_changes)) = (shards.into(), Default::default());
        Ok(Self {
            map,
            at,
            held_ms,
            reader,
            pin,
            unread,
            after,
            committed,
            changes,
            only_changes,
            _keeps_pins,
        })
    }

    /// Returns the shard of the next page.
    pub(super) fn next_shard(&self) -> Option<Marked> {
        self.unread.front().cloned()
    }

    /// Has the pages of the next shard show only the changes that these members have found.
    pub(super) fn read_changes_from(&mut self, members: &[NodeId]) {
        self.unread[0].members.retain(|member| members.contains(member));
        self.only_changes = true;
    }

    /// Returns the next page of data, shard after shard in ring order.
    pub async fn next_page(&mut self) -> Result<Option<Page>, Error> {
        if self.committed.is_none() {
            let mut committed = BTreeSet::new();
            for shard in &self.unread {
                committed.extend(self.reader.commit_records(shard).await?);
            }
            self.committed = Some(committed);
        }
        let Some(shard) = self.unread.front_mut() else { return Ok(None) };
        // Followers take turns, as each has a rate of its own.
        if let [followers @ .., _leader] = &mut shard.members[..]
            && !followers.is_empty()
        {
            followers.rotate_left(1);
        }
        let shard = shard.clone();
        if let (None, Some(committed)) = (&self.after, &self.committed) {
            self.changes = self.reader.committed_changes(&shard, committed).await?;
        }
        let gone = self.only_changes.then(Bytes::new);
        let mut page =
            self.reader.page(&shard, self.after.clone(), keys::DATA_END, self.only_changes).await?;
        let data = page.pairs.partition_point(|(key, _)| key < keys::DATA_END);
        page.is_last |= data < page.pairs.len();
        page.pairs.truncate(data);
        self.after = page.pairs.last().filter(|_| !page.is_last).map(|(key, _)| key.clone());
        if page.is_last {
            self.unread.pop_front();
            self.only_changes = false;
        }
        let is_later = |key: &Bytes| self.after.as_ref().is_some_and(|last| key > last);
        let (later, due): (BTreeMap<_, _>, BTreeMap<_, _>) =
            std::mem::take(&mut self.changes).into_iter().partition(|(key, _)| is_later(key));
        self.changes = later;
        if !due.is_empty() {
            let mut pairs: BTreeMap<_, _> =
                page.pairs.into_iter().map(|(key, value)| (key, Some(value))).collect();
            pairs.extend(due);
            page.pairs = pairs
                .into_iter()
                .filter_map(|(key, value)| Some((key, value.or_else(|| gone.clone())?)))
                .collect();
        }
        Ok(Some(page))
    }
}

async fn call<R: Rpc>(router: &Router, node: NodeId, request: R) -> Result<R::Reply, Error> {
    router.call_node(&Peer::Node(node), &request, Instant::now() + CUT_CALL_TIMEOUT).await
}

/// Returns the shards by their leaders.
async fn find_leaders(
    router: &Router,
    map: &IndexedMap,
) -> Result<BTreeMap<NodeId, Vec<(GroupId, KeyRange)>>, Error> {
    let search = |start: Position| async move {
        let shard = &map.shards[&start];
        find_leader(router, shard).await.map(|leader| (leader, (shard.group, map.key_range(start))))
    };
    let starts: Vec<_> = map.shards.keys().copied().collect();
    let mut searches = stream::iter(starts).map(search).buffer_unordered(MAX_LEADER_SEARCHES);
    let mut led = BTreeMap::<_, Vec<_>>::new();
    while let Some((leader, shard)) = searches.try_next().await? {
        led.entry(leader).or_default().push(shard);
    }
    Ok(led)
}

async fn find_leader(router: &Router, shard: &Shard) -> Result<NodeId, Error> {
    let group = shard.group;
    // Only a leader answers this call, after it has confirmed its leadership.
    let ask = |node| {
        Box::pin(async move {
            call(router, node, NeedsReplica { group, node, epoch: Epoch(0) }).await.map(|_| node)
        })
    };
    let first = select_ok(shard.replicas.iter().chain(&shard.outgoing).copied().map(ask));
    first
        .await
        .map(|(leader, _)| leader)
        .map_err(|_| Error::Unavailable(format!("shard {group} has no leader")))
}

/// Renews the pins until the cut is dropped, and releases them then. A worker that misses these calls ends
/// its pins by itself.
async fn keep_pins(router: Router, pin: PinId, mut dropped: oneshot::Receiver<()>) {
    while timeout(PIN_RENEW_INTERVAL, &mut dropped).await.is_err() {
        tell_workers(&router, RenewPins(pin)).await;
    }
    tell_workers(&router, ReleasePins(pin)).await;
}

async fn tell_workers(router: &Router, request: impl Rpc + Clone) {
    let Some(map) = router.map() else { return };
    join_all(map.workers.keys().map(|worker| call(router, *worker, request.clone()))).await;
}
