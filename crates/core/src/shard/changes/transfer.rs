//! Carries subscriptions and the change log through splits and merges.

use std::{
    collections::{BTreeMap, VecDeque},
    ops::ControlFlow,
};

use bytes::Bytes;
use quoring_api::{
    command::Version,
    format,
    ids::{GroupId, KeyRange},
};
use serde::{Deserialize, Serialize};

use super::{
    records::{self, Item, Pending},
    subscriptions::{self, SUBSCRIPTION_MS, Subscription},
};
use crate::{
    ring::frontier::Frontier,
    shard::{
        keys,
        meta::Meta,
        view::{Fatal, State, View},
    },
};

/// The bytes of changes that a merge keeps of each shard.
pub const MAX_MERGED_LOG_BYTES: usize = 8 << 20;
/// The most keys of the expiry index in one import.
const MARKS_PER_IMPORT: usize = 1_024;

/// Gives the child of a split, whose counters are a copy of its parent's, the subscriptions and the changes
/// of its arc. The parent keeps all its records, and readers skip what is outside their arcs.
pub(in crate::shard) fn split(
    state: &mut (impl State + ?Sized),
    (parent, child): (GroupId, GroupId),
    of_child: &mut Meta,
    arc: KeyRange,
) -> Result<(), Fatal> {
    for (table, all) in subscriptions::read_all(state, parent, of_child)? {
        subscriptions::write(state, child, &table, &all);
    }
    let mut kept = Vec::new();
    if std::mem::take(&mut of_child.watched.log_bytes) > 0 {
        records::scan(state, parent, of_child.watched.trimmed, |record| {
            let mut part = Pending { scopes: record.scopes, ..Pending::default() };
            let items = records::items(record.items)?;
            items.iter().filter(|item| arc.contains(item.position)).for_each(|item| part.push(item));
            kept.push((part, record.at_ms));
            Ok(ControlFlow::Continue(()))
        })?;
    }
    kept.into_iter().for_each(|(part, at_ms)| part.store(state, child, of_child, at_ms));
    Ok(())
}

/// What the target of a merge needs of a source for its watchers.
#[derive(Debug, Serialize, Deserialize)]
pub(in crate::shard) struct History {
    /// The subscriptions, with since as far as `items` are complete, and only within the source's arc. Each
    /// has the time that is left in place of its end.
    tables: Vec<(String, Vec<Subscription>)>,
    /// The newest changes in the source's arc.
    items: Bytes,
    /// The entries of the expiry index whose expiries are logged.
    marks: Vec<Vec<u8>>,
}

/// A part of the history of a merge's target.
#[derive(Serialize, Deserialize)]
enum Part {
    Table(String, Vec<Subscription>),
    Record(Version, Bytes),
    Marks(Vec<Vec<u8>>),
}

impl History {
    /// Reads the history of a source; `None` if nobody watches it.
    pub(in crate::shard) fn read(
        view: &(impl View + ?Sized),
        group: GroupId,
        meta: &Meta,
        arc: KeyRange,
        marks: Vec<Vec<u8>>,
    ) -> Result<Option<Self>, Fatal> {
        if !meta.is_watched() {
            return Ok(None);
        }
        let (mut kept, mut bytes, mut trimmed) = (VecDeque::new(), 0, meta.watched.trimmed);
        records::scan(view, group, trimmed, |record| {
            let (mut part, items) = (Pending::default(), records::items(record.items)?);
            items.iter().filter(|item| arc.contains(item.position)).for_each(|item| part.push(item));
            bytes += part.items.len();
            kept.push_back(part);
            while let Some(old) = kept.front().filter(|old| bytes - old.items.len() >= MAX_MERGED_LOG_BYTES) {
                (bytes, trimmed) = (bytes - old.items.len(), trimmed.max(old.number));
                kept.pop_front();
            }
            Ok(ControlFlow::Continue(()))
        })?;
        let mut tables = subscriptions::read_all(view, group, meta)?;
        for subscription in tables.iter_mut().flat_map(|(_, all)| all) {
            subscription.since = subscription.since.clipped(arc);
            subscription.since.raise(arc, trimmed.min(subscription.last));
            subscription.until_ms = subscription.until_ms.saturating_sub(meta.elapsed_ms);
        }
        let items = kept.into_iter().map(|part| part.items).collect::<Vec<_>>().concat();
        Ok(Some(Self { tables, items: items.into(), marks }))
    }
}

/// Returns the imports that give a merge's target the history of its sources: those that must come before
/// its cells, and those after them. `version` is above the counters of both sources.
pub(in crate::shard) fn merged(
    sources: Vec<History>,
    arc: KeyRange,
    version: Version,
) -> Result<[Vec<Bytes>; 2], Fatal> {
    let mut tables: BTreeMap<&str, BTreeMap<&str, Subscription>> = BTreeMap::new();
    for (table, all) in sources.iter().flat_map(|source| &source.tables) {
        for own in all {
            let joined = tables.entry(table).or_default().entry(&own.prefix).or_insert_with(|| own.clone());
            joined.since.join(&own.since, arc);
            (joined.last, joined.until_ms) = (joined.last.max(own.last), joined.until_ms.max(own.until_ms));
        }
    }
    let begin_where_new = |mut subscription: Subscription| {
        let mut new = Frontier::default();
        let unwatched = subscription.since.steps(arc).filter(|(_, since)| *since == 0);
        unwatched.for_each(|(part, _)| new.raise(part, version));
        subscription.since.join(&new, arc);
        subscription
    };
    let before = tables
        .into_iter()
        .map(|(table, all)| Part::Table(table.to_owned(), all.into_values().map(begin_where_new).collect()));

    let mut items: Vec<Item<'_>> = Vec::new();
    for source in &sources {
        items.extend(records::items(&source.items)?);
    }
    items.sort_by_key(|item| item.number);
    let mut records: Vec<Pending> = Vec::new();
    for same_number in items.chunk_by(|one, other| one.number == other.number) {
        let mut record = records.pop_if(|last| !last.is_full()).unwrap_or_default();
        same_number.iter().for_each(|item| record.push(item));
        records.push(record);
    }
    let records = records.into_iter().map(|record| Part::Record(record.number, record.items.into()));
    let marks = sources.iter().flat_map(|source| source.marks.chunks(MARKS_PER_IMPORT));
    let after = records.chain(marks.map(|marks| Part::Marks(marks.to_vec())));
    let encode = |part: Part| Bytes::from(format::encode_plain(&part, &[]));
    Ok([before.map(encode).collect(), after.map(encode).collect()])
}

/// Applies one of the imports of [`merged`]; false if it is malformed.
pub(in crate::shard) fn import(
    state: &mut (impl State + ?Sized),
    group: GroupId,
    meta: &mut Meta,
    part: &[u8],
) -> Result<bool, Fatal> {
    let Ok(part) = format::decode_plain(part) else { return Ok(false) };
    match part {
        Part::Table(_, all) if all.is_empty() => return Ok(false),
        Part::Table(table, mut all) => {
            for subscription in &mut all {
                let left_ms = subscription.until_ms.min(SUBSCRIPTION_MS);
                subscription.until_ms = meta.elapsed_ms.saturating_add(left_ms);
            }
            if subscriptions::read(state, group, &table)?.is_empty() {
                subscriptions::count(meta, &table, &all);
                subscriptions::write(state, group, &table, &all);
            }
        }
        Part::Record(number, items) => {
            let is_sound = |item: &Item<'_>| item.number <= number && item.to_change().is_ok();
            if !records::items(&items).is_ok_and(|items| items.iter().all(is_sound)) {
                return Ok(false);
            }
            if state.get(&keys::change_record(group, number))?.is_none() {
                let record = Pending { number, scopes: u64::MAX, items: items.into() };
                record.store(state, group, meta, meta.elapsed_ms);
            }
        }
        Part::Marks(entries) => {
            for entry in entries {
                if keys::read_expiry(&entry).is_ok() && state.get(&entry)?.is_some() {
                    state.put(entry, meta.announced_mark());
                }
            }
        }
    }
    Ok(true)
}
