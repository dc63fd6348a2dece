//! A shard's state machine on top of the store. It decodes an entry, passes each request to
//! [`Borrowed::apply`], and carries out the effects.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use bytes::Bytes;
use quoring_api::ids::{GroupId, KeyRange, PinId};
use quoring_core::shard::{
    self, AnyShard, Effect, changed_keys, foresight,
    machine::CommandRun,
    ranges::range_intents,
    request::{Borrowed, Request, is_resume},
    view::Visit,
};
use raft_store::{Fatal, ForeseenRead, Machine, OwnedKeys, SnapshotSource, Txn, View, types::Replies};
use tokio::sync::Notify;

use super::{
    codec::{fatal, undecodable},
    early_replies::Awaited,
    holds::Holds,
    journal::Changed,
    locks::Locks,
    pins::{MAX_PINS, Pin, Pins},
    signals::Noted,
    view::{AppliedView, unreadable},
};
use crate::cluster::consensus::entry;

pub(crate) struct ShardMachine {
    pub(crate) shard: AnyShard,
    /// The shard's arc, according to its state; `None` before its first split.
    pub(crate) key_range: Option<KeyRange>,
    /// The arc at the last commit.
    pub(crate) committed_key_range: Option<KeyRange>,
    /// The shard's counters after the last entry, cached because every entry begins by reading them.
    pub(crate) counters: Option<Bytes>,
    /// Notified when a split has created a new group here.
    pub(crate) forked: Arc<Notify>,
    /// The pins that the current entry asks for.
    pub(crate) pinning: Vec<PinId>,
    /// The pins of the node.
    pub(crate) pins: Arc<Pins<Pin>>,
    /// The holds of this replica.
    pub(crate) holds: Arc<Holds>,
    pub(crate) noted: Noted,
    /// The replies for early answers, until their entries can be read.
    pub(crate) early: Vec<Awaited>,
}

impl ShardMachine {
    pub(crate) fn new(shard: AnyShard, forked: Arc<Notify>, pins: Arc<Pins<Pin>>) -> Self {
        let (key_range, committed_key_range, pinning, holds, noted, early) = Default::default();
        Self {
            shard,
            key_range,
            committed_key_range,
            counters: None,
            forked,
            pinning,
            pins,
            holds,
            noted,
            early,
        }
    }

    fn announce_key_range(&mut self) {
        if self.committed_key_range != self.key_range {
            self.committed_key_range = self.key_range;
            self.key_range.inspect(|key_range| self.holds.locks.narrow(*key_range));
            self.forked.notify_one();
        }
    }
}

impl Machine for ShardMachine {
    fn apply(&mut self, txn: &mut Txn<'_>, entry: &Bytes, want_replies: bool) -> Result<Replies, Fatal> {
        let (stamp, commands) = entry::decode(entry).map_err(fatal)?;
        let mut replies = Vec::with_capacity(if want_replies { commands.len() } else { 0 });
        let mut awaited = self.holds.awaited.take(txn.log_id());
        let meta = shard::keys::meta(self.shard.group);
        let mut cells = Cells {
            txn,
            meta: &meta,
            counters: &mut self.counters,
            noted: &mut self.noted,
            locks: &self.holds.locks,
            has_unlisted_intents: false,
            has_changed_ranges: false,
            stored_names: 0,
            changed: self.holds.journal.begin(),
            group: self.shard.group,
            for_backups: self.holds.may_log_keys.load(Relaxed).then(changed_keys::Record::default),
        };
        // A refund needs the time of the last entry, so the time resumes only behind it. Otherwise a shard
        // with sessions, but without any TTL, would get nothing back.
        let is_refund = |command: &Bytes| is_resume(command);
        let resumes_at =
            entry::is_resuming(entry).then(|| commands.iter().position(is_refund).map_or(0, |at| at + 1));
        if !want_replies {
            self.holds.prelude.note_foreign_entry(stamp.at);
        } else if self.holds.frozen().is_none() {
            self.holds.prelude.note_commit();
        }
        let mut run = CommandRun::of(self.shard);
        for (at, command) in commands.iter().enumerate() {
            if resumes_at == Some(at) {
                shard::time::resume(&mut cells, self.shard, stamp).map_err(fatal)?;
            }
            let request = Borrowed::decode(command).map_err(undecodable)?;
            self.holds.prelude.note_applied(&request);
            if request.is_reshaping() {
                cells.changed = None;
                // The child of a split needs the keys of the requests before it.
                cells.log_changed_keys()?;
            }
            if matches!(request, Request::ChangedKeys(_)) {
                cells.log_changed_keys()?;
                cells.for_backups.get_or_insert_default();
            }
            let (response, effects) = request.apply(&mut run, &mut cells, stamp).map_err(fatal)?;
            for effect in effects {
                match effect {
                    Effect::Fork(fork) => {
                        let is_carried = cells.txn.fork(fork.child.0);
                        fork.write(&mut cells, is_carried);
                    }
                    // A query that waits for a part of the old arc has to learn that.
                    Effect::KeyRange(key_range) => {
                        (self.key_range, *cells.noted) =
                            (key_range, Noted { timers: cells.noted.timers, ..Noted::ALL })
                    }
                    Effect::Frozen(epoch) => self.holds.set_frozen(epoch),
                    Effect::Pin(id) => {
                        self.pinning.push(id);
                        cells.txn.pin();
                    }
                    Effect::Transactions(events) => {
                        self.holds.locks.note(events);
                        cells.has_unlisted_intents = false;
                    }
                }
            }
            let reply = || response.encode(run.version(), run.etcd_cost());
            awaited.iter_mut().for_each(|awaited| awaited.note(at, reply));
            if want_replies {
                replies.push(reply());
            }
        }
        self.early.append(&mut awaited);
        run.finish(&mut cells);
        cells.log_changed_keys()?;
        self.holds.may_log_keys.store(cells.for_backups.is_some(), Relaxed);
        if cells.has_changed_ranges {
            self.holds.locks.note_ranges(range_intents(&cells, self.shard.group).map_err(fatal)?);
        }
        self.holds.stored_names.fetch_add(cells.stored_names, Relaxed);
        self.holds.journal.record(cells.changed);
        Ok(Replies(replies))
    }

    /// An entry that cannot be read fails in `apply`.
    fn foresee(&self, txn: &Txn<'_>, entry: &Bytes) -> Vec<ForeseenRead> {
        let Ok((stamp, commands)) = entry::decode(entry) else { return Vec::new() };
        let requests = commands.iter().filter_map(|command| Borrowed::decode(command).ok());
        let before = Before { txn, counters: self.counters.as_ref() };
        foresight::reads(&before, self.shard, stamp, requests).unwrap_or_default()
    }

    fn reload(&mut self, view: &View) -> Result<(), Fatal> {
        self.counters = None;
        self.holds.journal.record(None);
        self.holds.journal.show();
        let view = AppliedView::over(view.clone());
        self.key_range = shard::key_range(&view, self.shard).map_err(fatal)?;
        self.holds.set_frozen(shard::merge::frozen(&view, self.shard).map_err(fatal)?);
        let (locks, records) = shard::intent::open_transactions(&view, self.shard).map_err(fatal)?;
        self.holds.locks.reload(locks, records);
        self.holds.locks.note_ranges(range_intents(&view, self.shard.group).map_err(fatal)?);
        self.holds.may_log_keys.store(changed_keys::is_on(&view, self.shard).map_err(fatal)?, Relaxed);
        self.holds.prelude.reload(&view, self.shard).map_err(fatal)?;
        self.holds.signals.raise(Noted::ALL);
        // A received state may cover a split that was not applied here.
        self.announce_key_range();
        Ok(())
    }

    fn committed(&mut self) {
        self.holds.journal.show();
        self.holds.locks.release();
        self.holds.prelude.note_written(self.noted.timers);
        self.holds.signals.raise(std::mem::take(&mut self.noted));
        self.early.drain(..).for_each(Awaited::send);
        self.announce_key_range();
    }

    fn pinned(&mut self, source: SnapshotSource) {
        let (shard, key_range) = (self.shard.stand_in(), self.key_range);
        let index = source.meta().last_log_id.map_or(0, |id| id.index);
        for id in self.pinning.drain(..) {
            self.holds.begin(id, key_range);
            self.pins.add(shard.group, id, Pin { shard, index, key_range, source: source.clone() }, MAX_PINS);
        }
    }

    fn owned_keys(&self) -> OwnedKeys {
        ownership(self.shard.group, self.key_range)
    }

    fn owned_keys_of(&self, fork: u64, view: &View) -> Result<OwnedKeys, Fatal> {
        let fork = AnyShard::new(GroupId(fork), self.shard.partitioner);
        let key_range = shard::key_range(&AppliedView::over(view.clone()), fork).map_err(fatal)?;
        Ok(ownership(fork.group, key_range))
    }
}

fn ownership(group: GroupId, key_range: Option<KeyRange>) -> OwnedKeys {
    Some(Arc::new(ShardOwnership { group, key_range: key_range? }))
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

/// The state before an entry, for its foresight, which reads no other shard's counters.
struct Before<'t, 'db> {
    txn: &'t Txn<'db>,
    counters: Option<&'t Bytes>,
}

impl shard::view::View for Before<'_, '_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, shard::view::Fatal> {
        match self.counters.filter(|_| shard::keys::is_meta(key)) {
            Some(counters) => Ok(Some(counters.clone())),
            None => self.txn.get(key).map_err(unreadable),
        }
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), shard::view::Fatal> {
        self.txn.scan(from, Some(to)).visit(visit).map_err(unreadable)
    }
}

/// The store's transaction, as the shard's state machine sees it.
struct Cells<'t, 'db> {
    txn: &'t mut Txn<'db>,
    /// The key of the shard's counters.
    meta: &'t [u8],
    /// The current value at `meta`, if it is known.
    counters: &'t mut Option<Bytes>,
    noted: &'t mut Noted,
    locks: &'t Locks,
    /// Whether this proposal has stored an intent, which `locks` lists only after its end.
    has_unlisted_intents: bool,
    has_changed_ranges: bool,
    stored_names: u64,
    changed: Option<Changed>,
    group: GroupId,
    /// The keys that the log of changed keys lacks; `None` if that log is known to be off.
    for_backups: Option<changed_keys::Record>,
}

impl Cells<'_, '_> {
    /// Returns whether a key is that of an intent which surely does not exist. While any row is locked, every
    /// write looks for the intents of its own rows, and seldom finds one.
    ///
    /// The locks list every intent in the shard's arc, and a proposal reads no other. They may list more. For
    /// example, one batch resolves `ann` and then writes it. The lock stays listed until the batch can be
    /// read, so the write asks the store, and finds the intent removed.
    fn is_absent_intent(&self, key: &[u8]) -> bool {
        let is_absent = !self.has_unlisted_intents
            && shard::keys::row_of_intent(key).is_some_and(|row| !self.locks.may_have_intent(row));
        debug_assert!(!is_absent || !matches!(self.txn.get(key), Ok(Some(_))), "an intent has no lock");
        is_absent
    }

    fn log_changed_keys(&mut self) -> Result<(), Fatal> {
        if let Some(mut record) = self.for_backups.take() {
            self.for_backups = record.flush(self, self.group).map_err(fatal)?.then_some(record);
        }
        Ok(())
    }

    fn note(&mut self, key: &[u8], is_removed: bool) {
        if let Some(record) = &mut self.for_backups {
            record.note(self.group, key, is_removed);
        }
        self.has_changed_ranges |= shard::keys::is_of_range_intents(key);
        if let Some(changed) = &mut self.changed {
            changed.note(key);
        }
    }
}

impl shard::view::View for Cells<'_, '_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, shard::view::Fatal> {
        match &*self.counters {
            Some(counters) if key == self.meta => Ok(Some(counters.clone())),
            _ if self.is_absent_intent(key) => Ok(None),
            _ => self.txn.get(key).map_err(unreadable),
        }
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), shard::view::Fatal> {
        self.txn.scan(from, Some(to)).visit(visit).map_err(unreadable)
    }
}

impl shard::view::State for Cells<'_, '_> {
    fn put(&mut self, key: Vec<u8>, value: Bytes) {
        if key == self.meta {
            *self.counters = Some(value.clone());
        }
        self.has_unlisted_intents |= shard::keys::row_of_intent(&key).is_some();
        self.stored_names += u64::from(shard::keys::is_of_indexed_cell(&key));
        self.noted.key(&key, Some(&value));
        self.note(&key, false);
        self.txn.put(key, value);
    }

    fn delete(&mut self, key: Vec<u8>) {
        self.noted.key(&key, None);
        self.note(&key, true);
        if shard::keys::is_short_lived(&key) { self.txn.discard(key) } else { self.txn.delete(key) }
    }
}
