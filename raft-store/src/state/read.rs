//! Reads of a group's state: [`Reader`] reads the newest, [`View`] one moment of it, [`Scan`] in key order,
//! [`BackScan`] against it.

use std::collections::{BTreeMap, btree_map};
use std::iter::Peekable;
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use rocksdb::{
    DB, DBRawIteratorWithThreadMode, Direction, ErrorKind, ReadOptions, ReadTier, SnapshotWithThreadMode,
};

use crate::{
    codec::keys::{CELL_PREFIX_BYTES, DataKey},
    error::StoreError,
    state::{
        engine::Data,
        gaps::Opened,
        garbage::{Files, LONG_RUN_ENTRIES},
        group::{DataGroup, Memo, Space},
    },
    types::LogId,
};

/// The view of a [`Reader::glance`] has none.
type RocksSnapshot<'a> = Option<SnapshotWithThreadMode<'a, DB>>;

self_cell::self_cell! {
    /// A RocksDB snapshot together with the instance that it borrows.
    struct OwnedSnapshot {
        owner: Arc<Data>,
        #[covariant]
        dependent: RocksSnapshot,
    }
}

/// Reads the newest applied state of a group, outside of `apply`. Clones are cheap.
#[derive(Clone)]
pub struct Reader {
    data: Arc<Data>,
    group: Arc<DataGroup>,
}

impl Reader {
    pub(crate) fn new(data: Arc<Data>, group: Arc<DataGroup>) -> Reader {
        Reader { data, group }
    }

    /// Returns the value of a key.
    pub fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.data.get(self.group.space()?.id, key)
    }

    /// Returns the state at one moment, for reads that must be consistent with each other.
    pub fn view(&self) -> Result<View, StoreError> {
        // The space first: see "Spaces and readers" in `engine.rs`.
        let (view, memo) =
            self.group.with_memo(|| self.group.space().map(|space| View::new(self.data.clone(), space)));
        Ok(View { memo, ..view? })
    }

    /// Runs a short read without a snapshot, which would take the database's mutex twice. Returns `None` if
    /// the read may not have seen one state. The view must not outlive the read. It is not for programs.
    #[doc(hidden)]
    pub fn glance<T>(&self, read: impl FnOnce(View) -> T) -> Option<T> {
        self.group.between_batches(|space, memo| {
            let snapshot = Arc::new(OwnedSnapshot::new(self.data.clone(), |_| None));
            read(View { snapshot, space, memo: Some(memo), gaps: self.data.gaps.opened() })
        })
    }

    /// Returns the last applied log id.
    pub fn applied(&self) -> Option<LogId> {
        self.group.last_applied()
    }

    /// Returns the last applied log id, and the members as of that entry. It is not for programs.
    #[doc(hidden)]
    pub fn applied_with_members(&self) -> (Option<LogId>, Arc<crate::types::StoredMembership>) {
        let applied = self.group.applied();
        (applied.last, applied.membership)
    }

    /// Returns the number of the group's space, which the groups that share it have in common. It is not for
    /// programs.
    #[doc(hidden)]
    pub fn space_id(&self) -> Result<u64, StoreError> {
        Ok(self.group.space()?.id)
    }

    /// Returns the approximate size of the group's space on disk, bytes. Excludes what is only in memory, and
    /// includes the other groups that share the space ([`Reader::sizes_bytes`]). Blocks.
    pub fn size_bytes(&self) -> Result<u64, StoreError> {
        let space = self.group.space()?;
        let (from, to) = (DataKey::Cell(space.id, &[]).encode(), DataKey::space_end(space.id));
        Ok(Files { db: &self.data.db, blobs: &*self.data.blob_sizes()? }.size(&from, &to))
    }

    /// Returns the same for ranges of keys, each without its end.
    pub fn sizes_bytes(&self, ranges: &[(Vec<u8>, Vec<u8>)]) -> Result<Vec<u64>, StoreError> {
        let space = self.group.space()?;
        let encode = |key: &Vec<u8>| DataKey::Cell(space.id, key).encode();
        let files = Files { db: &self.data.db, blobs: &*self.data.blob_sizes()? };
        Ok(ranges.iter().map(|(from, to)| files.size(&encode(from), &encode(to))).collect())
    }
}

/// A group's state at one moment. It delays the deletion of old data, so do not keep it for long.
#[derive(Clone)]
pub struct View {
    snapshot: Arc<OwnedSnapshot>,
    space: Arc<Space>,
    memo: Option<Memo>,
    /// The gaps that were open before the snapshot.
    gaps: Opened,
}

impl View {
    pub(crate) fn new(data: Arc<Data>, space: Arc<Space>) -> View {
        let gaps = data.gaps.opened();
        View {
            gaps,
            snapshot: Arc::new(OwnedSnapshot::new(data, |data| Some(data.db.snapshot()))),
            space,
            memo: None,
        }
    }

    pub(super) fn data(&self) -> &Data {
        self.snapshot.borrow_owner()
    }

    pub(super) fn space(&self) -> u64 {
        self.space.id
    }

    /// See [`crate::Store::is_diverged`].
    pub(super) fn is_diverged(&self) -> bool {
        self.snapshot.borrow_owner().health.is_diverged()
    }

    /// Returns the value of a key.
    pub fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let Some(snapshot) = self.snapshot.borrow_dependent() else {
            return self.data().get(self.space.id, key);
        };
        let key = DataKey::Cell(self.space.id, key).encode();
        let value = snapshot.get_pinned(&key);
        let value = value.map_err(|error| self.snapshot.borrow_owner().read_error_at(error, &key))?;
        Ok(value.map(|value| Bytes::copy_from_slice(&value)))
    }

    /// Returns the value that a view of the same state has [remembered](Self::remember) for a key. It is not
    /// for programs.
    #[doc(hidden)]
    pub fn recall(&self, key: &[u8]) -> Option<Option<Bytes>> {
        self.memo.as_ref()?.get().filter(|(known, _)| known == key).map(|(_, value)| value.clone())
    }

    /// Keeps the result of a lookup until the group's next batch. Only the first key is kept, and no other
    /// group may write it. It is not for programs.
    #[doc(hidden)]
    pub fn remember(&self, key: &[u8], value: &Option<Bytes>) {
        if let Some(memo) = &self.memo {
            memo.get_or_init(|| (key.to_vec(), value.clone()));
        }
    }

    /// Returns the result of [`View::get`] if the memtables and the cache have it; `None` if it takes a read
    /// from a file.
    pub fn get_cached(&self, key: &[u8]) -> Result<Option<Option<Bytes>>, StoreError> {
        let mut read = ReadOptions::default();
        read.set_read_tier(ReadTier::BlockCache);
        self.data().get_cached_with(self.space.id, key, &self.at_own_moment(read))
    }

    /// Returns about how many bytes the files have in a range, with those of other groups. It reads no value,
    /// and is not for programs.
    #[doc(hidden)]
    pub fn approximate_bytes(&self, from: &[u8], to: &[u8]) -> u64 {
        let [from, to] = [from, to].map(|key| DataKey::Cell(self.space.id, key).encode());
        let blobs = self.data().blobs.known_sizes();
        Files { db: &self.data().db, blobs: &blobs }.size(&from, &to)
    }

    fn at_own_moment(&self, mut read: ReadOptions) -> ReadOptions {
        self.snapshot.borrow_dependent().iter().for_each(|snapshot| read.set_snapshot(snapshot));
        read
    }

    /// Returns the cells from `from` up to, but without, `to` (`None`: to the end), in key order.
    pub fn scan(&self, from: &[u8], to: Option<&[u8]>) -> Scan<'_> {
        // The bound only reports a long run of deleted cells, for a cover. The scan then goes on.
        self.scan_rest(
            from,
            Rest { view: self, to: to.map(<[u8]>::to_vec), max_deleted: LONG_RUN_ENTRIES, goes_on: true },
        )
    }

    /// Works as [`View::scan`], but the scan ends when it meets more than `max_deleted` consecutive deleted
    /// cells that are not compacted yet, see [`Scan::is_incomplete`]. Skipping one costs as much as reading a
    /// cell.
    pub fn scan_bounded(&self, from: &[u8], to: Option<&[u8]>, max_deleted: u64) -> Scan<'_> {
        self.scan_rest(from, Rest { view: self, to: to.map(<[u8]>::to_vec), max_deleted, goes_on: false })
    }

    fn scan_rest<'a>(&'a self, from: &[u8], rest: Rest<'a>) -> Scan<'a> {
        let start = self.gap_end(from).unwrap_or_else(|| DataKey::Cell(self.space.id, from).encode());
        let mut read = scan_options(self.space.id, from, rest.to.as_deref());
        read.set_max_skippable_internal_keys(rest.max_deleted);
        let mut cells = self.data().db.raw_iterator_opt(self.at_own_moment(read));
        cells.seek(&start);
        Scan { start: Some(start), rest: Some(rest), ..Scan::at(self.data(), cells) }
    }

    fn gap_end(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.data().gaps.end_of(self.space.id, key, self.gaps)
    }

    /// Returns the cells of [`View::scan`] in descending order.
    pub fn scan_back(&self, from: &[u8], to: Option<&[u8]>) -> BackScan<'_> {
        BackScan { goes_on: true, ..self.scan_back_bounded(from, to, LONG_RUN_ENTRIES) }
    }

    /// Works as [`View::scan_back`], but ends as [`View::scan_bounded`] does.
    pub fn scan_back_bounded(&self, from: &[u8], to: Option<&[u8]>, max_deleted: u64) -> BackScan<'_> {
        BackScan {
            view: self,
            cells: self.last_cell(from, to, max_deleted),
            from: from.to_vec(),
            to: to.map(<[u8]>::to_vec),
            goes_on: false,
            has_begun: false,
            has_ended: false,
            is_incomplete: false,
        }
    }

    /// Returns an iterator at the last cell of a range. A `max_deleted` of zero is no bound.
    fn last_cell(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        max_deleted: u64,
    ) -> DBRawIteratorWithThreadMode<'_, DB> {
        let mut read = scan_options(self.space.id, from, to);
        read.set_max_skippable_internal_keys(max_deleted);
        let mut cells = self.data().db.raw_iterator_opt(self.at_own_moment(read));
        cells.seek_to_last();
        cells
    }

    /// Works as [`View::scan`], and keeps no block in the cache. A block that is read only for a
    /// snapshot would displace those in use. It is not for programs.
    #[doc(hidden)]
    pub fn scan_uncached(&self, from: &[u8], to: Option<&[u8]>) -> Scan<'_> {
        let mut read = scan_options(self.space.id, from, to);
        read.fill_cache(false);
        self.scan_with(read)
    }

    fn scan_with(&self, read: ReadOptions) -> Scan<'_> {
        Scan::of(self.data(), self.data().db.raw_iterator_opt(self.at_own_moment(read)))
    }
}

/// Returns the bounds of a scan within a space. The range is empty if `to` is before `from`.
pub(super) fn scan_options(space: u64, from: &[u8], to: Option<&[u8]>) -> ReadOptions {
    let mut read = ReadOptions::default();
    let lower = DataKey::Cell(space, from).encode();
    let upper = to.map_or_else(|| DataKey::space_end(space), |to| DataKey::Cell(space, to).encode());
    read.set_iterate_upper_bound(upper.max(lower.clone()));
    read.set_iterate_lower_bound(lower);
    read
}

/// Disjoint ranges of group-local keys, by start, that hide cells in the database. An end of `None` is the
/// end of the group.
pub(super) type RangeTombstones = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

/// The writes of a transaction, which a scan merges over the database.
pub(super) struct Overlay<'a> {
    pub(super) writes: Peekable<btree_map::Range<'a, Vec<u8>, Option<Bytes>>>,
    pub(super) tombstones: &'a RangeTombstones,
    pub(super) space: u64,
}

/// Where the cell is at which a scan stands.
#[derive(Clone, Copy)]
enum Place<'a> {
    Database,
    Overlay(&'a [u8], &'a Bytes),
}

/// What a scan needs to begin again behind a long run of deleted cells.
struct Rest<'a> {
    view: &'a View,
    to: Option<Vec<u8>>,
    max_deleted: u64,
    /// Whether the scan also goes on if no gap has that run.
    goes_on: bool,
}

/// Iterator over keys and values in key order. Ends after an error.
pub struct Scan<'a> {
    data: &'a Data,
    cells: DBRawIteratorWithThreadMode<'a, DB>,
    overlay: Option<Overlay<'a>>,
    /// For a bounded scan: the key of the database at which it began.
    start: Option<Vec<u8>>,
    rest: Option<Rest<'a>>,
    /// The key of the database that was returned last, and whether `cells` is still there. It moves on only
    /// when the next cell is wanted, because that may read a large value.
    last: (Vec<u8>, bool),
    failed: bool,
    is_incomplete: bool,
}

impl<'a> Scan<'a> {
    /// Returns all cells of an iterator, from its first.
    pub(super) fn of(data: &'a Data, mut cells: DBRawIteratorWithThreadMode<'a, DB>) -> Scan<'a> {
        cells.seek_to_first();
        Self::at(data, cells)
    }

    fn at(data: &'a Data, cells: DBRawIteratorWithThreadMode<'a, DB>) -> Scan<'a> {
        Scan {
            data,
            cells,
            overlay: None,
            start: None,
            rest: None,
            last: Default::default(),
            failed: false,
            is_incomplete: false,
        }
    }

    pub(super) fn over(
        data: &'a Data,
        cells: DBRawIteratorWithThreadMode<'a, DB>,
        overlay: Overlay<'a>,
    ) -> Scan<'a> {
        Scan { overlay: Some(overlay), ..Self::at(data, cells) }
    }

    /// Returns whether a bounded scan has ended before its range did.
    pub fn is_incomplete(&self) -> bool {
        self.is_incomplete
    }

    /// Lends the remaining cells to a visitor until it breaks, and copies none. It is not for programs.
    #[doc(hidden)]
    pub fn visit(
        &mut self,
        mut visit: impl FnMut(&[u8], &[u8]) -> ControlFlow<()>,
    ) -> Result<(), StoreError> {
        while let Some((key, value)) = self.advance()?.and_then(|place| self.cell_at(place)) {
            if visit(key, value).is_break() {
                break;
            }
        }
        Ok(())
    }

    fn cell_at(&self, place: Place<'a>) -> Option<(&[u8], &[u8])> {
        match place {
            Place::Database => Some((&self.last.0[CELL_PREFIX_BYTES..], self.cells.value()?)),
            Place::Overlay(key, value) => Some((key, value)),
        }
    }

    /// Moves to the next cell.
    fn advance(&mut self) -> Result<Option<Place<'a>>, StoreError> {
        if self.failed || self.is_incomplete {
            return Ok(None);
        }
        let place = self.step();
        // An iterator that stands at a cell has no error.
        if let Some(Place::Database) = place {
            return Ok(place);
        }
        let Err(error) = self.cells.status() else { return Ok(place) };
        let last = &self.last.0;
        let unread =
            self.start.take().map(|start| if last.is_empty() { start } else { [last, &[0][..]].concat() });
        if error.kind() != ErrorKind::Incomplete {
            self.failed = true;
            return Err(self.data.read_error_at(error, unread.as_ref().unwrap_or(last)));
        }
        if let Some((unread, rest @ Rest { view, .. })) = unread.zip(self.rest.take()) {
            let local = &unread[CELL_PREFIX_BYTES..];
            if view.gap_end(local).is_some() {
                *self = view.scan_rest(local, rest);
                return self.advance();
            }
            self.data.garbage.note_slow_scan(unread.clone(), Direction::Forward);
            if rest.goes_on {
                *self = view.scan_with(scan_options(view.space.id, local, rest.to.as_deref()));
                return self.advance();
            }
        }
        self.is_incomplete = true;
        Ok(None)
    }

    fn take_cell(&mut self) -> Option<Place<'a>> {
        self.cells.key()?.clone_into(&mut self.last.0);
        self.last.1 = true;
        Some(Place::Database)
    }

    fn step(&mut self) -> Option<Place<'a>> {
        if std::mem::take(&mut self.last.1) {
            self.cells.next();
        }
        let Some(overlay) = &mut self.overlay else {
            return self.take_cell();
        };
        loop {
            let local = self.cells.key().map(|key| &key[CELL_PREFIX_BYTES..]);
            if let Some(key) = local
                && let Some(end) = covering_tombstone(overlay.tombstones, key)
            {
                match end {
                    Some(end) => self.cells.seek(DataKey::Cell(overlay.space, end).encode()),
                    None => self.cells.seek(DataKey::space_end(overlay.space)),
                }
                continue;
            }
            let written = match (local, overlay.writes.peek()) {
                (None, None) => return None,
                (Some(key), Some((write, _))) if write.as_slice() <= key => write.as_slice() == key,
                (None, Some(_)) => false,
                (Some(_), _) => return self.take_cell(),
            };
            if written {
                self.cells.next();
            }
            if let Some((key, Some(value))) = overlay.writes.next() {
                return Some(Place::Overlay(key, value));
            }
        }
    }
}

/// Returns the end of the range tombstone that hides `key`, if one does.
pub(super) fn covering_tombstone<'a>(
    tombstones: &'a RangeTombstones,
    key: &[u8],
) -> Option<&'a Option<Vec<u8>>> {
    let below = (std::ops::Bound::Unbounded, std::ops::Bound::Included(key));
    let (_, end) = tombstones.range::<[u8], _>(below).next_back()?;
    end.as_deref().is_none_or(|end| key < end).then_some(end)
}

impl Iterator for Scan<'_> {
    type Item = Result<(Bytes, Bytes), StoreError>;

    fn next(&mut self) -> Option<Self::Item> {
        let copy = Bytes::copy_from_slice;
        match self.advance().transpose()? {
            Ok(Place::Overlay(key, value)) => Some(Ok((copy(key), value.clone()))),
            Ok(place) => self.cell_at(place).map(|(key, value)| Ok((copy(key), copy(value)))),
            Err(error) => Some(Err(error)),
        }
    }
}

/// Iterator over keys and values in descending key order. Ends after an error.
pub struct BackScan<'a> {
    view: &'a View,
    cells: DBRawIteratorWithThreadMode<'a, DB>,
    /// The range that is not read yet.
    from: Vec<u8>,
    to: Option<Vec<u8>>,
    /// Whether the scan goes on beyond its bound.
    goes_on: bool,
    has_begun: bool,
    has_ended: bool,
    is_incomplete: bool,
}

impl BackScan<'_> {
    /// Returns whether a bounded scan has ended before its range did.
    pub fn is_incomplete(&self) -> bool {
        self.is_incomplete
    }

    /// Passes a long run of deleted cells, and reports it for a cover, which needs its lower end.
    fn pass_long_run(&mut self) {
        self.cells = self.view.last_cell(&self.from, self.to.as_deref(), 0);
        let start = match self.cells.key() {
            Some(key) => [key, &[0]].concat(),
            None => DataKey::Cell(self.view.space.id, &self.from).encode(),
        };
        self.view.snapshot.borrow_owner().garbage.note_slow_scan(start, Direction::Reverse);
    }
}

impl Iterator for BackScan<'_> {
    type Item = Result<(Bytes, Bytes), StoreError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.has_ended {
            return None;
        }
        if std::mem::replace(&mut self.has_begun, true) {
            self.cells.prev();
        }
        if self.goes_on && self.cells.status().is_err_and(|error| error.kind() == ErrorKind::Incomplete) {
            self.pass_long_run();
        }
        if let Some((key, value)) = self.cells.item() {
            let key = &key[CELL_PREFIX_BYTES..];
            key.clone_into(self.to.get_or_insert_default());
            return Some(Ok((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value))));
        }
        self.has_ended = true;
        let error = self.cells.status().err()?;
        self.is_incomplete = error.kind() == ErrorKind::Incomplete;
        (!self.is_incomplete).then(|| Err(self.view.snapshot.borrow_owner().read_error(error)))
    }
}
