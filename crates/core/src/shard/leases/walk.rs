//! Walks the cells of leases and locks. The hidden table also has the cells of Consul datacenters, which may
//! be millions, so every walk seeks past them.

use std::ops::ControlFlow;

use quoring_api::lease::LEASE_TABLE;

use crate::shard::{
    consul,
    keys::{self, CellName},
    view::{Fatal, View, try_scan},
};

/// Visits the cells of the hidden table in `[from, to)`, each with its key, its name and its encoding.
pub(super) fn walk(
    view: &(impl View + ?Sized),
    (from, to): (&[u8], &[u8]),
    mut visit: impl FnMut(&[u8], CellName<'_>, &[u8]) -> Result<ControlFlow<()>, Fatal>,
) -> Result<(), Fatal> {
    let mut start = Some(from.to_vec());
    while let Some(from) = start.take() {
        try_scan(view, (&from, to), false, |key, bytes| {
            let name = keys::read_cell(key)?;
            if !consul::is_column(name.column) {
                return visit(key, name, bytes);
            }
            start = Some(keys::cell(LEASE_TABLE, name.position, &name.row, consul::AFTER_COLUMNS));
            Ok(ControlFlow::Break(()))
        })?;
    }
    Ok(())
}
