//! What a leader asks about the [timers](super::Resume) of its shard. This module is not for programs.

use quoring_api::{
    command::{Action, Write},
    lease::LEASE_TABLE,
};

use super::layout::LIFE;

/// Returns whether these writes make a lease.
pub fn grants_lease<B>(writes: &[Write<impl AsRef<str>, B>]) -> bool {
    writes.iter().flat_map(|write| &write.ops).any(|op| {
        op.table.as_ref() == LEASE_TABLE
            && matches!(&op.action, Action::Put { column, .. } if column.as_ref() == LIFE)
    })
}
