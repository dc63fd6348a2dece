//! Reads the change log.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    ops::ControlFlow,
};

use quoring_api::{
    changes::{ChangePage, ChangeQuery, ChangeReply, Scope, selects},
    command::Version,
    ids::{GroupId, KeyRange},
};

use super::{
    records,
    subscriptions::{self, scope_class},
};
use crate::{
    ring::frontier::Frontier,
    shard::{
        AnyShard,
        meta::Meta,
        view::{Fatal, View},
    },
};

/// The bytes of records after which a page ends, even without a change.
const EXAMINED_BYTES: usize = 2 << 20;
/// What a record counts for there, besides its changes.
const RECORD_COST_BYTES: usize = 1 << 10;

/// How much a shard keeps for its watchers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LogUsage {
    /// The size of the records, bytes.
    pub bytes: u64,
    /// The number of watched tables.
    pub tables: u32,
}

/// Returns how much a shard keeps for its watchers.
pub fn usage(view: &(impl View + ?Sized), shard: impl Into<AnyShard>) -> Result<LogUsage, Fatal> {
    let shard = shard.into();
    let watched = Meta::read(view, shard)?.watched;
    Ok(LogUsage { bytes: watched.log_bytes, tables: watched.tables })
}

/// Examines readers that have each read a scope up to a number. Returns the shard's version counter, and the
/// indexes of the readers for which a query would show anything: a change, a lost position or a renewal. All
/// others have thus reached that counter. The result is `None` if the shard does not serve all of the arc.
pub fn readers_with_news<'s>(
    view: &(impl View + ?Sized),
    shard: AnyShard,
    arc: KeyRange,
    readers: impl Iterator<Item = (&'s Scope, Version)>,
) -> Result<Option<(Version, Vec<usize>)>, Fatal> {
    let meta = Meta::read(view, shard)?;
    if meta.frozen.is_some() || meta.key_range.is_some_and(|own| !own.covers(&arc)) {
        return Ok(None);
    }
    let (mut tables, mut with_news) = (BTreeMap::new(), Vec::new());
    for (index, (Scope { table, prefix }, after)) in readers.enumerate() {
        let all = match tables.entry(table) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => new.insert(subscriptions::read(view, shard.group, table)?),
        };
        let is_quiet = all.iter().find(|subscription| subscription.prefix == *prefix).is_some_and(|own| {
            (own.last.max(own.since.within(arc))..=meta.version).contains(&after) && !own.needs_renewal(&meta)
        });
        with_news.extend((!is_quiet).then_some(index));
    }
    Ok(Some((meta.version, with_news)))
}

/// Answers a query for an arc that the shard has.
pub(in crate::shard) fn read(
    view: &(impl View + ?Sized),
    group: GroupId,
    meta: &Meta,
    query: &ChangeQuery,
) -> Result<ChangeReply, Fatal> {
    let (Scope { table, prefix }, arc) = (&query.scope, query.key_range);
    let all = subscriptions::read(view, group, table)?;
    let Some(subscription) = all.iter().find(|subscription| subscription.prefix == *prefix) else {
        return Ok(ChangeReply::Unwatched);
    };
    let needs_renewal = subscription.needs_renewal(meta);
    let mut page = ChangePage { changes: Vec::new(), reached: meta.version, needs_renewal };
    let Some(after) = &query.after else { return Ok(ChangeReply::Page(page)) };
    let Some(after) = Frontier::from_arcs(after) else { return Ok(ChangeReply::Lost) };
    let lowest = after.lowest(arc);
    // Records beyond the scope's last change had nothing for this reader.
    let trimmed = meta.watched.trimmed.min(subscription.last);
    if !after.covers(&subscription.since, arc) || lowest < trimmed || after.within(arc) > meta.version {
        return Ok(ChangeReply::Lost);
    }
    if lowest >= subscription.last {
        return Ok(ChangeReply::Page(page));
    }
    let (class, mut bytes, mut examined) = (1 << scope_class(table, prefix), 0, 0);
    records::scan(view, group, lowest, |record| {
        let items = if record.scopes & class == 0 { Vec::new() } else { records::items(record.items)? };
        for item in items {
            if item.table == table
                && selects(&query.prefix, item.row)
                && arc.contains(item.position)
                && item.number > after.at(item.position)
            {
                let change = item.to_change()?;
                bytes += change.size_bytes();
                page.changes.push(change);
            }
        }
        examined += record.items.len() + RECORD_COST_BYTES;
        if record.number >= subscription.last {
            return Ok(ControlFlow::Break(()));
        }
        if bytes >= query.max_bytes as usize || examined >= EXAMINED_BYTES {
            page.reached = record.number;
            return Ok(ControlFlow::Break(()));
        }
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(ChangeReply::Page(page))
}
