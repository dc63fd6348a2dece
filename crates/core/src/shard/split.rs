//! Splits: two shards in one space.
//!
//! A split writes only keys that belong to no row: the parent's counters with its shorter key range, and for
//! the child the same counters with its own key range and a copy of all idempotency records. Versions
//! therefore continue in both halves, and a repeated request finds its record in whichever half has its row
//! now. Cells, expiry index entries, intents and commit records change owner without being moved. The child
//! gets a copy of the subscriptions and of the changed keys, and its parts of the change log and of the range
//! intents. It builds its own name index, unless the parent has [prepared](super::names::preparation) one.

use std::ops::ControlFlow;

use quoring_api::{
    command::{EntryTime, Split},
    ids::KeyRange,
};

use super::{
    AnyShard, changed_keys, changes, keys,
    meta::{Index, Meta, Ranged},
    ranges::{intents, pending},
    standby,
    view::{Fatal, State, View},
};

/// Applies a split and returns whether it took effect. It does not if the point is outside the key range or
/// at its start, for example when the same split is requested twice.
pub fn split(
    state: &mut (impl State + ?Sized),
    shard: impl Into<AnyShard>,
    split: &Split,
    stamp: impl Into<EntryTime>,
) -> Result<bool, Fatal> {
    let shard = shard.into();
    let mut meta = Meta::read(state, shard)?;
    meta.advance(stamp.into());
    let key_range = meta.key_range.unwrap_or(split.key_range);
    let is_possible =
        key_range.contains(split.at) && split.at != key_range.start && split.child != shard.group;
    if is_possible {
        let child = AnyShard { group: split.child, ..shard };
        let arc = KeyRange { start: split.at, end: key_range.end };
        let mut upper = Meta { key_range: Some(arc), ranged: Ranged::default(), ..meta };
        let held = intents::held(state, shard.group, &meta)?;
        intents::store(state, split.child, &mut upper, held);
        changes::split(state, (shard.group, split.child), &mut upper, arc)?;
        changed_keys::split(state, shard.group, split.child)?;
        standby::split(state, shard.group, split.child)?;
        meta.hand_over_index(&mut upper, split.at);
        upper.count_intents(state)?;
        upper.write(state, child);
        let mut answers = Vec::new();
        for (from, to) in keys::idempotency_records(shard.group) {
            state.scan(&from, &to, &mut |key, value| {
                if let Some(key) = keys::move_to_group(key, split.child) {
                    answers.push((key, value.to_vec()));
                }
                ControlFlow::Continue(())
            })?;
        }
        for (key, value) in answers {
            state.put(key, value.into());
        }
        meta.narrow(state, shard, KeyRange { start: key_range.start, end: split.at })?;
    }
    meta.write(state, shard);
    Ok(is_possible)
}

impl Meta {
    /// Gives the shard a smaller arc. The caller writes the counters.
    pub(super) fn narrow(
        &mut self,
        state: &mut (impl State + ?Sized),
        shard: AnyShard,
        key_range: KeyRange,
    ) -> Result<(), Fatal> {
        pending::switch(state, shard.group, self, false)?;
        self.key_range = Some(key_range);
        let held = intents::held(state, shard.group, self)?;
        intents::store(state, shard.group, self, held);
        if self.txn_and_index.index != Index::Off {
            self.txn_and_index.must_sweep = true;
        }
        // A sweep that is under way has passed entries that are outside the arc now.
        if self.has_whole_index() {
            self.txn_and_index.index = Index::Sweeping;
            state.delete(keys::index_progress(shard.group));
        }
        self.abandon_preparation(state, shard);
        // A recovery can take the start of the arc away, and with it an index that was prepared there.
        if self.prepared.own.take_if(|own| *own != key_range.start).is_some() {
            self.txn_and_index.index = Index::Building;
        }
        self.count_intents(state)
    }
}

/// Returns the key range that a shard has recorded as its own; `None` before its first split.
pub fn key_range(view: &(impl View + ?Sized), shard: impl Into<AnyShard>) -> Result<Option<KeyRange>, Fatal> {
    let shard = shard.into();
    Ok(Meta::read(view, shard)?.key_range)
}
