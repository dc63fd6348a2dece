//! The names of cells, and the spans of them that a function reads at once.

use std::{collections::BTreeMap, sync::Arc};

use quoring_api::{
    command::{KV_COLUMN, KV_TABLE},
    names::NameRange,
};

use crate::{Key, listing::RowName, turns::Subject};

/// The one name of a cell that both forms of a [`Key`] may stand for.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct CellName {
    table: String,
    pub(super) row: String,
    pub(super) column: String,
}

impl CellName {
    pub(super) fn of(key: Key<'_>) -> Self {
        let (table, row, column) = match key {
            Key::Flat(key) => (KV_TABLE, key, KV_COLUMN),
            Key::Cell { table, row, column } => (table, row, column),
        };
        Self { table: table.into(), row: row.into(), column: column.into() }
    }

    pub(super) fn key(&self) -> Key<'_> {
        if self.is_flat() { Key::Flat(&self.row) } else { Key::cell(&self.table, &self.row, &self.column) }
    }

    pub(super) fn row_name(&self) -> RowName {
        RowName::new(&self.table, &self.row)
    }

    pub(super) fn subject(&self) -> Arc<Subject> {
        Arc::new(Subject::Cell([&self.table, &self.row, &self.column].map(String::clone)))
    }

    fn is_flat(&self) -> bool {
        self.table == KV_TABLE && self.column == KV_COLUMN
    }
}

/// The cells of some rows of a table, or else some flat keys.
#[derive(Debug)]
pub(super) struct Span {
    pub(super) table: Option<String>,
    pub(super) names: NameRange,
}

impl Span {
    pub(super) fn of_row(row: &RowName) -> Self {
        Self { table: Some(row.table.clone()), names: NameRange::of_name(&row.row) }
    }

    pub(super) fn has_row(&self, row: &RowName) -> bool {
        self.table.as_deref().unwrap_or(KV_TABLE) == row.table && self.names.contains(&row.row)
    }

    pub(super) fn contains(&self, cell: &CellName) -> bool {
        self.table.as_ref().map_or_else(|| cell.is_flat(), |table| *table == cell.table)
            && self.names.contains(&cell.row)
    }

    pub(super) fn intersect(&self, other: &Self) -> Option<NameRange> {
        self.names.intersect(&other.names).filter(|_| self.table == other.table)
    }

    /// Returns the entries of its cells.
    pub(super) fn among<'a, V>(
        &'a self,
        cells: &'a BTreeMap<CellName, V>,
    ) -> impl Iterator<Item = (&'a CellName, &'a V)> {
        let table = self.table.as_deref().unwrap_or(KV_TABLE);
        cells
            .range(CellName::of(Key::cell(table, &self.names.from, ""))..)
            .take_while(move |(cell, _)| cell.table == table && self.names.contains(&cell.row))
            .filter(move |(cell, _)| self.contains(cell))
    }
}
