//! Finds the leases of a shard that have ended and still have members. The result is only a hint: the
//! transaction that removes the members checks each lease again.

use std::ops::ControlFlow;

use quoring_api::{
    command::Timestamp,
    format,
    ids::KeyRange,
    lease::{LEASE_TABLE, Member},
    transaction::MAX_TXN_ITEMS,
};

use super::{
    layout::{self, LEASE_ROWS, LIFE, MEMBERS},
    walk::walk,
};
use crate::shard::{
    AnyShard, cell, intent, keys,
    meta::Meta,
    view::{Fatal, View},
};

/// The number of cells after which a page ends with the next row.
const PAGE_CELLS: usize = 50_000;
/// The number of members after which a page ends with the next row.
const PAGE_MEMBERS: usize = 4_096;
/// The number of cells of a live lease after which the search seeks past the others.
const STEPS_BEFORE_SEEK: usize = 32;

/// A lease that has ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EndedLease {
    pub id: String,
    /// Its first members: at most [`MAX_TXN_ITEMS`], which one transaction removes.
    pub members: Vec<Member>,
}

/// A page of a search for ended leases.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ended {
    pub leases: Vec<EndedLease>,
    /// The time at which the rows of this page need the next search, unless they change.
    pub due_at: Timestamp,
    /// The key at which the next page begins.
    pub next: Option<Vec<u8>>,
}

/// Returns the time at which a lease ends, if a key is that of a lease's life. `value` is `None` if the key
/// is removed.
pub fn ends_at(key: &[u8], value: Option<&[u8]>) -> Option<Timestamp> {
    if !keys::is_of_leases(key) || keys::read_cell(key).ok()?.column != LIFE {
        return None;
    }
    value.map_or(Some(Timestamp(0)), |value| cell::read(value).ok()?.0.expires_at)
}

/// Returns whether the life of a lease was deleted, as by a revocation, and has not just expired. It is not
/// for programs.
#[doc(hidden)]
pub fn is_deleted(view: &impl View, shard: AnyShard, id: &str) -> Result<bool, Fatal> {
    let row = layout::lease_row(id);
    Ok(view.get(&keys::cell(LEASE_TABLE, shard.partitioner.position(&row), &row, LIFE))?.is_none())
}

/// Reads a page of the leases that have ended by `now`. The first page begins at the empty key.
pub fn ended(
    view: &impl View,
    shard: impl Into<AnyShard>,
    now: Timestamp,
    from: Vec<u8>,
) -> Result<Ended, Fatal> {
    let shard = shard.into();
    let meta = Meta::read(view, shard)?;
    let (first, end) = keys::table_in(LEASE_TABLE, meta.key_range.unwrap_or(KeyRange::FULL));
    let mut page = Ended { leases: Vec::new(), due_at: Timestamp(u64::MAX), next: None };
    let (mut row, mut is_alive, mut cells, mut members) = (String::new(), false, 0, 0);
    let (mut start, mut steps) = (Some(from.max(first)), 0);
    while let Some(from) = start.take() {
        walk(view, (&from, &end), |key, name, value| {
            if name.row != row {
                if cells >= PAGE_CELLS || members >= PAGE_MEMBERS {
                    page.next = Some(key.to_vec());
                    return Ok(ControlFlow::Break(()));
                }
                (row, is_alive, steps) = (name.row.to_string(), false, 0);
            }
            (cells, steps) = (cells + 1, steps + 1);
            if is_alive && steps > STEPS_BEFORE_SEEK {
                start = Some(keys::after_row(LEASE_TABLE, name.position, &row));
                return Ok(ControlFlow::Break(()));
            }
            let Some(id) = row.strip_prefix(LEASE_ROWS) else { return Ok(ControlFlow::Continue(())) };
            let (header, value) = cell::read(value)?;
            if name.column == LIFE {
                // The cells of a locked row do not expire, and its transaction may still add a member.
                let locked_at = intent::locked_at(view, &meta, name.position, &row)?;
                is_alive = header.is_live(locked_at.unwrap_or(now.max(meta.last_time)));
                if is_alive || locked_at.is_some() {
                    page.due_at = page.due_at.min(header.expires_at.unwrap_or(page.due_at));
                }
            } else if !is_alive && name.column.starts_with(MEMBERS) {
                let lease = page.leases.pop_if(|last| last.id == id);
                let mut lease =
                    lease.unwrap_or_else(|| EndedLease { id: id.to_owned(), members: Vec::new() });
                if lease.members.len() < MAX_TXN_ITEMS {
                    lease.members.extend(format::decode_plain::<Member>(value).ok());
                    members += 1;
                }
                page.leases.extend((!lease.members.is_empty()).then_some(lease));
            }
            Ok(ControlFlow::Continue(()))
        })?;
    }
    Ok(page)
}
