//! Lists all that a shard knows about leases, for the rare times at which a lease's own row is no guide: a
//! recovery has lost writes, or a token was revoked.

use std::{collections::BTreeMap, ops::ControlFlow};

use quoring_api::{
    ids::KeyRange,
    lease::{LEASE_TABLE, Member},
};

use super::{
    layout::{self, HOLDER, LEASE_ROWS, LIFE, LOCK_ROWS, WAITERS},
    walk::walk,
};
use crate::shard::{
    AnyShard, cell, keys,
    meta::Meta,
    view::{Fatal, View},
};

/// The number of cells in a page.
const CENSUS_PAGE_CELLS: usize = 1_000;

/// A page of what a shard knows about leases.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Census {
    /// The ids of the leases that are kept in the shard.
    pub leases: Vec<String>,
    /// The cells and locks of the shard that name a lease, by its id. That lease may be kept in any shard.
    pub claims: BTreeMap<String, Vec<Member>>,
    /// The key at which the next page begins.
    pub next: Option<Vec<u8>>,
}

fn table(view: &impl View, shard: AnyShard) -> Result<(Vec<u8>, Vec<u8>), Fatal> {
    Ok(keys::table_in(LEASE_TABLE, Meta::read(view, shard)?.key_range.unwrap_or(KeyRange::FULL)))
}

/// Returns whether a shard has a lease, or anything that a lease owns.
pub fn has_any(view: &impl View, shard: impl Into<AnyShard>) -> Result<bool, Fatal> {
    let shard = shard.into();
    let ((from, to), mut has_any) = (table(view, shard)?, false);
    walk(view, (&from, &to), |_, _, _| {
        has_any = true;
        Ok(ControlFlow::Break(()))
    })?;
    Ok(has_any)
}

/// Reads a page. The first page begins at the empty key.
pub fn census(view: &impl View, shard: impl Into<AnyShard>, from: Vec<u8>) -> Result<Census, Fatal> {
    let shard = shard.into();
    let ((first, end), mut page, mut cells) = (table(view, shard)?, Census::default(), 0);
    walk(view, (&from.max(first), &end), |key, name, bytes| {
        cells += 1;
        if cells > CENSUS_PAGE_CELLS {
            page.next = Some(key.to_vec());
            return Ok(ControlFlow::Break(()));
        }
        let value = String::from_utf8_lossy(cell::read(bytes)?.1);
        let lock = || name.row.strip_prefix(LOCK_ROWS).map(|lock| Member::Lock(lock.to_owned()));
        let (lease, member) = if let Some((table, column)) = layout::marked(name.column) {
            (
                &*value,
                Some(Member::Cell { table: table.into(), row: name.row.to_string(), column: column.into() }),
            )
        } else if let Some(waiter) = name.column.strip_prefix(WAITERS) {
            (waiter, lock())
        } else {
            page.leases
                .extend(name.row.strip_prefix(LEASE_ROWS).filter(|_| name.column == LIFE).map(str::to_owned));
            (&*value, lock().filter(|_| name.column == HOLDER))
        };
        if let Some(member) = member {
            page.claims.entry(lease.to_owned()).or_default().push(member);
        }
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(page)
}
