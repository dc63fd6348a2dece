//! Where to divide a shard: in the middle of its cells, and beside small folders.
//!
//! All of this is advice, because any position within the arc gives a correct split.

use std::{collections::BTreeMap, ops::ControlFlow};

use quoring_api::{
    ids::{KeyRange, Position},
    partitioner::FOLDER_MASKS,
};

use super::{
    arc_walk::walk,
    keys,
    query::first_table,
    view::{Fatal, View},
};
use crate::coordinator::scaling::{MIN_CUT_FOLDER_ROWS, Span};

/// The most cells that [`split_point`] reads.
const SPLIT_POINT_MAX_CELLS: usize = 100_000;

/// The bytes after which [`split_point`] reads no further cell.
const SPLIT_POINT_MAX_BYTES: usize = 16 << 20;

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
    let read = ReadCells::of(view, key_range)?;
    if !read.is_all {
        return Ok(SplitPoint::TooMany);
    }
    Ok(read.middle(key_range).map_or(SplitPoint::None, SplitPoint::Found))
}

/// The first cells of an arc, as far as one search may read them.
pub(super) struct ReadCells {
    /// The position and the bytes of each.
    cells: Vec<(Position, usize)>,
    pub(super) bytes: usize,
    /// Whether the arc has no further cell.
    pub(super) is_all: bool,
    pub(super) has_several_rows: bool,
}

impl ReadCells {
    pub(super) fn of(view: &(impl View + ?Sized), arc: KeyRange) -> Result<Self, Fatal> {
        let mut read = Self { cells: Vec::new(), bytes: 0, is_all: true, has_several_rows: false };
        let mut first_row = None;
        let has_ended = walk(view, vec![arc], |_, name, bytes| {
            if read.cells.len() >= SPLIT_POINT_MAX_CELLS || read.bytes >= SPLIT_POINT_MAX_BYTES {
                read.is_all = false;
                return ControlFlow::Break(());
            }
            read.has_several_rows |= *first_row.get_or_insert_with(|| name.row.to_string()) != name.row;
            read.bytes += bytes;
            read.cells.push((name.position, bytes));
            ControlFlow::Continue(())
        })?;
        read.is_all &= has_ended;
        Ok(read)
    }

    /// Returns the middle of these cells, or of the arc if there are none; `None` if all have one position.
    pub(super) fn middle(mut self, arc: KeyRange) -> Option<Position> {
        if self.cells.is_empty() {
            return Some(arc.middle());
        }
        self.cells.sort_unstable();
        let mut below = 0_usize;
        // All cells at one position stay together.
        let cuts = self.cells.chunk_by(|one, next| one.0 == next.0).map(|cells| {
            let distance = below.abs_diff(self.bytes - below);
            below += cells.iter().map(|(_, bytes)| bytes).sum::<usize>();
            (distance, cells[0].0)
        });
        cuts.filter(|(_, at)| *at > self.cells[0].0).min().map(|(_, at)| at)
    }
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
    for mask in FOLDER_MASKS {
        let Some(folder) = folder_at(at, mask).intersect(&key_range) else { break };
        let below = (folder.start != key_range.start).then_some(KeyRange { end: folder.start, ..key_range });
        let above = (folder.end != key_range.end).then_some(KeyRange { start: folder.end, ..key_range });
        let counts = count_cells(view, [below, Some(folder), above].into_iter().flatten().collect())?;
        let count = |arc: KeyRange| counts.get(&arc.start).copied().unwrap_or(0);
        if count(folder) >= MAX_SMALL_FOLDER_CELLS {
            continue;
        }
        if below.is_some_and(|below| count(below) > 0) {
            return Ok(folder.start);
        }
        if above.is_some_and(|above| count(above) > 0) {
            return Ok(folder.end);
        }
    }
    Ok(at)
}

/// Moves the sampled requests of each small folder to that folder's start, so that they count as those of one
/// row, which no [cut](crate::coordinator::scaling::cuts) divides. The partitioner must be `folders`.
pub fn join_small_folders(view: &impl View, key_range: KeyRange, sample: &mut [Span]) -> Result<(), Fatal> {
    sample.sort_unstable();
    for mask in FOLDER_MASKS {
        let folders = sample.chunk_by_mut(|one, next| (one.0.0 ^ next.0.0) & mask == 0);
        // A folder with fewer requests is not cut anyway, which bounds the cells that are counted.
        let busy: Vec<_> = folders
            .filter(|spans| spans.len() >= MIN_CUT_FOLDER_ROWS)
            .filter_map(|spans| Some((folder_at(spans[0].0, mask).intersect(&key_range)?, spans)))
            .collect();
        let counts = count_cells(view, busy.iter().map(|(folder, _)| *folder).collect())?;
        for (folder, spans) in busy {
            if counts.get(&folder.start).is_none_or(|cells| *cells < MAX_SMALL_FOLDER_CELLS) {
                spans.iter_mut().for_each(|(first, _)| *first = folder.start);
            }
        }
    }
    Ok(())
}

fn folder_at(at: Position, mask: u64) -> KeyRange {
    KeyRange { start: Position(at.0 & mask), end: Position((at.0 | !mask).wrapping_add(1)) }
}

/// Counts the cells of ascending arcs, up to [`MAX_SMALL_FOLDER_CELLS`] each, by the start of each arc. A
/// walk that gives up counts too few, which keeps a folder together.
fn count_cells(view: &(impl View + ?Sized), arcs: Vec<KeyRange>) -> Result<BTreeMap<Position, usize>, Fatal> {
    let mut counts = BTreeMap::new();
    walk(view, arcs, |arc, _, _| {
        let cells = counts.entry(arc.start).or_insert(0);
        *cells += 1;
        if *cells < MAX_SMALL_FOLDER_CELLS { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    Ok(counts)
}

/// Keys from the first, inclusive, to the second, exclusive.
pub type RawKeyRange = (Vec<u8>, Vec<u8>);

/// Returns a function that maps an arc to the ranges of keys with its cells, one range for each table of the
/// space. The tables are looked up only once, because that reads a value of each.
pub fn cell_ranges_of(view: &(impl View + ?Sized)) -> Result<impl Fn(KeyRange) -> Vec<RawKeyRange>, Fatal> {
    let (mut from, to) = keys::cells();
    let mut tables = Vec::new();
    while let Some(table) = first_table(view, &from, &to)? {
        from = keys::after_table(&table);
        tables.push(table);
    }
    Ok(move |key_range| tables.iter().map(|table| keys::table_in(table, key_range)).collect())
}

#[cfg(test)]
mod tests {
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

    /// Returns 1,200 tables with one cell each, and a last table with these rows.
    fn behind_many_tables(rows: impl Iterator<Item = String>) -> BTreeMap<Vec<u8>, Bytes> {
        let early = (0..1_200).map(|table| (format!("customer{table}"), format!("own/{table}")));
        let cell = |(table, row): (String, String)| keys::cell(&table, Folders.position(&row), &row, "c");
        let names = early.chain(rows.map(|row| ("orders".to_owned(), row)));
        names.map(|name| (cell(name), Bytes::new())).collect()
    }

    #[test]
    fn a_folder_behind_many_tables_is_large() {
        let rows = || (0..5_000).map(|row| format!("shop/orders/{row}"));
        let view = behind_many_tables(rows());
        assert_eq!(cell_ranges_of(&view).unwrap()(KeyRange::FULL).len(), 1_201);
        let SplitPoint::Found(at) = split_point(&view, KeyRange::FULL).unwrap() else { panic!("no middle") };
        let below = rows().filter(|row| Folders.position(row) < at).count();
        assert!((1_800..3_200).contains(&below), "{below} rows are below the middle");
        assert_eq!(beside_small_folder(&view, KeyRange::FULL, at), Ok(at));

        let mut sample: Vec<Span> = rows().map(|row| Folders.position(&row)).map(|at| (at, at)).collect();
        join_small_folders(&view, KeyRange::FULL, &mut sample).unwrap();
        assert_eq!(cuts(KeyRange::FULL, &sample, 3).len(), 2);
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
