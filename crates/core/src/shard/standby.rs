//! How a shard of a standby takes the backups of its source. This module is not for programs.
//!
//! Each request names a [round](crate::coordinator::standby). **A shard refuses every round before the
//! highest that it has seen.** For example, round 7 writes `a = 1`, the request times out and is repeated,
//! and round 8 writes `a = 2`. If the first copy arrives after that, it is refused. If round 8 has not
//! touched the shard, the copy only repeats what the shard has. The seal ends all rounds.

use std::ops::ControlFlow;

use bytes::Bytes;
use quoring_api::{
    command::{EntryTime, Import, Reply, Timestamp},
    format,
    ids::{GroupId, KeyRange},
};
use serde::{Deserialize, Serialize};

use super::{
    AnyShard,
    cells::Cells,
    dedup, etcd, import, keys,
    meta::Meta,
    view::{Fatal, State, try_scan},
};

const FORMAT: u8 = 1;

/// The most cells that one request clears, and the bytes after which it ends.
const CLEAR_MAX_CELLS: usize = 4_096;
const CLEAR_MAX_BYTES: usize = 4 << 20;

/// A request to the shard that has all of an arc.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Follow {
    pub arc: KeyRange,
    pub round: u64,
    pub part: Part,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Part {
    /// Stores a chunk of cells. An empty value removes its cell.
    Cells(Bytes),
    /// Works as [`Import::Answers`].
    Answers(Bytes),
    /// Removes the idempotency records, and some of the cells. The reply says whether the shard is empty.
    Clear,
    /// Tells the keyspaces the moment that the standby has reached, which bounds the rise of their revisions.
    Moment(Timestamp),
}

#[derive(Default, Serialize, Deserialize)]
struct Fence {
    round: u64,
    /// The key at which this round goes on clearing. Until RocksDB compacts them, removed cells slow a scan.
    cleared_to: Option<Vec<u8>>,
}

pub(super) fn split(state: &mut (impl State + ?Sized), parent: GroupId, child: GroupId) -> Result<(), Fatal> {
    if let Some(fence) = state.get(&keys::fence(parent))? {
        state.put(keys::fence(child), fence);
    }
    Ok(())
}

/// Applies a request as a whole or not at all.
pub(super) fn apply(
    state: &mut impl State,
    shard: AnyShard,
    Follow { arc, round, part }: Follow,
    stamp: EntryTime,
) -> Result<Reply, Fatal> {
    let mut meta = Meta::read(state, shard)?;
    if !meta.key_range.unwrap_or(KeyRange::FULL).covers(&arc) {
        return Ok(Reply::WrongShard);
    }
    let stored = state.get(&keys::fence(shard.group))?;
    let fence = stored.map(|bytes| format::decode::<FORMAT, Fence>(&bytes)).transpose();
    let fence = fence.map_err(|error| Fatal(format!("read the round of a standby: {error}")))?;
    let mut fence = fence.unwrap_or_default();
    if meta.version > 0 || round < fence.round {
        // A promotion that is repeated finds some shards sealed.
        return Ok(Reply::Imported(meta.version > 0 && matches!(part, Part::Moment(_))));
    }
    if round > fence.round {
        fence = Fence { round, cleared_to: None };
    }
    meta.advance(stamp);
    let mut cells = Cells { state, meta: &mut meta, group: shard.group };
    let is_done = match &part {
        Part::Cells(chunk) => replace(&mut cells, shard, arc, chunk)?,
        Part::Clear => clear(&mut cells, shard, &mut fence)?,
        Part::Moment(at) => etcd::note_backups(&mut cells, shard, *at).map(|()| true)?,
        Part::Answers(_) => true,
    };
    meta.write(state, shard);
    state.put(keys::fence(shard.group), format::encode::<FORMAT>(&fence).into());
    match part {
        Part::Answers(chunk) => {
            import::apply_import(state, shard, arc, &Import::Answers(chunk), stamp, &mut Vec::new())
        }
        _ => Ok(Reply::Imported(is_done)),
    }
}

fn replace(
    cells: &mut Cells<'_, impl State>,
    shard: AnyShard,
    arc: KeyRange,
    chunk: &Bytes,
) -> Result<bool, Fatal> {
    let position = |pair: &(Bytes, Bytes)| {
        import::read_change(shard.partitioner, &pair.0, &pair.1).ok().filter(|at| arc.contains(*at))
    };
    let Some(pairs) = import::pairs(chunk.clone()) else { return Ok(false) };
    let Some(positions) = pairs.iter().map(position).collect::<Option<Vec<_>>>() else { return Ok(false) };
    for (at, pair) in pairs.into_iter().enumerate() {
        cells.replace(positions[at], pair.0.into(), Some(pair.1).filter(|value| !value.is_empty()))?;
    }
    Ok(true)
}

/// Returns whether no cell is left. The cells of other shards in the same space differ between replicas, so
/// they count for no bound.
fn clear(cells: &mut Cells<'_, impl State>, shard: AnyShard, fence: &mut Fence) -> Result<bool, Fatal> {
    if fence.cleared_to.is_none() {
        // The standby may go back to an earlier moment, which lacks the writes of these records.
        dedup::remove_all(cells.state, shard, cells.meta)?;
    }
    let all = keys::cells();
    let arc = cells.meta.key_range.unwrap_or(KeyRange::FULL);
    let cursor = fence.cleared_to.get_or_insert(all.0);
    let mut doomed = Vec::new();
    let mut bytes = 0;
    let mut next = Some(cursor.clone());
    while let Some(from) = next.take() {
        try_scan(cells.state, (&from, &all.1), false, |key, value| {
            let owned = keys::ownership(key, shard.group, arc);
            if !owned.0 {
                next = owned.1;
                return Ok(ControlFlow::Break(()));
            }
            doomed.push(key.to_vec());
            bytes += key.len() + value.len();
            let is_enough = doomed.len() >= CLEAR_MAX_CELLS || bytes >= CLEAR_MAX_BYTES;
            Ok(if is_enough { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        })?;
    }
    let Some(last) = doomed.last() else { return Ok(true) };
    cursor.clone_from(last);
    for key in doomed {
        cells.replace(keys::read_cell(&key)?.position, key, None)?;
    }
    Ok(false)
}
