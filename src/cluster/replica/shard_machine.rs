//! State machines of groups on top of the store: they decode an entry into commands, run the pure machines,
//! and turn the changes into the store's writes.

#[path = "../consensus/entry.rs"]
pub mod entry;
pub(crate) mod gate;
pub mod holds;
pub mod pins;

use std::{cell::Cell, ops::ControlFlow, sync::Arc};

use bytes::Bytes;
use parking_lot::{RwLock, RwLockReadGuard};
use quoring_api::{
    command::Proposal,
    format,
    ids::{Epoch, GroupId, KeyRange, PinId},
};
use quoring_core::{
    coordinator::{self, state::State},
    shard::{self, Applied, Effect, Shard, machine::CommandRun, view::Visit},
};
use raft_store::{Fatal, SnapshotSource, StoreError, Txn, View, types::Replies};
use tokio::sync::{Notify, watch};

use self::{holds::Holds, pins::Pins};

/// The state machine of a group.
pub enum Machine {
    /// A shard: the cells of an arc of the ring.
    Shard {
        /// The shard's group and partitioner.
        shard: Shard,
        /// The shard's arc, according to its state; `None` before its first split.
        key_range: Option<KeyRange>,
        /// The arc at the last commit.
        committed_key_range: Option<KeyRange>,
        /// The shard's counters after the last entry, cached because every entry begins by reading them.
        counters: Option<Bytes>,
        /// Notified when a split has created a new group here.
        forked: Arc<Notify>,
        /// The pins that the current entry asks for.
        pinning: Vec<PinId>,
        /// The pins of the node.
        pins: Arc<Pins<Pin>>,
        /// The holds of this replica.
        holds: Arc<Holds>,
    },
    /// The coordinator group, which keeps the cluster map.
    Coordinator(Arc<Shared>),
}

impl Machine {
    /// Creates the state machine of a shard.
    pub fn shard(shard: Shard, forked: Arc<Notify>, pins: Arc<Pins<Pin>>) -> Self {
        let (key_range, committed_key_range, pinning, holds) = Default::default();
        Machine::Shard { shard, key_range, committed_key_range, counters: None, forked, pinning, pins, holds }
    }

    /// Creates the state machine of the coordinator group; its state can be read through `shared`.
    pub fn coordinator(shared: Arc<Shared>) -> Self {
        Machine::Coordinator(shared)
    }
}

/// A shard's state at the end of one entry ([`pins`]).
#[derive(Clone)]
pub struct Pin {
    /// The shard.
    pub shard: Shard,
    /// The index of the entry.
    pub index: u64,
    /// The shard's arc then; `None` before its first split.
    pub key_range: Option<KeyRange>,
    pub(super) source: SnapshotSource,
}

impl Pin {
    /// Returns the state. It includes the keys of the shards that share its space.
    pub fn view(&self) -> ShardView {
        ShardView::over(self.source.view().clone())
    }
}

/// The keys that a shard owns in the space that it shares with the shards it was split from.
struct ShardOwnership {
    group: GroupId,
    key_range: KeyRange,
}

impl raft_store::KeySet for ShardOwnership {
    fn run(&self, key: &[u8]) -> raft_store::KeyRun {
        let (owned, end) = shard::keys::ownership(key, self.group, self.key_range);
        raft_store::KeyRun { owned, end }
    }
}

/// The coordinator group's state in memory, for the rest of the node to read.
#[derive(Debug)]
pub struct Shared {
    state: RwLock<State>,
    epoch: watch::Sender<Epoch>,
}

impl Shared {
    /// Creates the state of a cluster that is not initialized yet.
    pub fn new() -> Arc<Self> {
        Arc::new(Self { state: RwLock::default(), epoch: watch::Sender::new(Epoch(0)) })
    }

    /// Returns the applied state. Do not hold the guard across an await.
    pub fn state(&self) -> RwLockReadGuard<'_, State> {
        self.state.read()
    }

    /// Returns a receiver of the map's epoch that follows its changes.
    pub fn epochs(&self) -> watch::Receiver<Epoch> {
        self.epoch.subscribe()
    }

    fn publish(&self) {
        let epoch = self.state.read().map().map_or(Epoch(0), |map| map.epoch);
        self.epoch.send_if_modified(|current| std::mem::replace(current, epoch) != epoch);
    }
}

fn fatal(error: impl std::fmt::Display) -> Fatal {
    Fatal(error.to_string())
}

impl raft_store::Machine for Machine {
    fn apply(&mut self, txn: &mut Txn<'_>, entry: &Bytes, want_replies: bool) -> Result<Replies, Fatal> {
        let (stamp, commands) = entry::decode(entry).map_err(fatal)?;
        let mut replies = Vec::with_capacity(if want_replies { commands.len() } else { 0 });
        match self {
            Machine::Shard { shard, key_range, counters, pinning, holds, .. } => {
                let meta = shard::keys::meta(shard.group);
                let mut cells = Cells { txn, meta: &meta, counters };
                if entry::is_resuming(entry) {
                    shard::time::resume(&mut cells, *shard, stamp).map_err(fatal)?;
                }
                let mut run = CommandRun::new(*shard);
                for command in &commands {
                    let proposal: Proposal<&str, &[u8]> = decode(command)?;
                    let Applied { reply, effects } =
                        shard::apply(&mut run, &mut cells, proposal, stamp).map_err(fatal)?;
                    for effect in effects {
                        match effect {
                            Effect::Fork(fork) => {
                                let is_carried = cells.txn.fork(fork.child.0);
                                fork.write(&mut cells, is_carried);
                            }
                            Effect::KeyRange(arc) => *key_range = arc,
                            Effect::Frozen(epoch) => holds.set_frozen(epoch),
                            Effect::Pin(id) => {
                                pinning.push(id);
                                cells.txn.pin();
                            }
                        }
                    }
                    if want_replies {
                        replies.push(encode(&reply));
                    }
                }
                run.finish(&mut cells);
            }
            Machine::Coordinator(shared) => {
                let mut state = shared.state.write();
                for command in &commands {
                    let command: coordinator::command::Command = decode(command)?;
                    let (reply, changed) = state.apply(&command, stamp.at);
                    // Under a newer version, the commands that follow may mean something else.
                    state
                        .map()
                        .map_or(Ok(()), |map| format::SUPPORTED.check(map.settings.version))
                        .map_err(fatal)?;
                    for record in changed.iter() {
                        match state.write(record) {
                            (key, Some(value)) => txn.put(key, value),
                            (key, None) => txn.delete(key),
                        }
                    }
                    if want_replies {
                        replies.push(encode(&reply));
                    }
                }
            }
        }
        Ok(Replies(replies))
    }

    fn reload(&mut self, view: &View) -> Result<(), Fatal> {
        if let Machine::Shard { shard, key_range, committed_key_range, counters, forked, holds, .. } = self {
            *counters = None;
            let view = ShardView::over(view.clone());
            *key_range = shard::key_range(&view, *shard).map_err(fatal)?;
            holds.set_frozen(shard::merge::frozen(&view, *shard).map_err(fatal)?);
            // A received state may cover a split that was not applied here.
            if *committed_key_range != *key_range {
                *committed_key_range = *key_range;
                forked.notify_one();
            }
        }
        if let Machine::Coordinator(shared) = self {
            let records: Vec<_> = view.scan(&[], None).collect::<Result<_, _>>().map_err(fatal)?;
            *shared.state.write() = State::from_records(records).map_err(fatal)?;
            shared.publish();
        }
        Ok(())
    }

    fn committed(&mut self) {
        match self {
            Machine::Shard { key_range, committed_key_range, forked, .. }
                if *committed_key_range != *key_range =>
            {
                *committed_key_range = *key_range;
                forked.notify_one();
            }
            Machine::Shard { .. } => {}
            Machine::Coordinator(shared) => shared.publish(),
        }
    }

    fn pinned(&mut self, source: SnapshotSource) {
        let Machine::Shard { shard, key_range, pinning, pins, holds, .. } = self else { return };
        let index = source.meta().last_log_id.map_or(0, |id| id.index);
        for id in pinning.drain(..) {
            holds.begin(id, *key_range);
            pins.add(
                shard.group,
                id,
                Pin { shard: *shard, index, key_range: *key_range, source: source.clone() },
            );
        }
    }

    fn owned_keys(&self) -> raft_store::OwnedKeys {
        match self {
            Machine::Shard { shard, key_range, .. } => {
                let ownership = key_range.map(|key_range| ShardOwnership { group: shard.group, key_range });
                ownership.map(|ownership| Arc::new(ownership) as Arc<dyn raft_store::KeySet>)
            }
            Machine::Coordinator(_) => None,
        }
    }

    fn owned_keys_of(&self, fork: u64, view: &View) -> Result<raft_store::OwnedKeys, Fatal> {
        let Machine::Shard { shard, .. } = self else { return Ok(None) };
        let fork = Shard { group: GroupId(fork), ..*shard };
        let key_range = shard::key_range(&ShardView::over(view.clone()), fork).map_err(fatal)?;
        Ok(key_range.map(|key_range| {
            Arc::new(ShardOwnership { group: fork.group, key_range }) as Arc<dyn raft_store::KeySet>
        }))
    }
}

/// Decodes a committed command. Other replicas may have applied it, so this one stops if it cannot.
fn decode<'de, T: serde::Deserialize<'de>>(command: &'de [u8]) -> Result<T, Fatal> {
    format::decode_plain(command)
        .map_err(|error| Fatal(format!("cannot decode a command of the log ({error}); run a newer binary")))
}

fn encode(reply: &impl serde::Serialize) -> Bytes {
    format::encode_plain(reply, &[]).into()
}

/// The store's transaction, as the shard's state machine sees it.
struct Cells<'t, 'db> {
    txn: &'t mut Txn<'db>,
    /// The key of the shard's counters.
    meta: &'t [u8],
    /// The current value at `meta`, if it is known.
    counters: &'t mut Option<Bytes>,
}

impl shard::view::View for Cells<'_, '_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, shard::view::Fatal> {
        match &*self.counters {
            Some(counters) if key == self.meta => Ok(Some(counters.clone())),
            _ => self.txn.get(key).map_err(unreadable),
        }
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), shard::view::Fatal> {
        walk(self.txn.scan(from, Some(to)), visit)
    }
}

impl shard::view::State for Cells<'_, '_> {
    fn put(&mut self, key: Vec<u8>, value: Bytes) {
        if key == self.meta {
            *self.counters = Some(value.clone());
        }
        self.txn.put(key, value);
    }

    fn delete(&mut self, key: Vec<u8>) {
        self.txn.delete(key);
    }
}

/// Budget of a bounded scan: one for each cell, and one for each [`SCAN_BUDGET_BYTES`] of its value. That
/// takes a few ms at most.
const SCAN_BUDGET: usize = 4_096;
/// See [`SCAN_BUDGET`].
const SCAN_BUDGET_BYTES: usize = 1_024;

/// Maximum number of consecutive deleted cells that a bounded scan skips.
const MAX_SKIPPED_TOMBSTONES: u64 = 4_096;

/// The budget of a bounded scan.
struct ScanBudget {
    /// The remaining budget.
    remaining: Cell<usize>,
    /// Whether the scan ended before it was complete.
    is_exhausted: Cell<bool>,
}

impl ScanBudget {
    fn new() -> Self {
        Self { remaining: Cell::new(SCAN_BUDGET), is_exhausted: Cell::new(false) }
    }
}

/// A view of a shard's applied state at one moment, for queries.
pub struct ShardView {
    view: View,
    budget: Option<ScanBudget>,
}

impl ShardView {
    /// Returns a view of the current state.
    pub fn of(reader: &raft_store::Reader) -> Result<Self, StoreError> {
        reader.view().map(Self::over)
    }

    /// Returns a view of the current state whose scans stop when they become long, for use on threads that
    /// must not be blocked.
    pub fn bounded(reader: &raft_store::Reader) -> Result<Self, StoreError> {
        Ok(Self { view: reader.view()?, budget: Some(ScanBudget::new()) })
    }

    fn over(view: View) -> Self {
        Self { view, budget: None }
    }

    /// Returns whether a bounded scan has ended early: its results must not be used then.
    pub fn exceeded_budget(&self) -> bool {
        self.budget.as_ref().is_some_and(|budget| budget.is_exhausted.get())
    }

    fn scan_within(
        &self,
        budget: &ScanBudget,
        from: &[u8],
        to: &[u8],
        visit: &mut Visit<'_>,
    ) -> Result<(), shard::view::Fatal> {
        let mut cells = self.view.scan_bounded(from, Some(to), MAX_SKIPPED_TOMBSTONES);
        walk(cells.by_ref(), &mut |key, value| {
            let Some(remaining) = budget.remaining.get().checked_sub(1) else {
                budget.is_exhausted.set(true);
                return ControlFlow::Break(());
            };
            budget.remaining.set(remaining.saturating_sub(value.len() / SCAN_BUDGET_BYTES));
            visit(key, value)
        })?;
        if cells.is_incomplete() {
            budget.is_exhausted.set(true);
        }
        Ok(())
    }
}

impl shard::view::View for ShardView {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, shard::view::Fatal> {
        self.view.get(key).map_err(unreadable)
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), shard::view::Fatal> {
        match &self.budget {
            Some(budget) => self.scan_within(budget, from, to, visit),
            None => walk(self.view.scan(from, Some(to)), visit),
        }
    }

    fn probe(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<bool, shard::view::Fatal> {
        let budget = ScanBudget::new();
        self.scan_within(&budget, from, to, visit)?;
        Ok(!budget.is_exhausted.get())
    }
}

fn unreadable(error: StoreError) -> shard::view::Fatal {
    shard::view::Fatal(error.to_string())
}

fn walk<K: AsRef<[u8]>, V: AsRef<[u8]>>(
    cells: impl Iterator<Item = Result<(K, V), StoreError>>,
    visit: &mut Visit<'_>,
) -> Result<(), shard::view::Fatal> {
    for cell in cells {
        let (key, value) = cell.map_err(unreadable)?;
        if let ControlFlow::Break(()) = visit(key.as_ref(), value.as_ref()) {
            break;
        }
    }
    Ok(())
}
