//! A renewal passes the lock of its lease's row. Otherwise a write with the lease to a shard that is
//! unavailable would keep the row locked, and so end a lease whose client renews it in time. Only the row of
//! a lease that does not [decide](super::layout::is_deciding) its transaction is locked at all.
//!
//! That is safe if the lease was alive when the row was locked. The transaction has then seen only that it is
//! alive, which a renewal keeps true, and it changes no cell that the renewal touches. Nobody can have seen
//! the lease end since, because the cells of a locked row do not expire.

use quoring_api::{
    command::{Action, Condition, RowOp, Timestamp, Write},
    lease::LEASE_TABLE,
};

use super::layout::LIFE;
use crate::shard::{
    AnyShard, cell, intent, keys,
    meta::Meta,
    view::{Fatal, View},
};

/// Returns whether the writes of a command renew a lease, and do nothing else.
pub fn is_renewal<B>(writes: &[Write<impl AsRef<str>, B>]) -> bool {
    let [Write { ops, .. }] = writes else { return false };
    let [RowOp { table, action: Action::Touch { column, .. }, condition: Condition::Always }] = &ops[..]
    else {
        return false;
    };
    table.as_ref() == LEASE_TABLE && column.as_ref() == LIFE
}

/// Returns the time of the lock that the writes of a command may pass, if there is one.
pub(in crate::shard) fn passed_lock<B>(
    view: &(impl View + ?Sized),
    shard: AnyShard,
    meta: &Meta,
    writes: &[Write<impl AsRef<str>, B>],
) -> Result<Option<Timestamp>, Fatal> {
    if meta.txn_and_index.intents == 0 || !is_renewal(writes) {
        return Ok(None);
    }
    let row = writes[0].row.as_ref();
    let position = shard.partitioner.position(row);
    let Some(at) = intent::locked_at(view, meta, position, row)? else { return Ok(None) };
    let Some(life) = view.get(&keys::cell(LEASE_TABLE, position, row, LIFE))? else { return Ok(None) };
    Ok(cell::read(&life)?.0.is_live(at).then_some(at))
}
