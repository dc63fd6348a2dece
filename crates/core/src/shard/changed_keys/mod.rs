//! The log of changed keys, from which continuous backups learn what to read. It is not for programs.
//!
//! While the log is on, each entry adds one record with the keys of the cells and idempotency records that it
//! has written or removed. Each cut of the schedule leaves a *mark*. The log is a part of the shard's state,
//! so it survives restarts, elections and moves. A split copies it, and a merge joins those of its sources.
//!
//! **If the log has a mark, it has every key whose cell may differ between that cut and a later one.** A
//! cut shows a committed intent as its cells, although no cell is written yet. The later cut adds the cells
//! of its own committed intents. The mark adds the keys of all intents, for the earlier cut. For example,
//! the earlier cut shows `a` from an intent, and a recovery of another shard then aborts that transaction.
//! No entry writes `a`, but the next backup must remove it.
//!
//! Whatever changes a shard in another way ends the log, and so removes all marks. An overflow does,
//! too. A key that is listed without need does no harm, because the backup only repeats its cell.

use std::ops::{ControlFlow, Range};

use bytes::{Buf as _, Bytes};
use quoring_api::{
    command::{Timestamp, Version},
    format,
    ids::{Epoch, GroupId, KeyRange, PinId},
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::{
    AnyShard, cell, dedup,
    intent::Intent,
    keys,
    meta::Meta,
    view::{Fatal, State, View, try_scan},
};

const FORMAT: u8 = 1;

/// The size at which a shard's log ends, bytes. It holds about a million writes.
pub const MAX_CHANGED_KEYS_BYTES: u64 = 64 << 20;

/// The most marks of a log. Each failed backup leaves one, and the oldest of those make room.
const MAX_MARKS: usize = 256;

/// The most records that one request removes.
const TRIM_MAX_RECORDS: u64 = 1_024;

/// The most that the target of a merge inherits of one log, bytes. Two such logs fit into its own.
const MAX_INHERITED_BYTES: u64 = MAX_CHANGED_KEYS_BYTES / 2;

/// The size at which a chunk of keys for the target of a merge ends, bytes.
const INHERITED_CHUNK_BYTES: usize = 1 << 20;

/// A request to the log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// Pins the state for a cut, and marks the log, which is on from then.
    Mark(PinId, Marking),
    /// Removes some records that no mark needs.
    Trim,
    /// Ends the log, because the map with this epoch has no continuous backups.
    End(Epoch),
    /// Begins the log of a merge's target, with the cuts that both sources know.
    Inherit(Epoch, Vec<PinId>),
    /// Adds keys of a merge's source.
    Append(Bytes),
}

/// What a mark does beyond marking.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Marking {
    /// The cut of the newest backup that is stored. The log gives up what precedes it.
    pub since: Option<PinId>,
    /// An epoch in which the cluster has continuous backups. No older map ends the log.
    pub epoch: Epoch,
}

/// A cut's place in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mark {
    pub cut: PinId,
    /// The number of the first record after it.
    pub number: u64,
    /// The size of all records that the shard has had before it.
    pub bytes: u64,
}

#[derive(Default, Serialize, Deserialize)]
struct Marks {
    epoch: Epoch,
    /// The oldest comes first.
    all: Vec<Mark>,
}

#[derive(Clone, Copy, Default, Serialize, Deserialize)]
struct Counters {
    /// The stored records have the numbers `[first, next)`.
    first: u64,
    next: u64,
    /// The size of all records so far.
    bytes: u64,
    /// The oldest mark; `None` while the log is off.
    oldest: Option<Mark>,
}

impl Counters {
    fn needless(&self) -> Range<u64> {
        self.first..self.oldest.map_or(self.next, |mark| mark.number)
    }
}

fn read<T: DeserializeOwned + Default>(view: &(impl View + ?Sized), key: &[u8]) -> Result<T, Fatal> {
    let decoded = view.get(key)?.map(|bytes| format::decode::<FORMAT, T>(&bytes)).transpose();
    decoded.map(Option::unwrap_or_default).map_err(|error| Fatal(format!("read the changed keys: {error}")))
}

fn counters(view: &(impl View + ?Sized), group: GroupId) -> Result<Counters, Fatal> {
    read(view, &keys::changed_counters(group))
}

fn store_counters(state: &mut (impl State + ?Sized), group: GroupId, counters: &Counters) {
    state.put(keys::changed_counters(group), format::encode::<FORMAT>(counters).into());
}

fn store_marks(state: &mut (impl State + ?Sized), group: GroupId, counters: &mut Counters, marks: &Marks) {
    counters.oldest = marks.all.first().copied();
    state.put(keys::changed_marks(group), format::encode::<FORMAT>(marks).into());
    store_counters(state, group, counters);
}

/// The keys that one entry has changed so far, each after its length.
#[derive(Debug, Default)]
pub struct Record(Vec<u8>);

impl Record {
    /// Adds a key that the shard of this group has written or removed, if a backup keeps such keys.
    pub fn note(&mut self, group: GroupId, key: &[u8], is_removed: bool) {
        // A record that the shard has dropped does no harm in a backup.
        if keys::is_cell(key) || (!is_removed && keys::is_idempotency_record_of(key, group)) {
            self.push(key);
        }
    }

    fn push(&mut self, key: &[u8]) {
        self.0.extend((key.len() as u32).to_be_bytes());
        self.0.extend(key);
    }

    /// Moves the keys into the log. Returns false if it has found the log off.
    pub fn flush(&mut self, state: &mut (impl State + ?Sized), group: GroupId) -> Result<bool, Fatal> {
        if self.0.is_empty() {
            return Ok(true);
        }
        append(state, group, std::mem::take(&mut self.0).into())
    }
}

/// Adds the keys of a stored record to a list, as the shard with this group and arc has them. The record may
/// be from its parent.
pub fn read_record(
    mut record: Bytes,
    group: GroupId,
    arc: KeyRange,
    list: &mut Vec<Bytes>,
) -> Result<(), Fatal> {
    while !record.is_empty() {
        let length = record.try_get_u32().ok().map(|length| length as usize);
        let length = length.filter(|length| *length <= record.len());
        let key = record.split_to(length.ok_or_else(|| Fatal("a record of changed keys is cut off".into()))?);
        match keys::move_to_group(&key, group) {
            Some(own) => list.push(own.into()),
            None if arc.contains(keys::read_cell(&key)?.position) => list.push(key),
            None => {}
        }
    }
    Ok(())
}

fn append(state: &mut (impl State + ?Sized), group: GroupId, record: Bytes) -> Result<bool, Fatal> {
    let mut counters = counters(state, group)?;
    let Some(oldest) = counters.oldest else { return Ok(false) };
    counters.bytes += record.len() as u64;
    if counters.bytes - oldest.bytes > MAX_CHANGED_KEYS_BYTES {
        return end(state, group).map(|()| false);
    }
    state.put(keys::changed_record(group, counters.next), record);
    counters.next += 1;
    // A mark that removed a whole interval's records would stall every replica at the same moment.
    remove_needless(state, group, &mut counters, 1);
    store_counters(state, group, &counters);
    Ok(true)
}

/// Removes all marks, so that no backup builds on an earlier cut.
pub(super) fn end(state: &mut (impl State + ?Sized), group: GroupId) -> Result<(), Fatal> {
    let mut counters = counters(state, group)?;
    if counters.oldest.is_some() {
        store_marks(state, group, &mut counters, &Marks::default());
    }
    Ok(())
}

pub(super) fn apply(state: &mut impl State, shard: AnyShard, change: Change) -> Result<(), Fatal> {
    let group = shard.group;
    let mut marks: Marks = read(state, &keys::changed_marks(group))?;
    let mut counters = counters(state, group)?;
    // The appends since the last mark may have been fewer than the records that it has made needless.
    if remove_needless(state, group, &mut counters, TRIM_MAX_RECORDS) {
        store_counters(state, group, &counters);
    }
    let here = |cut| Mark { cut, number: counters.next, bytes: counters.bytes };
    match change {
        Change::Mark(cut, Marking { since, epoch }) => {
            if let Some(at) = marks.all.iter().position(|mark| Some(mark.cut) == since) {
                marks.all.drain(..at);
            }
            if marks.all.len() >= MAX_MARKS {
                marks.all.remove(1);
            }
            marks.all.push(here(cut));
            marks.epoch = marks.epoch.max(epoch);
            store_marks(state, group, &mut counters, &marks);
            locked_keys(state, shard)?.flush(state, group)?;
        }
        Change::End(epoch) if epoch > marks.epoch => end(state, group)?,
        Change::Inherit(epoch, cuts) => {
            let inherited = Marks { epoch, all: cuts.into_iter().map(here).collect() };
            store_marks(state, group, &mut counters, &inherited);
        }
        Change::Append(record) => drop(append(state, group, record)?),
        Change::Trim | Change::End(_) => {}
    }
    Ok(())
}

fn locked_keys(view: &impl View, shard: AnyShard) -> Result<Record, Fatal> {
    let meta = Meta::read(view, shard)?;
    let mut record = Record::default();
    if meta.txn_and_index.intents > 0 {
        let range = keys::intents(meta.key_range.unwrap_or(KeyRange::FULL));
        try_scan(view, (&range.0, &range.1), false, |_, intent| {
            Intent::decode(intent)?.changes.iter().for_each(|change| record.push(&change.0));
            Ok(ControlFlow::Continue(()))
        })?;
    }
    Ok(record)
}

/// Removes up to `most` records that no mark needs. Returns whether there were any.
fn remove_needless(
    state: &mut (impl State + ?Sized),
    group: GroupId,
    counters: &mut Counters,
    most: u64,
) -> bool {
    let needless = counters.needless();
    counters.first = needless.end.min(needless.start + most);
    (needless.start..counters.first).for_each(|number| state.delete(keys::changed_record(group, number)));
    !needless.is_empty()
}

/// Returns whether the shard logs its changed keys.
pub fn is_on(view: &impl View, shard: AnyShard) -> Result<bool, Fatal> {
    Ok(counters(view, shard.group)?.oldest.is_some())
}

/// Returns whether records wait for [`Change::Trim`]. A log that is on trims itself.
pub fn has_needless_records(view: &impl View, shard: AnyShard) -> Result<bool, Fatal> {
    let counters = counters(view, shard.group)?;
    Ok(counters.oldest.is_none() && !counters.needless().is_empty())
}

/// Gives the child of a split the marks, and the records that they need.
pub(super) fn split(state: &mut (impl State + ?Sized), parent: GroupId, child: GroupId) -> Result<(), Fatal> {
    let mut counters = counters(state, parent)?;
    let Some(oldest) = counters.oldest else { return Ok(()) };
    counters.first = oldest.number;
    let marks = read(state, &keys::changed_marks(parent))?;
    store_marks(state, child, &mut counters, &marks);
    for number in counters.first..counters.next {
        let record = state.get(&keys::changed_record(parent, number))?;
        state.put(keys::changed_record(child, number), record.ok_or_else(lost_record)?);
    }
    Ok(())
}

fn lost_record() -> Fatal {
    Fatal("a record of changed keys is missing".into())
}

/// What the target of a merge needs of a source's log.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inheritance {
    epoch: Epoch,
    cuts: Vec<PinId>,
    chunks: Vec<Bytes>,
}

impl Inheritance {
    /// Reads the log of a frozen shard. A log that would make the merge too large counts as off.
    pub fn read(view: &impl View, shard: AnyShard) -> Result<Self, Fatal> {
        let counters = counters(view, shard.group)?;
        let Some(oldest) = counters.oldest.filter(|mark| counters.bytes - mark.bytes <= MAX_INHERITED_BYTES)
        else {
            return Ok(Self::default());
        };
        let mut chunks: Vec<Vec<u8>> = Vec::new();
        for number in oldest.number..counters.next {
            let mut chunk = chunks.pop_if(|last| last.len() < INHERITED_CHUNK_BYTES).unwrap_or_default();
            chunk.extend(view.get(&keys::changed_record(shard.group, number))?.ok_or_else(lost_record)?);
            chunks.push(chunk);
        }
        let Marks { epoch, all } = read(view, &keys::changed_marks(shard.group))?;
        let cuts = all.iter().map(|mark| mark.cut).collect();
        Ok(Self { epoch, cuts, chunks: chunks.into_iter().map(Bytes::from).collect() })
    }

    /// Returns what the target has to commit after its imports. Every mark precedes all keys there.
    pub fn changes(mut self, other: Self) -> Vec<Change> {
        self.cuts.retain(|cut| other.cuts.contains(cut));
        if self.cuts.is_empty() {
            return Vec::new();
        }
        let appends = self.chunks.into_iter().chain(other.chunks).map(Change::Append);
        [Change::Inherit(self.epoch.max(other.epoch), self.cuts)].into_iter().chain(appends).collect()
    }
}

/// What a backup learns first of a pinned shard.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    pub marks: Vec<Mark>,
    /// The number of the next record, and the size of all earlier ones.
    pub next: u64,
    pub bytes: u64,
    pub version: Version,
    pub time: Timestamp,
    pub has_intents: bool,
    pub has_commit_records: bool,
}

impl Summary {
    pub fn read(view: &impl View, shard: AnyShard, arc: KeyRange) -> Result<Self, Fatal> {
        let meta = Meta::read(view, shard)?;
        let Counters { next, bytes, .. } = counters(view, shard.group)?;
        let mut has_commit_records = false;
        if meta.txn_and_index.had_records {
            let range = keys::commit_records(arc);
            view.scan(&range.0, &range.1, &mut |_, _| {
                has_commit_records = true;
                ControlFlow::Break(())
            })?;
        }
        Ok(Self {
            marks: read::<Marks>(view, &keys::changed_marks(shard.group))?.all,
            next,
            bytes,
            version: meta.version,
            time: meta.last_time,
            has_intents: meta.txn_and_index.intents > 0,
            has_commit_records,
        })
    }

    /// Returns the bounds between which the records from a mark on lie strictly.
    pub fn records_from(&self, group: GroupId, mark: Mark) -> (Vec<u8>, Vec<u8>) {
        let before = mark.number.checked_sub(1).map(|number| keys::changed_record(group, number));
        (before.unwrap_or_else(|| keys::changed_marks(group)), keys::changed_record(group, self.next))
    }

    /// Returns what a backup keeps of a changed key with this value, which is empty if the key is gone.
    pub fn keep(&self, key: &[u8], value: Bytes) -> Result<Option<Kept>, Fatal> {
        if keys::is_cell(key) {
            let is_live = !value.is_empty() && cell::read(&value)?.0.is_live(self.time);
            return Ok(Some(Kept::Cell(if is_live { value } else { Bytes::new() })));
        }
        let Some(own) = key.last_chunk::<16>().filter(|_| !value.is_empty()) else { return Ok(None) };
        let mut record = dedup::IdempotencyRecord::decode(&value)?;
        // A restored shard has a floor above all births.
        record.birth = None;
        let key = [&dedup::RECORD_TTL_MS.to_be_bytes()[..], &record.sequence.to_be_bytes(), own].concat();
        Ok(Some(Kept::Answer { key, record: record.encode() }))
    }
}

/// What a backup keeps of a changed key.
pub enum Kept {
    /// The cell, which is empty if it is gone.
    Cell(Bytes),
    /// An idempotency record, as [`super::import::Kept::Answer`] has it. It counts as new.
    Answer { key: Vec<u8>, record: Vec<u8> },
}

#[cfg(test)]
mod tests;
