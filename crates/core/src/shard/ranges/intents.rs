//! The range intents of a shard. They share one record, because a write has to check all of them, and a scan
//! would slow down with every intent that was ever removed.

use quoring_api::{
    command::{Action, RowOp, Timestamp, Write},
    format,
    ids::{GroupId, KeyRange, Position},
    lease::LeaseOp,
    names::NameRange,
    transaction::TxnId,
};
use serde::{Deserialize, Serialize};

use crate::shard::{
    AnyShard, intent, keys,
    meta::Meta,
    view::{Fatal, State, View},
};

const FORMAT: u8 = 1;

/// The size of its range intents from which on a shard prepares no further range, bytes.
pub(in crate::shard) const MAX_RANGE_INTENTS_BYTES: u64 = 128 << 10;

/// The lock of a shard's part of a range.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RangeIntent {
    pub id: TxnId,
    /// The shard's time at the `Prepare`. No cell of the part expires while it is locked.
    pub at: Timestamp,
    pub table: String,
    pub names: NameRange,
    pub arc: KeyRange,
}

impl RangeIntent {
    fn covers(&self, table: &str, position: Position, row: &str) -> bool {
        self.table == table && self.arc.contains(position) && self.names.contains(row)
    }
}

/// Returns the range intents of a shard.
pub fn range_intents(view: &(impl View + ?Sized), group: GroupId) -> Result<Vec<RangeIntent>, Fatal> {
    view.get(&keys::range_intents(group))?.map_or(Ok(Vec::new()), |bytes| decode(&bytes))
}

/// Works as [`range_intents`], and reads nothing if the counters show that there are none.
pub(in crate::shard) fn held(
    view: &(impl View + ?Sized),
    group: GroupId,
    meta: &Meta,
) -> Result<Vec<RangeIntent>, Fatal> {
    if meta.ranged.intents_bytes == 0 { Ok(Vec::new()) } else { range_intents(view, group) }
}

pub(in crate::shard) fn decode(bytes: &[u8]) -> Result<Vec<RangeIntent>, Fatal> {
    format::decode::<FORMAT, _>(bytes).map_err(|error| Fatal(format!("read the range intents: {error}")))
}

/// Replaces the range intents of a shard by the parts of these that lie in its arc.
pub(in crate::shard) fn store(
    state: &mut (impl State + ?Sized),
    group: GroupId,
    meta: &mut Meta,
    mut intents: Vec<RangeIntent>,
) {
    let own = meta.key_range.unwrap_or(KeyRange::FULL);
    intents.retain_mut(|intent| intent.arc.intersect(&own).map(|arc| intent.arc = arc).is_some());
    if !intents.is_empty() {
        let encoded = format::encode::<FORMAT>(&intents);
        meta.ranged.intents_bytes = encoded.len() as u64;
        state.put(keys::range_intents(group), encoded.into());
    } else if std::mem::take(&mut meta.ranged.intents_bytes) > 0 {
        state.delete(keys::range_intents(group));
    }
}

/// Adds those of these range intents that the shard lacks.
pub(in crate::shard) fn add(
    state: &mut (impl State + ?Sized),
    group: GroupId,
    meta: &mut Meta,
    mut new: Vec<RangeIntent>,
) -> Result<(), Fatal> {
    let mut all = held(state, group, meta)?;
    new.retain(|intent| !all.contains(intent));
    all.append(&mut new);
    store(state, group, meta, all);
    Ok(())
}

/// Removes the range intents of a transaction within an arc, and returns the earliest of their times.
pub(in crate::shard) fn remove(
    state: &mut (impl State + ?Sized),
    group: GroupId,
    meta: &mut Meta,
    id: TxnId,
    arc: KeyRange,
) -> Result<Option<Timestamp>, Fatal> {
    let mut all = held(state, group, meta)?;
    let removed = all.extract_if(.., |intent| intent.id == id && arc.covers(&intent.arc));
    let at = removed.map(|intent| intent.at).min();
    Ok(at.inspect(|_| store(state, group, meta, all)))
}

/// Returns the earliest time at which one of these intents has locked a row of a table.
pub(in crate::shard) fn locked_at(
    intents: &[RangeIntent],
    table: &str,
    position: Position,
    row: &str,
) -> Option<Timestamp> {
    intents.iter().filter(|intent| intent.covers(table, position, row)).map(|intent| intent.at).min()
}

/// Returns the time by which the cells of a row in a table are judged, if the row's intent or one of the
/// shard's range intents keeps them from expiring.
pub(in crate::shard) fn frozen_at(
    view: &(impl View + ?Sized),
    meta: &Meta,
    ranges: &[RangeIntent],
    table: &str,
    position: Position,
    row: &str,
) -> Result<Option<Timestamp>, Fatal> {
    Ok(intent::locked_at(view, meta, position, row)?
        .into_iter()
        .chain(locked_at(ranges, table, position, row))
        .min())
}

/// Returns whether an operation of these writes lies in the range intent of another transaction than `own`.
pub(in crate::shard) fn any_covered<B>(
    view: &(impl View + ?Sized),
    shard: AnyShard,
    meta: &Meta,
    writes: &[Write<impl AsRef<str>, B>],
    own: Option<TxnId>,
) -> Result<bool, Fatal> {
    let mut intents = held(view, shard.group, meta)?;
    intents.retain(|intent| Some(intent.id) != own);
    Ok(!intents.is_empty()
        && writes.iter().any(|Write { row, ops }| {
            let position = shard.partitioner.position(row.as_ref());
            ops.iter().any(|op| locked_at(&intents, table_of(op), position, row.as_ref()).is_some())
        }))
}

/// Returns the table whose ranges an operation has to respect. A lease that ends removes the cells of users.
pub fn table_of<B>(op: &RowOp<impl AsRef<str>, B>) -> &str {
    if let Action::Lease(op) = &op.action
        && let LeaseOp::Disown(owned) = &**op
    {
        return &owned.table;
    }
    op.table.as_ref()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixed_bytes::parse;

    #[test]
    fn range_intents_have_fixed_bytes() {
        let (id, names) = (TxnId { home: Position(1), stamp: 2, nonce: 3 }, NameRange::of_prefix("a"));
        let intent = RangeIntent { id, at: Timestamp(4), table: "t".into(), names, arc: KeyRange::FULL };
        assert_eq!(
            decode(&parse("01 | 01 | 01 02 03 | 04 | 01 't' | 01 'a' 01 01 'b' | 00 00")),
            Ok(vec![intent])
        );
    }
}
