//! The subscriptions of a shard: one key for each watched table, with the prefixes that are watched in it.

use std::ops::ControlFlow;

use quoring_api::{
    changes::{MAX_SCOPE_PREFIX_BYTES, Scope, selects},
    command::{EntryTime, Reply, Version},
    format,
    ids::{GroupId, KeyRange},
    lease::LEASE_TABLE,
};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::{
    ring::frontier::Frontier,
    shard::{
        AnyShard, keys,
        meta::Meta,
        view::{Fatal, State, View, try_scan},
    },
};

/// The most watched tables of a shard.
pub const MAX_WATCHED_TABLES: u32 = 1_024;
/// The most watched prefixes of one table in a shard. The whole table can always be watched beside them.
pub const MAX_WATCHED_PREFIXES: usize = 64;
/// How long a subscription lasts after its last renewal, milliseconds.
pub const SUBSCRIPTION_MS: u64 = 15 * 60_000;
/// The number of classes into which scopes are hashed.
pub const SCOPE_CLASSES: usize = u64::BITS as usize;
/// Readers renew a subscription that has less time left. A position must last ten minutes after it was sent,
/// and the shard's time advances in steps.
const RENEW_BELOW_MS: u64 = 12 * 60_000;

const FORMAT: u8 = 1;

/// The subscription to one prefix of a table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Subscription {
    pub(super) prefix: String,
    /// Every change above these numbers was logged.
    pub(super) since: Frontier,
    /// The number of the last change that was logged. A reader that has reached it need not read the log.
    pub(super) last: Version,
    /// The shard's elapsed time at which it ends.
    pub(super) until_ms: u64,
}

impl Subscription {
    /// Returns whether the changes of a row are logged for it.
    pub(super) fn covers(&self, meta: &Meta, row: &str) -> bool {
        if meta.revised.is_on { selects(&self.prefix, row) } else { row.starts_with(&self.prefix) }
    }

    pub(super) fn needs_renewal(&self, meta: &Meta) -> bool {
        self.until_ms.saturating_sub(meta.elapsed_ms) < RENEW_BELOW_MS
    }
}

/// Returns the class of a scope, which is below [`SCOPE_CLASSES`].
pub fn scope_class(table: &str, prefix: &str) -> usize {
    (xxh3_64_with_seed(prefix.as_bytes(), xxh3_64(table.as_bytes())) % SCOPE_CLASSES as u64) as usize
}

/// Returns false if the table surely has no subscription.
pub(super) fn may_be_watched(meta: &Meta, table: &str) -> bool {
    meta.watched.filter != 0 && meta.watched.filter & 1 << scope_class(table, "") != 0
}

/// Returns the subscriptions of a table.
pub(super) fn read(
    view: &(impl View + ?Sized),
    group: GroupId,
    table: &str,
) -> Result<Vec<Subscription>, Fatal> {
    view.get(&keys::subscriptions(group, table))?.map_or(Ok(Vec::new()), |bytes| decode(&bytes))
}

/// Returns all watched tables with their subscriptions.
pub(super) fn read_all(
    view: &(impl View + ?Sized),
    group: GroupId,
    meta: &Meta,
) -> Result<Vec<(String, Vec<Subscription>)>, Fatal> {
    let ((from, to), mut tables) = (keys::all_subscriptions(group), Vec::new());
    if meta.is_watched() {
        try_scan(view, (&from, &to), false, |key, value| {
            tables.push((keys::read_subscriptions(key)?.to_owned(), decode(value)?));
            Ok(ControlFlow::Continue(()))
        })?;
    }
    Ok(tables)
}

fn decode(bytes: &[u8]) -> Result<Vec<Subscription>, Fatal> {
    format::decode::<FORMAT, _>(bytes).map_err(|e| Fatal(format!("read the subscriptions of a table: {e}")))
}

/// Stores the subscriptions of a table that the counters know already.
pub(super) fn write(state: &mut (impl State + ?Sized), group: GroupId, table: &str, all: &[Subscription]) {
    state.put(keys::subscriptions(group, table), format::encode::<FORMAT>(all).into());
}

/// Counts a table that has had no subscription so far.
pub(super) fn count(meta: &mut Meta, table: &str, all: &[Subscription]) {
    let first_end_ms = all.iter().map(|subscription| subscription.until_ms).min().unwrap_or(u64::MAX);
    let others_ms = if meta.is_watched() { meta.watched.subscription_due_ms } else { u64::MAX };
    meta.watched.subscription_due_ms = first_end_ms.min(others_ms);
    meta.watched.filter |= 1 << scope_class(table, "");
    meta.watched.tables += u32::from(table != LEASE_TABLE);
}

/// Begins or renews a subscription.
pub(crate) fn subscribe(
    state: &mut impl State,
    shard: AnyShard,
    Scope { table, prefix }: Scope,
    stamp: EntryTime,
) -> Result<Reply, Fatal> {
    let mut meta = Meta::read(state, shard)?;
    if meta.frozen.is_some() {
        return Ok(Reply::WrongShard);
    }
    meta.advance(stamp);
    let until_ms = meta.elapsed_ms.saturating_add(SUBSCRIPTION_MS);
    let mut all = read(state, shard.group, &table)?;
    if let Some(known) = all.iter_mut().find(|known| known.prefix == prefix) {
        known.until_ms = until_ms;
    } else {
        let prefixes = all.iter().filter(|known| !known.prefix.is_empty()).count();
        let has_room = (!all.is_empty() || table == LEASE_TABLE || meta.watched.tables < MAX_WATCHED_TABLES)
            && (prefix.is_empty() || prefixes < MAX_WATCHED_PREFIXES)
            && prefix.len() <= MAX_SCOPE_PREFIX_BYTES;
        if !has_room {
            return Ok(Reply::Subscribed(false));
        }
        // An expiry that nobody watches takes no version, so the counter alone would not show the gap.
        meta.version += 1;
        let mut since = Frontier::default();
        since.raise(KeyRange::FULL, meta.version);
        all.push(Subscription { prefix, since, last: 0, until_ms });
        if all.len() == 1 {
            count(&mut meta, &table, &all);
        }
    }
    write(state, shard.group, &table, &all);
    meta.write(state, shard);
    Ok(Reply::Subscribed(true))
}

/// Ends all subscriptions of a table, to make room for another. Its watchers learn that they are lost.
pub(crate) fn end_table(state: &mut impl State, shard: AnyShard, table: &str) -> Result<(), Fatal> {
    let mut meta = Meta::read(state, shard)?;
    if meta.frozen.is_none() {
        retain(state, shard.group, &mut meta, |own, _| own != table)?;
        meta.write(state, shard);
    }
    Ok(())
}

/// Returns the watched tables, if the shard has no room for a further one.
pub fn tables_if_full(view: &impl View, shard: impl Into<AnyShard>) -> Result<Option<Vec<String>>, Fatal> {
    let shard = shard.into();
    let meta = Meta::read(view, shard)?;
    if meta.watched.tables < MAX_WATCHED_TABLES {
        return Ok(None);
    }
    let tables = read_all(view, shard.group, &meta)?.into_iter().map(|(table, _)| table);
    Ok(Some(tables.filter(|table| table != LEASE_TABLE).collect()))
}

/// Ends the subscriptions that nobody has renewed.
pub(in crate::shard) fn end_unused(
    state: &mut (impl State + ?Sized),
    group: GroupId,
    meta: &mut Meta,
) -> Result<(), Fatal> {
    if meta.watched.subscription_due_ms > meta.elapsed_ms {
        return Ok(());
    }
    let now_ms = meta.elapsed_ms;
    retain(state, group, meta, |_, subscription| subscription.until_ms > now_ms)
}

/// Ends all subscriptions, so that every position is lost. An expired cell may live and expire again
/// afterwards, so the marks of logged expiries end, too.
pub(in crate::shard) fn end_all(
    state: &mut (impl State + ?Sized),
    group: GroupId,
    meta: &mut Meta,
) -> Result<(), Fatal> {
    // A shard that was never watched keeps its older format.
    if meta.watched != Default::default() {
        meta.watched.generation = meta.watched.generation.wrapping_add(1);
        meta.watched.announced_to = Default::default();
    }
    retain(state, group, meta, |_, _| false)
}

fn retain(
    state: &mut (impl State + ?Sized),
    group: GroupId,
    meta: &mut Meta,
    is_kept: impl Fn(&str, &Subscription) -> bool,
) -> Result<(), Fatal> {
    let tables = read_all(state, group, meta)?;
    (meta.watched.filter, meta.watched.tables) = (0, 0);
    for (table, mut all) in tables {
        let before = all.len();
        all.retain(|subscription| is_kept(&table, subscription));
        if all.is_empty() {
            state.delete(keys::subscriptions(group, &table));
            continue;
        }
        count(meta, &table, &all);
        if all.len() < before {
            write(state, group, &table, &all);
        }
    }
    Ok(())
}
