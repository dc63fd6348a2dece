//! A cell that is read has a *note* that names its lease.
//!
//! The released type of a cell has no place for that, so the note precedes the content type, between two line
//! feeds. No content type has a line feed. A note is never stored with a cell, and its gateway removes it.

use std::ops::ControlFlow;

use quoring_api::{
    command::{Cell, QueryResult, ScannedRow, Write},
    ids::{KeyRange, Position},
    lease::LEASE_TABLE,
    names::NameItem,
};
use xxhash_rust::xxh3::xxh3_64;

use super::{layout, walk::walk};
use crate::shard::{
    AnyShard, cell, keys,
    meta::{Meta, Revised},
    view::{Fatal, View},
};

/// Returns the note of a cell, and its real content type.
pub fn split_note(cell: &Cell) -> (Option<&str>, Option<&str>) {
    let Some(noted) = cell.content_type.as_deref().and_then(|text| text.strip_prefix('\n')) else {
        return (None, cell.content_type.as_deref());
    };
    noted.split_once('\n').map_or((Some(noted), None), |(note, real)| (Some(note), Some(real)))
}

/// Replaces or removes the note of a cell. A note must have no line feed.
pub fn set_note(cell: &mut Cell, note: Option<&str>) {
    cell.content_type = match (note, split_note(cell).1) {
        (Some(note), Some(real)) => Some(format!("\n{note}\n{real}")),
        (Some(note), None) => Some(format!("\n{note}")),
        (None, real) => real.map(str::to_owned),
    };
}

fn bit_of(table: &str) -> u64 {
    1 << (xxh3_64(table.as_bytes()) % u64::from(u64::BITS))
}

/// Returns false if no lease owns a cell of a table, or the shard does not follow the revised rules.
pub(super) fn may_be_leased(revised: Revised, table: &str) -> bool {
    revised.leased_tables != 0 && revised.leased_tables & bit_of(table) != 0 && table != LEASE_TABLE
}

/// Notes the table that a cell in the table of leases marks, if that cell is a marker.
pub(in crate::shard) fn note_leased_table(meta: &mut Meta, key: &[u8]) -> Result<(), Fatal> {
    meta.revised.leased_tables |=
        layout::marked(keys::read_cell(key)?.column).map_or(0, |(table, _)| bit_of(table));
    Ok(())
}

/// Notes the tables of all markers that the shard has.
pub(in crate::shard) fn find_leased_tables(view: &impl View, meta: &mut Meta) -> Result<(), Fatal> {
    let (from, to) = keys::table_in(LEASE_TABLE, meta.key_range.unwrap_or(KeyRange::FULL));
    walk(view, (&from, &to), |key, _, _| note_leased_table(meta, key).map(ControlFlow::Continue))
}

/// Gives a cell the id of its lease as a note, if a lease owns it.
pub(in crate::shard) fn add_note(
    view: &(impl View + ?Sized),
    revised: Revised,
    position: Position,
    [table, row, column]: [&str; 3],
    cell: &mut Cell,
) -> Result<(), Fatal> {
    if may_be_leased(revised, table)
        && let Some(marker) =
            view.get(&keys::cell(LEASE_TABLE, position, row, &layout::marker(table, column)))?
        && let (header, lease) = cell::read(&marker)?
        && header.version == cell.version
    {
        set_note(cell, Some(&String::from_utf8_lossy(lease)));
    }
    Ok(())
}

/// What a query of cells is about.
#[derive(Clone, Copy)]
pub(in crate::shard) enum Subject<'q> {
    Cell {
        table: &'q str,
        row: &'q str,
        column: &'q str,
    },
    Row {
        table: &'q str,
        row: &'q str,
    },
    /// The lock in this row.
    Lock(&'q str),
    Writes(&'q [Write]),
    /// The rows of this table in the query's arc.
    List(&'q str),
    Arc(KeyRange),
}

/// Adds the notes to all cells that a query has found by their names or in a list.
pub(in crate::shard) fn add_notes(
    view: &(impl View + ?Sized),
    shard: AnyShard,
    revised: Revised,
    subject: Subject<'_>,
    result: &mut QueryResult,
) -> Result<(), Fatal> {
    if revised.leased_tables == 0 {
        return Ok(());
    }
    let position = |row| shard.partitioner.position(row);
    let in_row = |table: &str, row: &str, position, columns: &mut [(String, Cell)]| {
        columns
            .iter_mut()
            .try_for_each(|(column, cell)| add_note(view, revised, position, [table, row, column], cell))
    };
    let in_list = |table: &str, ScannedRow { position, row, columns, .. }: &mut ScannedRow| {
        in_row(table, row, Position(*position), columns)
    };
    match (subject, result) {
        (Subject::Cell { table, row, column }, QueryResult::Cell(cell)) => {
            add_note(view, revised, position(row), [table, row, column], cell)
        }
        (Subject::Row { table, row }, QueryResult::Row(columns) | QueryResult::Columns { columns, .. }) => {
            in_row(table, row, position(row), columns)
        }
        (Subject::List(table), QueryResult::Rows { rows, .. }) => {
            rows.iter_mut().try_for_each(|row| in_list(table, row))
        }
        (Subject::List(table), QueryResult::Names(page)) => {
            page.items.iter_mut().try_for_each(|item| match item {
                NameItem::Row(row) => in_list(table, row),
                NameItem::Prefix(_) => Ok(()),
            })
        }
        _ => Ok(()),
    }
}
