//! The cells that a watch selects.

use quoring_api::{
    changes::{CellEvent, END_OF_ROW, RowChange},
    names::NameRange,
};

/// The rows that a watcher has asked for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Rows {
    /// All rows that begin with this.
    Prefix(String),
    /// One row. The watch then depends only on the shard of that row.
    One(String),
}

/// The cells of a watch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Selection {
    pub table: String,
    pub rows: Rows,
    pub column: Option<String>,
    /// The part of `rows` that the watcher may see: disjoint ranges, in ascending order.
    pub visible: Vec<NameRange>,
}

impl Selection {
    /// Selects cells for a watcher that may see all of them.
    pub fn new(table: &str, rows: Rows, column: Option<&str>) -> Self {
        let visible = match &rows {
            Rows::Prefix(prefix) => NameRange::of_prefix(prefix),
            Rows::One(row) => NameRange::of_name(row),
        };
        Self { table: table.to_owned(), rows, column: column.map(str::to_owned), visible: vec![visible] }
    }

    /// Returns the text with which every selected row begins.
    pub fn prefix(&self) -> &str {
        let (Rows::Prefix(prefix) | Rows::One(prefix)) = &self.rows;
        prefix
    }

    /// Returns the prefix of the narrowest scope that has the selected rows. Any wider one is its beginning.
    pub(super) fn narrowest_prefix(&self) -> String {
        match &self.rows {
            Rows::Prefix(prefix) => prefix.clone(),
            Rows::One(row) => format!("{row}{END_OF_ROW}"),
        }
    }

    /// Returns whether an event of a selected row is selected.
    pub fn has_event(&self, event: &CellEvent) -> bool {
        self.column.as_ref().is_none_or(|column| *column == event.column)
    }

    /// Returns whether a change in the table may have a selected event.
    pub(super) fn meets(&self, change: &RowChange) -> bool {
        self.visible.iter().any(|rows| rows.contains(&change.row))
            && change.events.as_ref().is_none_or(|events| events.iter().any(|event| self.has_event(event)))
    }
}
