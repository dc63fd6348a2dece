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
    future::{join_all, select_ok},
    stream,
};
use quoring_api::{
    command::Timestamp,
    error::Error,
    format::ClusterVersion,
    ids::{Epoch, GroupId, KeyRange, NodeId, PinId, Position},
    transaction::TxnId,
};
use quoring_core::{
    ring::map::{IndexedMap, Shard},
    shard::{RawKeyRange, intent::Intent, keys, view::Fatal},
};
use raft_store::{Chunk, random};
use tokio::{
    sync::oneshot,
    time::{Instant, sleep, timeout},
};

use crate::cluster::{
    consensus::snapshot::chunk_size::ChunkSize,
    peer::{ConnectionClass, Peer},
    replica::holds::MAX_HOLD_TIME,
    router::Router,
    rpc::{
        EncodedCall, Rpc,
        backup::{EndHolds, Mark, Marked, ReadPin, ReadPinPart, ReleasePins, RenewPins},
        decode_reply,
        shard::NeedsReplica,
    },
};

/// Time limit for each call of a cut.
const CUT_CALL_TIMEOUT: Duration = Duration::from_secs(3);

/// The shortest pause before a cut or a read is tried again.
const CUT_BACKOFF: Duration = Duration::from_millis(100);

/// Number of shards whose leaders are searched at the same time.
const MAX_LEADER_SEARCHES: usize = 256;

/// Interval between renewals of the pins.
const PIN_RENEW_INTERVAL: Duration = Duration::from_secs(10);

/// How long one member may take for a chunk, and for how long further rounds through all members begin.
const PIN_READ_TIMEOUT: Duration = Duration::from_secs(10);

/// The states of all shards at one moment. They stay pinned until this is dropped.
pub struct Cut {
    /// The map whose shards were marked.
    pub map: Arc<IndexedMap>,
    /// The moment by this node's clock, for display.
    pub at: Timestamp,
    /// The longest time for which a shard held its answers, milliseconds.
    pub held_ms: u64,
    router: Router,
    pub(super) pin: PinId,
    /// The shards that were not read to their end, in ring order, and the last key read of the first.
    unread: VecDeque<Marked>,
    after: Option<Bytes>,
    /// The transactions that have commit records, once they are read.
    committed: Option<BTreeSet<TxnId>>,
    /// The cells that committed intents put into the first unread shard, or remove from it, after `after`.
    changes: BTreeMap<Bytes, Option<Bytes>>,
    /// Members whose last read has failed. They are asked last.
    failed: BTreeSet<NodeId>,
    /// Whether the members of the first unread shard send only its changes.
    only_changes: bool,
    /// An upper bound of the round trips to the workers, and the size of each one's chunks.
    round_trip: Duration,
    sizes: BTreeMap<NodeId, ChunkSize>,
    _keeps_pins: oneshot::Sender<()>,
}

/// Some consecutive keys of a shard.
pub struct Page {
    /// The shard's arc, if this is its first page.
    pub begins: Option<KeyRange>,
    /// The keys and their values.
    pub pairs: Vec<(Bytes, Bytes)>,
    /// Their size, bytes.
    pub bytes: u64,
    /// Whether this is the shard's last page.
    pub is_last: bool,
}

impl Cut {
    /// Takes a cut. No further attempt begins after `until`.
    pub async fn take(router: &Router, until: Instant) -> Result<Self, Error> {
        router.require_data()?;
        loop {
            let began = Instant::now();
            let error = match Self::attempt(router).await {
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

    async fn attempt(router: &Router) -> Result<Self, Error> {
        let (map, pin) = (router.require_map()?, PinId(random::value()));
        let led = find_leaders(router, &map).await?;
        let (_keeps_pins, dropped) = oneshot::channel();
        router.tasks().spawn("keep pins", keep_pins(router.clone(), pin, dropped));

        let marks =
            led.iter().map(|(leader, shards)| call(router, *leader, Mark { pin, shards: shards.clone() }));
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
        let (router, failed) = (router.clone(), BTreeSet::new());
        let (unread, (after, committed, changes, only_changes, sizes)) = (shards.into(), Default::default());
        Ok(Self {
            map,
            at,
            held_ms,
            router,
            pin,
            unread,
            after,
            committed,
            changes,
            failed,
            only_changes,
            round_trip,
            sizes,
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
            self.committed = Some(self.read_commit_records().await?);
        }
        let Some(shard) = self.unread.front_mut() else { return Ok(None) };
        // Followers take turns, as each has a rate of its own.
        if let [followers @ .., _leader] = &mut shard.members[..]
            && !followers.is_empty()
        {
            followers.rotate_left(1);
        }
        let shard = shard.clone();
        if self.after.is_none() {
            self.changes = self.read_committed_changes(&shard).await?;
        }
        let gone = self.only_changes.then(Bytes::new);
        let mut page =
            self.read_from_any(shard, self.after.clone(), keys::DATA_END, self.only_changes).await?;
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

    async fn read_commit_records(&mut self) -> Result<BTreeSet<TxnId>, Error> {
        let mut committed = BTreeSet::new();
        for shard in self.unread.clone() {
            for (key, _) in self.read_range(&shard, keys::commit_records(KeyRange::FULL)).await? {
                committed.insert(keys::read_commit_record(&key).map_err(unreadable)?);
            }
        }
        Ok(committed)
    }

    async fn read_committed_changes(
        &mut self,
        shard: &Marked,
    ) -> Result<BTreeMap<Bytes, Option<Bytes>>, Error> {
        let mut changes = BTreeMap::new();
        if self.committed.as_ref().is_some_and(BTreeSet::is_empty) {
            return Ok(changes);
        }
        for (_, intent) in self.read_range(shard, keys::intents(KeyRange::FULL)).await? {
            let intent = Intent::decode(&intent).map_err(unreadable)?;
            if self.committed.as_ref().is_some_and(|committed| committed.contains(&intent.id)) {
                changes.extend(intent.changes.into_iter().map(|(key, cell)| (key.into(), cell)));
            }
        }
        Ok(changes)
    }

    /// Reads the keys of a shard that lie strictly between two bounds.
    async fn read_range(
        &mut self,
        shard: &Marked,
        (after, end): RawKeyRange,
    ) -> Result<Vec<(Bytes, Bytes)>, Error> {
        let (mut pairs, mut after) = (Vec::new(), Some(Bytes::from(after)));
        while after.as_ref().is_some_and(|after| *after < end) {
            let page = self.read_from_any(shard.clone(), after, &end, false).await?;
            after = page.pairs.last().filter(|_| !page.is_last).map(|(key, _)| key.clone());
            pairs.extend(page.pairs.into_iter().filter(|(key, _)| *key < end));
        }
        Ok(pairs)
    }

    /// Reads the keys after `after`. All members have pinned the same state, so each can continue where
    /// another has failed. Followers are asked first. Before cluster version 13, the page may reach beyond
    /// `end`.
    async fn read_from_any(
        &mut self,
        mut shard: Marked,
        after: Option<Bytes>,
        end: &[u8],
        only_changes: bool,
    ) -> Result<Page, Error> {
        let read = ReadPin { pin: self.pin, group: shard.group, index: shard.index, after };
        let part = ReadPinPart { read, end: Some(Bytes::copy_from_slice(end)), chunk_bytes: 0, only_changes };
        shard.members.sort_by_key(|member| self.failed.contains(member));
        let (until, mut why) = (Instant::now() + PIN_READ_TIMEOUT, String::new());
        while Instant::now() < until {
            for member in &shard.members {
                match self.read(*member, &shard, &part).await {
                    Ok(page) => {
                        self.failed.remove(member);
                        return Ok(page);
                    }
                    Err(error) => {
                        self.failed.insert(*member);
                        self.sizes.remove(member);
                        why = format!("node {member}: {error}");
                    }
                }
            }
            sleep(CUT_BACKOFF).await;
        }
        Err(Error::Unavailable(format!(
            "no replica of shard {} gives its state at the cut ({why})",
            shard.group
        )))
    }

    async fn read(&mut self, member: NodeId, shard: &Marked, part: &ReadPinPart) -> anyhow::Result<Page> {
        let (map, after, began) = (self.router.require_map()?, part.read.after.as_ref(), Instant::now());
        let size = self.sizes.entry(member).or_insert_with(|| ChunkSize::new(self.round_trip));
        let call = match map.settings.version >= ClusterVersion::LARGE_SHARDS {
            true => EncodedCall::new(&ReadPinPart { chunk_bytes: size.bytes as u64, ..part.clone() }),
            false => EncodedCall::new(&part.read),
        };
        let deadline = began + PIN_READ_TIMEOUT;
        let reply =
            self.router.call_encoded(&Peer::Node(member), ConnectionClass::Bulk, &call, deadline).await?;
        let chunk = Chunk::decode(decode_reply::<ReadPin>(&reply)?)?;
        // A short last chunk says nothing about the speed of the link.
        if !chunk.last {
            size.adapt(began.elapsed(), map.all_settings().transfer_bytes_per_second);
        }
        Ok(Page {
            begins: after.is_none().then_some(shard.key_range),
            pairs: chunk.cells(after)?,
            bytes: chunk.body.len() as u64,
            is_last: chunk.last,
        })
    }
}

fn unreadable(Fatal(why): Fatal) -> Error {
    Error::Unavailable(why)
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
