//! A replica of a shard: its arc, size, time and marks.

use std::{ops::Deref, sync::Arc, time::Duration};

use bytes::Bytes;
use metrics::Gauge;
use parking_lot::Mutex;
use quoring_api::{
    command::{Command, Reply, Timestamp},
    error::Error,
    format::ClusterVersion,
    ids::{Epoch, GroupId, KeyRange, NodeId, PinId, Position},
    partitioner::AnyPartitioner,
};
use quoring_core::shard::changed_keys::{Change, Marking};
use quoring_core::{
    coordinator::scaling::Span,
    footprint::Footprint,
    shard::{
        self, AnyShard, IdempotencyUsage, SplitPoint, request::Request, sizes::Lump, time::UNCONFIRMED_MS,
    },
};
use raft_store::{Reader, StoreError};
use tokio::{sync::Notify, time::Instant};
use tokio_util::sync::CancellationToken;

use super::{
    bulk::{Admitted, NodePace, Window},
    gate,
    holds::Holds,
    locks::Locks,
    pins::{Pin, Pins},
    sampler::Sampler,
    shard_machine::ShardMachine,
    signals::Signals,
    sizes::{Age, Profiles, Size, Sizes},
    turns::Turns,
    view::AppliedView,
    watched_tables::WatchedTables,
};
use crate::{
    cluster::consensus::{
        early::Offer,
        group::Group,
        host::Host,
        machine::{Attachment, Rules},
    },
    runtime::{
        clock::agreement::MAX_SKEW_MS,
        memory::{MemoryBudget, budgets::ROW_BUDGET},
        tasks::spawn_blocking,
    },
};

/// Maximum interval between entries whose timestamp is marked as confirmed, milliseconds. The shard's time
/// advances at most `shard::time::UNCONFIRMED_MS` beyond such an entry.
const CONFIRM_EVERY_MS: u64 = UNCONFIRMED_MS / 4;

/// How long a search for a shard's middle waits for the end of another one.
const SEARCH_WAIT: Duration = Duration::from_secs(5);

/// What all shards on a host have in common.
pub struct LocalShards {
    pub(crate) pins: Arc<Pins<Pin>>,
    /// The views of the lists that are read in pages.
    pub(super) list_views: Arc<Pins<raft_store::View>>,
    pub(crate) forked: Arc<Notify>,
    /// Cancelled once no query may wait for changes any longer, because the node stops.
    pub(crate) stopping: CancellationToken,
    pub(super) row_memory: MemoryBudget,
    bulk_pace: Arc<NodePace>,
    profiles: Arc<Profiles>,
}

impl LocalShards {
    pub fn of(host: &Host) -> &Self {
        host.attachment()
    }

    pub fn pins(&self) -> &Pins<Pin> {
        &self.pins
    }

    /// Waits until a shard on this node has been split since the last call.
    pub async fn forked(&self) {
        self.forked.notified().await;
    }
}

impl Default for LocalShards {
    fn default() -> Self {
        let row_memory = MemoryBudget::new(ROW_BUDGET.bytes(), "rows that are being read", Gauge::noop());
        Self {
            pins: Pins::new(),
            list_views: Pins::new(),
            forked: Arc::default(),
            stopping: CancellationToken::new(),
            row_memory,
            bulk_pace: Arc::default(),
            profiles: Arc::default(),
        }
    }
}

impl Attachment for LocalShards {
    fn release(&self) {
        self.pins.clear();
        self.list_views.clear();
    }
}

/// The split that a shard's leader was last asked to prepare.
#[derive(Clone, Copy)]
pub(crate) struct WantedSplit {
    pub(crate) at: Position,
    pub(crate) term: u64,
    pub(crate) asked: Instant,
}

/// The part of a replica that only a shard has. Its group keeps it, so both start and stop together.
pub(crate) struct ShardPart {
    shard: AnyShard,
    size: Mutex<Size>,
    sizes: Sizes,
    /// Held during a search for the middle of its data.
    searching: Mutex<()>,
    wanted_split: Mutex<Option<WantedSplit>>,
    /// The middle of the data, as it was last found.
    last_middle: Mutex<Option<Position>>,
    pins: Arc<Pins<Pin>>,
    pub(crate) holds: Arc<Holds>,
    watched_tables: WatchedTables,
    sampler: Sampler,
    turns: Turns,
    bulk_window: Window,
    bulk_pace: Arc<NodePace>,
}

impl ShardPart {
    pub(crate) fn new(host: &Host, shard: AnyShard, holds: Arc<Holds>) -> Self {
        let pins = LocalShards::of(host).pins.clone();
        let (size, searching, wanted_split, watched_tables, sampler, bulk_window) = Default::default();
        let bulk_pace = LocalShards::of(host).bulk_pace.clone();
        Self {
            shard,
            size,
            sizes: Sizes::new(LocalShards::of(host).profiles.clone()),
            searching,
            wanted_split,
            last_middle: Mutex::default(),
            pins,
            holds,
            watched_tables,
            sampler,
            turns: Turns::default(),
            bulk_window,
            bulk_pace,
        }
    }
}

impl Rules for ShardPart {
    fn admit(&self, proposal: &[u8], active: ClusterVersion) -> Result<(), Error> {
        let facts = gate::decode(proposal)?.facts(self.shard.partitioner);
        gate::admit_request(&facts, active)?;
        if facts.starts_timer {
            self.holds.prelude.expect_timer();
        }
        Ok(())
    }

    fn confirm_every_ms(&self) -> Option<u64> {
        Some(CONFIRM_EVERY_MS)
    }

    fn prelude(&self, active: ClusterVersion, term: u64, at: Timestamp) -> Vec<Bytes> {
        self.holds.prelude.commands(active, term, at)
    }

    fn is_stalled(&self) -> bool {
        self.holds.prelude.is_stalled()
    }

    /// A notice is an answer, and cannot wait for the end of a hold.
    fn allows_early_answers(&self) -> bool {
        !self.holds.has_any()
    }

    fn is_serving(&self) -> bool {
        self.holds.prelude.is_serving()
    }

    fn expect_transfer(&self) {
        self.holds.prelude.expect_transfer();
    }

    /// The siblings in the shard's space do not count.
    fn state_bytes(&self, state: &Reader, up_to: Option<&[u8]>) -> Option<u64> {
        let view = AppliedView::of(state).ok()?;
        let arc = shard::key_range(&view, self.shard).ok()?.unwrap_or(KeyRange::FULL);
        let mut names = shard::names::preparation::own_entries(&view, self.shard).ok()?;
        let cells = match up_to {
            None => self.sizes.of_arc(state, arc, Age::Recent),
            Some(key) => {
                names.1 = key.min(&names.1[..]).to_vec();
                self.sizes.before(state, arc, key)
            }
        };
        Some(cells.ok()? + state.sizes_bytes(&[names]).ok()?.iter().sum::<u64>())
    }
}

/// This node's replica of a shard; cheap to clone. `G` is a pointer to its group.
#[derive(Clone)]
pub struct ShardReplica<G = Arc<Group>>(G);

impl ShardReplica {
    /// Starts a replica, or returns it if it runs already.
    pub(crate) async fn open(host: &Host, shard: AnyShard, me: NodeId) -> Result<Self, Error> {
        let LocalShards { pins, forked, .. } = LocalShards::of(host);
        let machine = ShardMachine::new(shard, forked.clone(), pins.clone());
        let part = ShardPart::new(host, shard, machine.holds.clone());
        let group = host.start_group(shard.group, me, Box::new(machine), Box::new(part)).await?;
        Self::of(group).ok_or_else(no_cells)
    }

    /// Returns the replica of a shard if it runs.
    pub fn get(host: &Host, id: GroupId) -> Option<Self> {
        Self::of(host.get(id)?)
    }

    /// Returns the replicas of all shards that run, in the order of their ids.
    pub fn all(host: &Host) -> Vec<Self> {
        host.all().into_iter().filter_map(Self::of).collect()
    }

    pub fn group(&self) -> &Arc<Group> {
        &self.0
    }
}

impl<G: Deref<Target = Group>> Deref for ShardReplica<G> {
    type Target = Group;

    fn deref(&self) -> &Group {
        &self.0
    }
}

impl<G: Deref<Target = Group>> ShardReplica<G> {
    /// Returns `None` if the group is no shard.
    pub fn of(group: G) -> Option<Self> {
        group.rules::<ShardPart>().is_some().then_some(Self(group))
    }

    fn part(&self) -> &ShardPart {
        self.rules().expect("`of` has checked the type")
    }

    pub fn any_shard(&self) -> AnyShard {
        self.part().shard
    }

    /// Returns a view of the applied state.
    pub(crate) fn applied_view(&self) -> Result<AppliedView, Error> {
        AppliedView::of(self.reader()).map_err(unavailable)
    }

    /// Returns the arc recorded in its applied state; `None` before its first split.
    pub fn key_range(&self) -> Result<Option<KeyRange>, Error> {
        let view = self.applied_view()?;
        shard::key_range(&view, self.any_shard()).map_err(unavailable)
    }

    /// Fails unless this replica leads, and its shard serves.
    pub(super) fn check_serves(&self, epoch: Epoch) -> Result<(), Error> {
        if !self.is_leader() {
            return Err(Error::NotLeader { leader: self.leader() });
        }
        // The log would reject a write, too. But the group may be wiped first, and leave the outcome unknown.
        if self.holds().frozen().is_some() {
            return Err(Error::WrongShard { epoch });
        }
        Ok(())
    }

    /// Waits until a large write may go on.
    pub(super) async fn admit_bulk(
        &self,
        bytes: usize,
        weight: usize,
        deadline: Instant,
    ) -> Result<Admitted<'_>, Error> {
        let pace = async { self.part().bulk_pace.wait(bytes, self.compaction_debt()).await };
        self.part().bulk_window.enter(weight, pace, deadline).await
    }

    pub(crate) fn last_middle(&self) -> &Mutex<Option<Position>> {
        &self.part().last_middle
    }

    pub(crate) fn wanted_split(&self) -> &Mutex<Option<WantedSplit>> {
        &self.part().wanted_split
    }

    /// Returns its size at the last [`Self::measure`].
    pub fn size(&self) -> Size {
        *self.part().size.lock()
    }

    /// Measures its data on disk. Blocks.
    pub fn measure(&self) -> Result<(), Error> {
        self.measure_at(Age::Present)
    }

    /// Works as [`Self::measure`], for a caller that comes back. It also looks for a [lump](Self::lump) of
    /// `oversize_bytes`. Blocks.
    pub(crate) fn keep_measured(&self, oversize_bytes: Option<u64>) -> Result<(), Error> {
        self.measure_at(Age::Recent)?;
        self.part().sizes.look_for_lump(self.reader(), self.size(), oversize_bytes).map_err(unavailable)
    }

    /// Returns the position that alone keeps it far above its split size, if one is known.
    pub(crate) fn lump(&self) -> Option<Lump> {
        self.part().sizes.lump()
    }

    fn measure_at(&self, age: Age) -> Result<(), Error> {
        let view = self.applied_view()?;
        let key_range = shard::key_range(&view, self.any_shard()).map_err(unavailable)?;
        let bytes = match key_range {
            None => {
                let data = (Vec::new(), shard::keys::DATA_END.to_vec());
                self.reader().sizes_bytes(&[data]).map_err(unavailable)?.iter().sum()
            }
            Some(arc) => self.part().sizes.of_arc(self.reader(), arc, age).map_err(unavailable)?,
        };
        *self.part().size.lock() = Size { bytes, key_range };
        Ok(())
    }

    /// Returns the position that splits the data of this arc into halves; `None` if all of it has one
    /// position. `flush` writes in-memory data to disk, and is called only if there is much data. Blocks.
    pub fn split_point(
        &self,
        key_range: KeyRange,
        flush: impl FnOnce() -> Result<(), StoreError>,
    ) -> Result<Option<Position>, Error> {
        // A search goes on after its caller has given up, so searches on a slow disk would pile up.
        let _searching = self.part().searching.try_lock_for(SEARCH_WAIT);
        let _searching =
            _searching.ok_or_else(|| unavailable("an earlier search for its middle still runs"))?;
        let view = self.applied_view()?;
        let middle = match shard::split_point(&view, key_range).map_err(unavailable)? {
            SplitPoint::Found(position) => Some(position),
            SplitPoint::None => None,
            SplitPoint::TooMany => {
                flush().map_err(unavailable)?;
                self.part().sizes.middle(self.reader(), key_range).map_err(unavailable)?
            }
        };
        match middle {
            Some(at) if self.any_shard().partitioner == AnyPartitioner::Folders => {
                shard::beside_small_folder(&view, key_range, at).map(Some).map_err(unavailable)
            }
            middle => Ok(middle),
        }
    }

    /// Commits the current time with an entry that does nothing else, so that no later leader judges expiry
    /// by an earlier time.
    pub async fn commit_time(&self, deadline: Instant) -> Result<(), Error> {
        let nothing =
            Request::Command { command: Command { writes: Vec::new(), idempotency_key: None }, birth: None };
        match self.propose_upkeep(nothing, deadline).await {
            Ok(_) => Ok(()),
            // The caller is a read: it changes nothing, so its outcome is never unknown.
            Err(Error::Unknown(why)) => Err(Error::Unavailable(why)),
            Err(error) => Err(error),
        }
    }

    /// At the leader: reclaims some of the space of expired data, and commits the time.
    pub async fn maintain(&self, deadline: Instant) -> Result<(), Error> {
        self.propose_upkeep(Request::Maintenance, deadline).await.map(drop)
    }

    /// Proposes a request of the first version that changes no live cell. A shard with leases or TTLs has
    /// such entries all the time, so they must not keep early answers back.
    async fn propose_upkeep(&self, request: Request, deadline: Instant) -> Result<Bytes, Error> {
        let offer = self.has_waiting_rounds().then_some(Offer { footprint: Footprint::NONE, caller: None });
        self.propose_admitted(request.encode(), offer, deadline).await
    }

    /// At the leader: has every replica pin its state at a new entry. Returns the pin of this one.
    pub async fn pin(&self, id: PinId, deadline: Instant) -> Result<Pin, Error> {
        self.pin_by(Request::Pin(id), id, deadline).await
    }

    async fn pin_by(&self, request: Request, id: PinId, deadline: Instant) -> Result<Pin, Error> {
        self.propose(request.encode(), deadline).await?;
        self.part().pins.get(self.id(), id).ok_or_else(|| unavailable("the pinned state was released"))
    }

    /// Works as [`Self::pin`], and holds back answers from that entry on, until [`Self::end_hold`].
    pub async fn mark(&self, id: PinId, deadline: Instant) -> Result<Pin, Error> {
        self.mark_with(id, None, deadline).await
    }

    /// Works as [`Self::mark`]. With a marking, it also marks the log of changed keys.
    pub(crate) async fn mark_with(
        &self,
        id: PinId,
        marking: Option<Marking>,
        deadline: Instant,
    ) -> Result<Pin, Error> {
        let term = self.leader_term().ok_or(Error::NotLeader { leader: None })?;
        self.holds().prepare(id, term)?;
        let request = marking.map_or(Request::Pin(id), |it| Request::ChangedKeys(Change::Mark(id, it)));
        self.pin_by(request, id, deadline).await
    }

    /// Lets the answers go, and returns for how long they were held. Succeeds only if, before this call, *no
    /// node* has given an answer about the marked arc that depends on an entry after the mark.
    pub async fn end_hold(&self, id: PinId, deadline: Instant) -> Result<Duration, Error> {
        let held = self.holds().end(id).ok_or_else(|| unavailable("it could hold its answers no longer"))?;
        // A new leader holds nothing, nor does a shard that was split off or merged. After a read barrier,
        // this state shows each if it can have answered before the call.
        self.read_barrier(deadline).await?;
        if self.reader().applied().map(|applied| applied.leader_id.term) != Some(held.term) {
            return Err(unavailable("its leader has changed"));
        }
        if self.key_range()? != held.key_range {
            return Err(unavailable("it was split"));
        }
        if self.holds().frozen().is_some() {
            return Err(unavailable("it is being merged"));
        }
        Ok(held.time)
    }

    /// Returns the holds that the answer to every write and linearizable read must pass.
    pub fn holds(&self) -> &Holds {
        &self.part().holds
    }

    /// Returns the shard's open transactions.
    pub fn locks(&self) -> &Locks {
        &self.holds().locks
    }

    /// Returns the hints of the state machine.
    pub fn signals(&self) -> &Signals {
        &self.holds().signals
    }

    pub(super) fn watched_tables(&self) -> &WatchedTables {
        &self.part().watched_tables
    }

    pub(super) fn turns(&self) -> &Turns {
        &self.part().turns
    }

    pub(super) fn sampler(&self) -> &Sampler {
        &self.part().sampler
    }

    /// Returns where the next requests to this replica lie. All those of a small folder lie at its start.
    pub(crate) async fn sample_requests(&self) -> Result<Vec<Span>, Error> {
        let mut sample = self.sampler().sample().await;
        let (view, arc) = (self.applied_view()?, self.key_range()?.unwrap_or(KeyRange::FULL));
        let joined =
            spawn_blocking(move || shard::join_small_folders(&view, arc, &mut sample).map(|()| sample));
        joined.await.map_err(unavailable)?.map_err(unavailable)
    }

    /// At the leader: sets the shard's time back to that of the clocks. Returns by how many milliseconds.
    pub async fn reset_time(&self, deadline: Instant) -> Result<u64, Error> {
        let reply = self.propose(Request::ResetTime.encode(), deadline).await?;
        match postcard::from_bytes(&reply) {
            Ok(Reply::TimeReset(back_ms)) => Ok(back_ms),
            other => Err(Error::Unknown(format!("unexpected reply from the shard: {other:?}"))),
        }
    }

    /// Returns how far its idempotency records are from their bounds, if that can be read.
    pub fn idempotency_usage(&self) -> Option<IdempotencyUsage> {
        shard::idempotency_usage(&self.applied_view().ok()?, self.any_shard(), self.clock.now()).ok()
    }

    /// Returns by how many milliseconds the shard's time is ahead of the clocks; 0 if that is within the
    /// clocks' tolerance, or not known.
    pub fn time_ahead_ms(&self) -> u64 {
        let Some(now) = self.clock.stamp() else { return 0 };
        let Ok(view) = self.applied_view() else { return 0 };
        let ahead = shard::last_time(&view, self.any_shard()).map_or(0, |at| at.0.saturating_sub(now.0));
        if ahead > MAX_SKEW_MS.unsigned_abs() { ahead } else { 0 }
    }
}

/// Returns the error for a call to a shard that names the coordinator group.
pub(crate) fn no_cells() -> Error {
    Error::Invalid("this group has no cells".into())
}

pub(crate) fn unavailable(error: impl std::fmt::Display) -> Error {
    Error::Unavailable(error.to_string())
}
