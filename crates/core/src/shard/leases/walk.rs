//! Walks the cells of leases and locks. The hidden table also has the cells of Consul datacenters and etcd
//! keyspaces, which may be millions, so every walk seeks past them.

use std::ops::ControlFlow;

use quoring_api::{ids::KeyRange, lease::LEASE_TABLE};

use super::layout::LIFE;
use crate::shard::{
    consul,
    keys::{self, CellName},
    view::{Fatal, View, try_scan},
};

/// Visits the cells of the hidden table in `[from, to)`, each with its key, its name and its encoding.
pub(super) fn walk(
    view: &(impl View + ?Sized),
    keys: (&[u8], &[u8]),
    visit: impl FnMut(&[u8], CellName<'_>, &[u8]) -> Result<ControlFlow<()>, Fatal>,
) -> Result<(), Fatal> {
    walk_skipping(view, keys, |column| consul::is_column(column).then_some(consul::AFTER_COLUMNS), visit)
}

/// Visits the cells in an arc that have the last renewal of a lease or of a session.
pub(super) fn walk_timers(
    view: &(impl View + ?Sized),
    arc: KeyRange,
    mut visit: impl FnMut(&[u8], CellName<'_>, &[u8]) -> Result<ControlFlow<()>, Fatal>,
) -> Result<(), Fatal> {
    let (from, to) = keys::table_in(LEASE_TABLE, arc);
    let skip_to = |column: &str| {
        let next =
            if column < consul::RENEWAL_COLUMNS { consul::RENEWAL_COLUMNS } else { consul::AFTER_COLUMNS };
        (consul::is_column(column) && !is_timer_column(column)).then_some(next)
    };
    walk_skipping(view, (&from, &to), skip_to, |key, name, bytes| {
        if is_timer_column(name.column) { visit(key, name, bytes) } else { Ok(ControlFlow::Continue(())) }
    })
}

/// Returns whether the cell with this key has the last renewal of a lease or of a session.
pub fn is_timer(key: &[u8]) -> bool {
    keys::is_of_leases(key) && keys::read_cell(key).is_ok_and(|name| is_timer_column(name.column))
}

fn is_timer_column(column: &str) -> bool {
    column == LIFE || column.starts_with(consul::RENEWAL_COLUMNS)
}

/// `skip_to` gets each column, and may name a later one of the same row at which the walk goes on.
fn walk_skipping(
    view: &(impl View + ?Sized),
    (from, to): (&[u8], &[u8]),
    skip_to: fn(&str) -> Option<&'static str>,
    mut visit: impl FnMut(&[u8], CellName<'_>, &[u8]) -> Result<ControlFlow<()>, Fatal>,
) -> Result<(), Fatal> {
    let mut start = Some(from.to_vec());
    while let Some(from) = start.take() {
        try_scan(view, (&from, to), false, |key, bytes| {
            let name = keys::read_cell(key)?;
            let Some(column) = skip_to(name.column) else { return visit(key, name, bytes) };
            start = Some(keys::cell(LEASE_TABLE, name.position, &name.row, column));
            Ok(ControlFlow::Break(()))
        })?;
    }
    Ok(())
}
