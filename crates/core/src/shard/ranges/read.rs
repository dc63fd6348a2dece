//! Reads a shard's parts of a transaction's ranges from the name index, or from the cells of a [folder] or a
//! [row].
//!
//! A step does this at every replica, so the work is bounded by counts and never by time. It reads no cell
//! outside its arc, because those differ between replicas.

use std::{borrow::Cow, ops::ControlFlow};

use bytes::Bytes;
use quoring_api::{command::ScannedRow, ids::KeyRange};

use super::{
    extension::Extension,
    folder::{self, StoredCell},
    found::{Amount, Found},
    intents::{self, RangeIntent},
    pending,
    range::{Purpose, Range},
    row,
};
use crate::shard::{
    AnyShard, cell, keys, leases,
    meta::{Index, Meta},
    view::{Fatal, Overlay, State, View, try_scan},
};

/// The most entries of the index that one step examines, with those of expired cells and of other columns.
const MAX_RANGE_ENTRIES: usize = 100_000;

/// Works as [`read`], in a step. It first starts the indexes that ranges need.
pub(in crate::shard) fn read_in_step(
    state: &mut (impl State + ?Sized),
    shard: AnyShard,
    meta: &mut Meta,
    extension: &Extension,
) -> Result<Option<Found>, Fatal> {
    if extension.needs_indexes(meta) {
        pending::switch(state, shard.group, meta, true)?;
        if meta.txn_and_index.index == Index::Off {
            meta.txn_and_index.index = Index::Building;
        }
    }
    read(state, shard, meta, extension)
}

/// Returns the shard's parts, in ascending order; `None` if they have to wait for another transaction.
pub(in crate::shard) fn read(
    view: &(impl View + ?Sized),
    shard: AnyShard,
    meta: &Meta,
    extension: &Extension,
) -> Result<Option<Found>, Fatal> {
    let Some(arc) = extension.arc else { return Ok(Some(Found::default())) };
    let mut view = Overlay::new(view);
    match (meta.txn_and_index.index, &extension.hints) {
        _ if !extension.needs_indexes(meta) => {}
        (Index::Sweeping | Index::Complete, _) => {}
        (Index::Building, Some((group, hints))) if *group == shard.group => {
            for [table, row, column] in hints {
                let position = shard.partitioner.position(row);
                if arc.contains(position)
                    && let Some(stored) = view.get(&keys::cell(table, position, row, column))?
                {
                    view.put(
                        meta.name_index(shard.group).entry(table, row, column),
                        cell::encode(&cell::read(&stored)?.0, &[]),
                    );
                }
            }
        }
        (Index::Building, _) => return Ok(Some(Found::Unread(vec![shard.group]))),
        // Only a step can start the index, and a snapshot that has to wait turns into steps.
        (Index::Off, _) => return Ok(None),
    }
    let (held, is_previewed) = (intents::held(&view, shard.group, meta)?, extension.is_previewed);
    let mut walk =
        Walk { view: &view, shard, meta, held, is_previewed, amount: Amount::default(), entries: 0 };
    let mut all = vec![Vec::new(); extension.ranges.len()];
    for (index, range, arc) in extension.own_parts(shard.partitioner, meta) {
        match walk.part(range, arc, &mut all[index])? {
            End::Read => {}
            End::Locked if extension.waits_in(range) => return Ok(None),
            End::Locked | End::OverBudget => return Ok(Some(Found::Unread(Vec::new()))),
        }
    }
    Ok(Some(Found::Rows(all)))
}

enum End {
    Read,
    Locked,
    OverBudget,
}

/// What a walk has read of a cell.
enum Seen<'a> {
    /// Its header, as the index has it. A value that follows is ignored.
    Entry(&'a [u8]),
    Whole(&'a Bytes),
}

struct Walk<'a> {
    view: &'a dyn View,
    shard: AnyShard,
    meta: &'a Meta,
    held: Vec<RangeIntent>,
    is_previewed: bool,
    amount: Amount,
    entries: usize,
}

impl Walk<'_> {
    fn part(&mut self, range: &Range, arc: KeyRange, rows: &mut Vec<ScannedRow>) -> Result<End, Fatal> {
        if let Some(name) = row::name(self.meta, range) {
            return self.row(range, arc, name, rows);
        }
        if pending::may_change(self.view, self.shard, self.meta, range, arc)? {
            return Ok(End::Locked);
        }
        if let Some(cells) = folder::scan(self.view, self.shard.partitioner, self.meta, (range, arc))? {
            rows.reserve(cells.len());
            for StoredCell { row, column, encoded } in cells {
                let cell = (row.into(), column.into(), Seen::Whole(&encoded));
                if let Some(end) = self.visit(range, arc, cell, rows)? {
                    return Ok(end);
                }
            }
            return Ok(End::Read);
        }
        self.by_index(range, arc, rows)
    }

    fn row(
        &mut self,
        range: &Range,
        arc: KeyRange,
        name: &str,
        rows: &mut Vec<ScannedRow>,
    ) -> Result<End, Fatal> {
        let position = self.shard.partitioner.position(name);
        if row::may_change(self.view, self.meta, &range.table, position, name)? {
            return Ok(End::Locked);
        }
        // The index spares a step the values that nobody wants, which may have megabytes.
        let wants_values = range.purpose == Purpose::Values;
        if self.meta.has_whole_index() && (!wants_values || range.column.is_some()) {
            return self.by_index(range, arc, rows);
        }
        let ((from, to), mut end) = (keys::row(&range.table, position, name), None);
        try_scan(self.view, (&from, &to), false, |key, encoded| {
            let whole = wants_values.then(|| Bytes::copy_from_slice(encoded));
            let seen = whole.as_ref().map_or(Seen::Entry(encoded), Seen::Whole);
            end = self.visit(range, arc, (name.into(), keys::read_cell(key)?.column.into(), seen), rows)?;
            Ok(if end.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        })?;
        Ok(end.unwrap_or(End::Read))
    }

    fn by_index(&mut self, range: &Range, arc: KeyRange, rows: &mut Vec<ScannedRow>) -> Result<End, Fatal> {
        let ((from, to), mut end) =
            (self.meta.name_index(self.shard.group).entries_in(&range.table, range.read_names()), None);
        try_scan(self.view, (&from, &to), false, |key, entry| {
            let (_, row, column) = keys::read_name(key)?;
            end = self.visit(range, arc, (row, column.into(), Seen::Entry(entry)), rows)?;
            Ok(if end.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        })?;
        Ok(end.unwrap_or(End::Read))
    }

    fn visit(
        &mut self,
        range: &Range,
        arc: KeyRange,
        (row, column, seen): (Cow<'_, str>, Cow<'_, str>, Seen<'_>),
        rows: &mut Vec<ScannedRow>,
    ) -> Result<Option<End>, Fatal> {
        let table = range.table.as_str();
        let is_new_row = rows.last().is_none_or(|last| last.row != row);
        // The walk ascends, so it reads all of a descending range. The gateway has narrowed that one.
        if !range.reverse && range.is_cut(rows) && (is_new_row || matches!(range.purpose, Purpose::Exists(_)))
        {
            return Ok(Some(End::Read));
        }
        self.entries += 1;
        if self.entries > MAX_RANGE_ENTRIES {
            return Ok(Some(End::OverBudget));
        }
        let position = self.shard.partitioner.position(&row);
        if !arc.contains(position) || range.column.as_deref().is_some_and(|only| only != column) {
            return Ok(None);
        }
        let (header, value) = match seen {
            Seen::Entry(entry) => cell::read(entry)?,
            Seen::Whole(encoded) => cell::read(encoded)?,
        };
        if !header.is_live(self.meta.last_time) {
            let frozen_at = intents::frozen_at(self.view, self.meta, &self.held, table, position, &row)?;
            return Ok(frozen_at.is_some_and(|at| header.is_live(at)).then_some(End::Locked));
        }
        let mut cell = if let Seen::Whole(encoded) = seen {
            cell::build(&header, encoded.slice_ref(value))
        } else if range.purpose == Purpose::Values {
            // A view that has spent its budget finds nothing.
            let Some(stored) = self.view.get(&keys::cell(table, position, &row, &column))? else {
                return Ok(Some(End::OverBudget));
            };
            cell::decode(&stored)?
        } else {
            cell::build(&header, Bytes::new())
        };
        self.amount.add_cell(&row, &column, &cell);
        if range.is_list() {
            leases::add_note(self.view, self.meta.revised, position, [table, &row, &column], &mut cell)?;
        }
        let cell = (column.into_owned(), cell);
        match rows.last_mut().filter(|_| !is_new_row) {
            Some(last) => last.columns.push(cell),
            None => rows.push(ScannedRow {
                position: position.0,
                row: row.into(),
                columns: vec![cell],
                too_large: false,
            }),
        }
        Ok((!self.amount.fits(self.is_previewed)).then_some(End::OverBudget))
    }
}
