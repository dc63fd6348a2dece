//! The cells that a watch selects.

use std::borrow::Cow;

use quoring_api::{
    changes::{CellEvent, END_OF_ROW, RowChange},
    lease::LEASE_TABLE,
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
    /// In the hidden table, a text that ends with [`END_OF_ROW`] stands for all columns that begin with the
    /// rest.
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
        match self.column_prefix() {
            Some(prefix) => event.column.starts_with(prefix),
            None => self.column.as_ref().is_none_or(|column| *column == event.column),
        }
    }

    fn column_prefix(&self) -> Option<&str> {
        self.column.as_ref().filter(|_| self.table == LEASE_TABLE)?.strip_suffix(END_OF_ROW)
    }

    /// Returns the text under which a feed keeps the watcher while it is idle. One of the [`paths`] of every
    /// selected change begins with it.
    pub(super) fn path(&self) -> Cow<'_, str> {
        match (&self.rows, &self.column) {
            (Rows::One(row), Some(column)) if self.table == LEASE_TABLE => {
                [row, "\0", self.column_prefix().unwrap_or(column)].concat().into()
            }
            _ => self.prefix().into(),
        }
    }

    /// Returns whether a change in the table may have a selected event.
    pub(super) fn meets(&self, change: &RowChange) -> bool {
        self.visible.iter().any(|rows| rows.contains(&change.row))
            && change.events.as_ref().is_none_or(|events| self.has_any(events))
    }

    /// A shard logs the events of a row in the order of their columns. One write may have thousands, and as
    /// many watchers.
    fn has_any(&self, events: &[CellEvent]) -> bool {
        let lowest = self.column_prefix().or(self.column.as_deref()).unwrap_or_default();
        events
            .get(events.partition_point(|event| *event.column < *lowest))
            .is_some_and(|it| self.has_event(it))
    }
}

/// Returns the texts by which a feed finds the idle watchers of a change; `None` if any may want it. All keys
/// of a Consul datacenter are in one row of the hidden table, so there the column counts too.
pub(super) fn paths<'c>(table: &str, change: &'c RowChange) -> Option<Vec<Cow<'c, str>>> {
    if table != LEASE_TABLE {
        return Some(vec![change.row.as_str().into()]);
    }
    Some(
        change
            .events
            .as_ref()?
            .iter()
            .map(|event| [&change.row, "\0", &event.column].concat().into())
            .collect(),
    )
}
