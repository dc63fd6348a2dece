//! What a leader asks about the [timers](super::Resume) of its shard. This module is not for programs.

use std::ops::ControlFlow;

use quoring_api::{
    command::{Action, Timestamp, Write},
    ids::KeyRange,
    lease::LEASE_TABLE,
};

use super::{layout::LIFE, walk::walk_timers};
use crate::shard::{
    AnyShard, cell, consul,
    meta::Meta,
    view::{Fatal, View},
};

/// Returns the end of the TTL in the cell of a timer. A session lasts for another TTL.
pub fn end_of(timer: &[u8]) -> Result<Timestamp, Fatal> {
    let (header, value) = cell::read(timer)?;
    match header.expires_at {
        Some(end) => Ok(end),
        None => Ok(Timestamp(header.written_at.0.saturating_add(consul::renewal_ttl_ms(value)?))),
    }
}

/// Returns the first end among the running timers, or any that is not after `soon`.
pub fn first_end(view: &impl View, shard: AnyShard, soon: Timestamp) -> Result<Option<Timestamp>, Fatal> {
    let meta = Meta::read(view, shard)?;
    let mut first = None;
    walk_timers(view, meta.key_range.unwrap_or(KeyRange::FULL), |_, _, timer| {
        if cell::read(timer)?.0.is_live(meta.last_time) {
            first = first.into_iter().chain([end_of(timer).unwrap_or_default()]).min();
        }
        Ok(if first.is_some_and(|end| end <= soon) {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        })
    })?;
    Ok(first)
}

/// Returns whether these writes make a lease.
pub fn grants_lease<B>(writes: &[Write<impl AsRef<str>, B>]) -> bool {
    writes.iter().flat_map(|write| &write.ops).any(|op| {
        op.table.as_ref() == LEASE_TABLE
            && matches!(&op.action, Action::Put { column, .. } if column.as_ref() == LIFE)
    })
}
