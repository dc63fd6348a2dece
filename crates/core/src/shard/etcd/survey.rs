//! Finds the keyspaces of a shard, and what their leader has to do for them.

use std::ops::ControlFlow::{Break, Continue};

use quoring_api::{
    command::{Timestamp, Version},
    ids::KeyRange,
    lease::LEASE_TABLE,
    names::NameRange,
};

use super::{
    answer::{LeaseId, Phase, Status, Stop},
    draft::Draft,
    layout::{self, Head, Kind, Row},
};
use crate::shard::{
    AnyShard, cell,
    changes::scope_class,
    keys,
    meta::Meta,
    time::JUMP_MS,
    view::{Fatal, View, try_scan},
};

/// The most work of a small lease, such as that of a lock.
const SMALL_LEASE_WORK: u64 = 256;
/// The work of a keyspace's large leases after which the others wait for the next search. If all of them
/// ended at once, the writes of other keyspaces would wait behind all of them.
const MAX_ENDING_WORK: u64 = 50_000;

/// Returns the keyspaces of a shard by name, each with the version of its last change.
pub(super) fn heads(
    view: &(impl View + ?Sized),
    shard: AnyShard,
    meta: &Meta,
) -> Result<Vec<(String, Version, Head)>, Fatal> {
    let mut names = Vec::new();
    if meta.has_whole_index() {
        let (from, to) =
            meta.name_index(shard.group).entries_in(LEASE_TABLE, &NameRange::of_prefix(keys::KEYSPACE_ROWS));
        try_scan(view, (&from, &to), false, |key, _| {
            let (_, row, column) = keys::read_name(key)?;
            let is_head = column.as_bytes() == [Kind::Head as u8];
            names.extend(row.strip_prefix(keys::KEYSPACE_ROWS).filter(|_| is_head).map(str::to_owned));
            Ok(Continue(()))
        })?;
    } else {
        // A new shard has no name index yet. This way passes all its leases, but skips the large rows.
        let (from, to) = keys::table_in(LEASE_TABLE, meta.key_range.unwrap_or(KeyRange::FULL));
        let mut next = Some(from);
        while let Some(from) = next.take() {
            try_scan(view, (&from, &to), false, |key, _| {
                let name = keys::read_cell(key)?;
                if !name.column.starts_with(|first: char| first.is_ascii_uppercase()) {
                    return Ok(Continue(()));
                }
                names.extend(name.row.strip_prefix(keys::KEYSPACE_ROWS).map(str::to_owned));
                next = Some(keys::after_row(LEASE_TABLE, name.position, &name.row));
                Ok(Break(()))
            })?;
        }
        names.sort_unstable();
    }
    let mut heads = Vec::with_capacity(names.len());
    for name in names {
        let row = Row::new(shard, &name);
        if meta.owns(row.position)
            && let Some(encoded) = view.get(&row.cell(Kind::Head).0)?
        {
            let (header, head) = cell::read(&encoded)?;
            heads.push((name, header.version, layout::decode(head)?));
        }
    }
    Ok(heads)
}

/// Returns the keyspaces of a shard by name, also the removed ones.
pub fn statuses(view: &dyn View, shard: AnyShard) -> Result<Vec<Status>, Fatal> {
    let heads = heads(view, shard, &Meta::read(view, shard)?)?;
    Ok(heads.iter().map(|(name, _, head)| head.status(name)).collect())
}

/// Works as [`statuses`], for an arc, with the shard's version; `None` if the shard lacks a part of the arc.
pub(crate) fn in_arc(
    view: &dyn View,
    shard: AnyShard,
    arc: KeyRange,
) -> Result<Option<(Vec<Status>, Version)>, Fatal> {
    let meta = Meta::read(view, shard)?;
    if meta.frozen.is_some() || !meta.key_range.unwrap_or(KeyRange::FULL).covers(&arc) {
        return Ok(None);
    }
    let mut all = statuses(view, shard)?;
    all.retain(|status| arc.contains(Row::new(shard, &status.name).position));
    Ok(Some((all, meta.version)))
}

/// What a shard's leader has to propose. It is only a hint, because each entry checks again.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Chores {
    /// The keyspaces whose sweep is due.
    pub sweeps: Vec<String>,
    /// The keyspaces with small leases whose time is over.
    pub ended: Vec<(String, Vec<LeaseId>)>,
    /// The same for large leases, the smallest first. Further ones may follow once these have ended.
    pub ended_large: Vec<(String, Vec<LeaseId>)>,
    /// The keyspaces in which a step of automatic compaction is due.
    #[doc(hidden)]
    pub aged: Vec<String>,
    /// When more will be due, unless a keyspace changes.
    pub due_at: Timestamp,
}

/// Returns what is due at a time.
pub fn chores(view: &dyn View, shard: AnyShard, now: Timestamp) -> Result<Chores, Fatal> {
    let meta = Meta::read(view, shard)?;
    let mut chores = Chores {
        sweeps: Vec::new(),
        ended: Vec::new(),
        ended_large: Vec::new(),
        aged: Vec::new(),
        due_at: Timestamp(u64::MAX),
    };
    for (name, _, head) in heads(view, shard, &meta)? {
        match head.sweep_at {
            // A sweep that seems far off was ordered before an operator has set the time back.
            Some(at) if now < at && at.0 - now.0 < JUMP_MS => chores.due_at = chores.due_at.min(at),
            Some(_) => chores.sweeps.push(name.clone()),
            None => {}
        }
        if head.phase != Phase::Open {
            continue;
        }
        let (row, mut ended, mut large) = (Row::new(shard, &name), Vec::new(), Vec::new());
        let draft = Draft::new(view, &row, &meta, head, 0);
        match draft.retention()?.map(|retention| retention.due_at(&draft.head, now)) {
            Some(at) if now < at => chores.due_at = chores.due_at.min(at),
            Some(_) => chores.aged.push(name.clone()),
            None => {}
        }
        for lease in Stop::separate(draft.lease_records())?.unwrap_or_default() {
            match draft.lease_end(lease.id)? {
                Some(end) if now < end => chores.due_at = chores.due_at.min(end),
                _ if lease.work > SMALL_LEASE_WORK => large.push((lease.work, lease.id)),
                _ => ended.push(lease.id),
            }
        }
        chores.ended_large.extend((!large.is_empty()).then(|| (name.clone(), next_to_end(large))));
        chores.ended.extend((!ended.is_empty()).then_some((name, ended)));
    }
    Ok(chores)
}

/// Chooses among large leases, each of which comes with its work.
fn next_to_end(mut leases: Vec<(u64, LeaseId)>) -> Vec<LeaseId> {
    leases.sort_unstable();
    let (mut chosen, mut sum) = (Vec::new(), 0);
    for (work, id) in leases {
        chosen.push(id);
        sum += work;
        if sum >= MAX_ENDING_WORK {
            break;
        }
    }
    chosen
}

/// Returns what the write of a key means for those who wait: the classes of the [scopes](layout::scope) that
/// have news, and the time at which [`chores`] will have something.
pub fn news_of(key: &[u8], value: &[u8]) -> (u64, Option<Timestamp>) {
    match keys::keyspace_cell(key) {
        Some((row, letter)) if letter == Kind::Head as u8 => {
            let sweep_at = layout::decode_cell::<Head>(value).ok().and_then(|head| head.sweep_at);
            (1 << scope_class(LEASE_TABLE, row), sweep_at)
        }
        Some((_, letter)) if letter == Kind::Timer as u8 => {
            (0, cell::read(value).ok().and_then(|(header, _)| header.expires_at))
        }
        Some((_, letter)) if letter == Kind::Retention as u8 => (0, Some(Timestamp(0))),
        _ => (0, None),
    }
}
