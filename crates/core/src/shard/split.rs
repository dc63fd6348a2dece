//! Splits: two shards in one space, and where to divide them.
//!
//! A split writes only keys that belong to no row: the parent's counters with its shorter key range, and for
//! the child the same counters with its own key range and a copy of all idempotency records. Versions
//! therefore continue in both halves, and a repeated request finds its record in whichever half has its row
//! now. Cells, expiry index entries, intents and commit records change owner without being moved. The child
//! gets a copy of the subscriptions, and its parts of the change log and of the range intents. It builds
//! its own name index, unless the parent has [prepared](super::names::preparation) one.

use std::ops::ControlFlow;

use quoring_api::{
    command::{EntryTime, Split},
    ids::{KeyRange, Position},
    partitioner::FOLDER_MASKS,
};

use super::{
    AnyShard, changes, keys,
    meta::{Index, Meta, Ranged},
    ranges::{intents, pending},
    view::{Fatal, State, View},
};
use crate::coordinator::scaling::{MIN_CUT_FOLDER_ROWS, Span};

/// Applies a split and returns whether it took effect. It does not if the point is outside the key range or
/// at its start, for example when the same split is requested twice.
pub fn split(
    state: &mut (impl State + ?Sized),
    shard: impl Into<AnyShard>,
    split: &Split,
    stamp: impl Into<EntryTime>,
) -> Result<bool, Fatal> {
    let shard = shard.into();
    let mut meta = Meta::read(state, shard)?;
    meta.advance(stamp.into());
    let key_range = meta.key_range.unwrap_or(split.key_range);
    let is_possible =
        key_range.contains(split.at) && split.at != key_range.start && split.child != shard.group;
    if is_possible {
        let child = AnyShard { group: split.child, ..shard };
        let arc = KeyRange { start: split.at, end: key_range.end };
        let mut upper = Meta { key_range: Some(arc), ranged: Ranged::default(), ..meta };
        let held = intents::held(state, shard.group, &meta)?;
        intents::store(state, split.child, &mut upper, held);
        changes::split(state, (shard.group, split.child), &mut upper, arc)?;
        meta.hand_over_index(&mut upper, split.at);
        upper.count_intents(state)?;
        upper.write(state, child);
        let mut answers = Vec::new();
        for (from, to) in keys::idempotency_records(shard.group) {
            state.scan(&from, &to, &mut |key, value| {
                if let Some(key) = keys::move_to_group(key, split.child) {
                    answers.push((key, value.to_vec()));
                }
                ControlFlow::Continue(())
            })?;
        }
        for (key, value) in answers {
            state.put(key, value.into());
        }
        meta.narrow(state, shard, KeyRange { start: key_range.start, end: split.at })?;
    }
    meta.write(state, shard);
    Ok(is_possible)
}

impl Meta {
    /// Gives the shard a smaller arc. The caller writes the counters.
    pub(super) fn narrow(
        &mut self,
        state: &mut (impl State + ?Sized),
        shard: AnyShard,
        key_range: KeyRange,
    ) -> Result<(), Fatal> {
        pending::switch(state, shard.group, self, false)?;
        self.key_range = Some(key_range);
        let held = intents::held(state, shard.group, self)?;
        intents::store(state, shard.group, self, held);
        if self.txn_and_index.index != Index::Off {
            self.txn_and_index.must_sweep = true;
        }
        // A sweep that is under way has passed entries that are outside the arc now.
        if self.has_whole_index() {
            self.txn_and_index.index = Index::Sweeping;
            state.delete(keys::index_progress(shard.group));
        }
        self.abandon_preparation(state, shard);
        // A recovery can take the start of the arc away, and with it an index that was prepared there.
        if self.prepared.own.take_if(|own| *own != key_range.start).is_some() {
            self.txn_and_index.index = Index::Building;
        }
        self.count_intents(state)
    }
}

/// Returns the key range that a shard has recorded as its own; `None` before its first split.
pub fn key_range(view: &(impl View + ?Sized), shard: impl Into<AnyShard>) -> Result<Option<KeyRange>, Fatal> {
    let shard = shard.into();
    Ok(Meta::read(view, shard)?.key_range)
}

/// The most cells that [`split_point`] reads.
pub(super) const SPLIT_POINT_MAX_CELLS: usize = 100_000;

/// The bytes after which [`split_point`] reads no further cell.
pub(super) const SPLIT_POINT_MAX_BYTES: usize = 16 << 20;

/// The most tables whose sizes are added up.
pub(super) const SPLIT_POINT_MAX_TABLES: usize = 1_000;

/// The result of a search for the middle of a shard's cells.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SplitPoint {
    /// The first position of the upper half of the bytes.
    Found(Position),
    /// All cells have one position.
    None,
    /// There are more cells or bytes than the search may read.
    TooMany,
}

/// Finds the middle of the cells in a key range by reading each; without cells, the middle of the range.
pub fn split_point(view: &(impl View + ?Sized), key_range: KeyRange) -> Result<SplitPoint, Fatal> {
    let mut cells: Vec<(Position, usize)> = Vec::new();
    let (mut total, mut too_many) = (0, false);
    for table in tables(view)? {
        let (from, to) = keys::table_in(&table, key_range);
        let mut outcome = Ok(());
        view.scan(&from, &to, &mut |key, value| match keys::read_cell(key) {
            Ok(name) if cells.len() < SPLIT_POINT_MAX_CELLS && total < SPLIT_POINT_MAX_BYTES => {
                total += key.len() + value.len();
                cells.push((name.position, key.len() + value.len()));
                ControlFlow::Continue(())
            }
            Ok(_) => {
                too_many = true;
                ControlFlow::Break(())
            }
            Err(fatal) => {
                outcome = Err(fatal);
                ControlFlow::Break(())
            }
        })?;
        outcome?;
        if too_many {
            return Ok(SplitPoint::TooMany);
        }
    }
    if cells.is_empty() {
        return Ok(SplitPoint::Found(key_range.middle()));
    }
    cells.sort_unstable();
    let mut below = 0_usize;
    let mut best: Option<(usize, Position)> = None;
    for (index, (position, bytes)) in cells.iter().enumerate() {
        // All cells at one position stay together.
        let is_new = index == 0 || cells[index - 1].0 != *position;
        let distance = below.abs_diff(total - below);
        if is_new
            && index > 0
            && *position > key_range.start
            && best.is_none_or(|(least, _)| distance < least)
        {
            best = Some((distance, *position));
        }
        below += bytes;
    }
    Ok(best.map_or(SplitPoint::None, |(_, position)| SplitPoint::Found(position)))
}

/// Finds the middle of the cells in a key range by the sizes of parts of it; `None` if all have one position.
pub fn split_point_by_size(
    key_range: KeyRange,
    size: &mut dyn FnMut(KeyRange) -> Result<u64, Fatal>,
) -> Result<Option<Position>, Fatal> {
    let total = size(key_range)?;
    let half = total / 2;
    let (mut low, mut high) = (key_range.start.0, key_range.last().0);
    if half == 0 || low == high {
        return Ok(None);
    }
    // Invariant: the part below `low` has at most half the size, the part below `high` more.
    while high - low > 1 {
        let at = low + (high - low) / 2;
        if size(KeyRange { start: key_range.start, end: Position(at) })? <= half {
            low = at
        } else {
            high = at
        }
    }
    let is_one_row = size(KeyRange { start: Position(low), end: Position(high) })? >= total;
    Ok((!is_one_row).then_some(Position(low.max(key_range.start.0 + 1))))
}

/// A folder with fewer cells is never cut for its load, and for its size only if its shard has nothing else.
const MAX_SMALL_FOLDER_CELLS: usize = 1_000;

/// Moves a split point out of a small folder, to a border of that folder. The partitioner must be `folders`.
pub fn beside_small_folder(
    view: &(impl View + ?Sized),
    key_range: KeyRange,
    at: Position,
) -> Result<Position, Fatal> {
    let ranges_of = cell_ranges_of(view)?;
    let has_cells = |part, wanted| has_cells(view, ranges_of(part), wanted);
    for mask in FOLDER_MASKS {
        let Some(folder) = folder_at(at, mask).intersect(&key_range) else { break };
        if has_cells(folder, MAX_SMALL_FOLDER_CELLS)? {
            continue;
        }
        if folder.start != key_range.start && has_cells(KeyRange { end: folder.start, ..key_range }, 1)? {
            return Ok(folder.start);
        }
        if folder.end != key_range.end && has_cells(KeyRange { start: folder.end, ..key_range }, 1)? {
            return Ok(folder.end);
        }
    }
    Ok(at)
}

/// Moves the sampled requests of each small folder to that folder's start, so that they count as those of one
/// row, which no [cut](crate::coordinator::scaling::cuts) divides. The partitioner must be `folders`.
pub fn join_small_folders(view: &impl View, key_range: KeyRange, sample: &mut [Span]) -> Result<(), Fatal> {
    let ranges_of = cell_ranges_of(view)?;
    sample.sort_unstable();
    for mask in FOLDER_MASKS {
        let folders = sample.chunk_by_mut(|one, next| (one.0.0 ^ next.0.0) & mask == 0);
        // A folder with fewer requests is not cut anyway, which bounds the cells that are counted.
        for spans in folders.filter(|spans| spans.len() >= MIN_CUT_FOLDER_ROWS) {
            if let Some(folder) = folder_at(spans[0].0, mask).intersect(&key_range)
                && !has_cells(view, ranges_of(folder), MAX_SMALL_FOLDER_CELLS)?
            {
                spans.iter_mut().for_each(|(first, _)| *first = folder.start);
            }
        }
    }
    Ok(())
}

fn folder_at(at: Position, mask: u64) -> KeyRange {
    KeyRange { start: Position(at.0 & mask), end: Position((at.0 | !mask).wrapping_add(1)) }
}

/// Returns whether some ranges have at least this many cells together.
fn has_cells(view: &(impl View + ?Sized), ranges: Vec<RawKeyRange>, wanted: usize) -> Result<bool, Fatal> {
    let mut cells = 0;
    for (from, to) in ranges {
        view.scan(&from, &to, &mut |_, _| {
            cells += 1;
            if cells < wanted { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
    }
    Ok(cells >= wanted)
}

/// Keys from the first, inclusive, to the second, exclusive.
pub type RawKeyRange = (Vec<u8>, Vec<u8>);

/// Returns a function that maps an arc to the ranges of keys with its cells, one range for each table. The
/// tables are looked up only once, because that reads a value of each.
pub fn cell_ranges_of(view: &(impl View + ?Sized)) -> Result<impl Fn(KeyRange) -> Vec<RawKeyRange>, Fatal> {
    let tables = tables(view)?;
    Ok(move |key_range| tables.iter().map(|table| keys::table_in(table, key_range)).collect())
}

/// Returns the tables of all shards in a space, at most [`SPLIT_POINT_MAX_TABLES`].
fn tables(view: &(impl View + ?Sized)) -> Result<Vec<String>, Fatal> {
    let (mut from, to) = keys::cells();
    let mut tables = Vec::new();
    while tables.len() < SPLIT_POINT_MAX_TABLES {
        let mut found = Ok(None);
        view.scan(&from, &to, &mut |key, _| {
            found = keys::read_cell(key).map(|name| Some(name.table.into_owned()));
            ControlFlow::Break(())
        })?;
        let Some(table) = found? else { break };
        from = keys::after_table(&table);
        tables.push(table);
    }
    Ok(tables)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use bytes::Bytes;
    use quoring_api::partitioner::AnyPartitioner::Folders;

    use super::*;
    use crate::coordinator::scaling::cuts;

    #[test]
    fn a_load_cuts_a_folder_only_if_it_has_many_cells() {
        for (cells, expected) in [(100, 0), (MAX_SMALL_FOLDER_CELLS - 1, 0), (MAX_SMALL_FOLDER_CELLS, 2)] {
            let rows = |folder: &'static str, count| (0..count).map(move |row| format!("app/{folder}/{row}"));
            let cell = |row: String| (keys::cell("t", Folders.position(&row), &row, "c"), Bytes::new());
            let view: BTreeMap<_, _> = rows("config", cells).chain(rows("cold", 2_000)).map(cell).collect();
            let requests = rows("config", cells).map(|row| Folders.position(&row)).cycle().take(3_000);
            let mut sample: Vec<Span> = requests.map(|at| (at, at)).collect();
            join_small_folders(&view, KeyRange::FULL, &mut sample).unwrap();
            assert_eq!(cuts(KeyRange::FULL, &sample, 3).len(), expected, "{cells} cells");
        }
    }

    #[test]
    fn a_load_cuts_a_large_folder_between_its_small_subfolders() {
        let rows = || (0..4_000).map(|row| format!("tenants/{}/{row}", row % 8));
        let view: BTreeMap<_, _> =
            rows().map(|row| (keys::cell("t", Folders.position(&row), &row, "c"), Bytes::new())).collect();
        let mut sample: Vec<Span> = rows().map(|row| Folders.position(&row)).map(|at| (at, at)).collect();
        join_small_folders(&view, KeyRange::FULL, &mut sample).unwrap();
        let cuts = cuts(KeyRange::FULL, &sample, 3);
        assert!(cuts.len() == 2 && cuts.iter().all(|at| at.0 & !FOLDER_MASKS[1] == 0), "{cuts:?}");
    }

    #[test]
    fn split_point_by_size_has_half_of_the_data_below() {
        // 100 bytes at each of these positions.
        let places = [3u64, 10, 11, 40, 1 << 60, (1 << 60) + 1];
        let mut size = |key_range: KeyRange| {
            Ok(places.iter().filter(|p| key_range.contains(Position(**p))).count() as u64 * 100)
        };
        let found = |key_range, size: &mut dyn FnMut(KeyRange) -> Result<u64, Fatal>| {
            split_point_by_size(key_range, size).unwrap().unwrap().0
        };
        assert_eq!(found(KeyRange::FULL, &mut size), 40);
        let part = |start, end| KeyRange { start: Position(start), end: Position(end) };
        assert_eq!(found(part(0, 12), &mut size), 10, "one below, two behind");
        assert_eq!(found(part(1 << 60, 0), &mut size), (1 << 60) + 1);
        assert_eq!(split_point_by_size(part(12, 40), &mut size).unwrap(), None, "nothing there");
        assert_eq!(split_point_by_size(part(12, 99), &mut size).unwrap(), None, "one row");
    }
}
