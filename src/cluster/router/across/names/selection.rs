//! What a list by name selects, and what it returns.

use quoring_api::names::{Fold, NameItem, NameRange};

use crate::{cluster::rpc::shard::Consistency, runtime::clock::Moment};

/// The rows of a table that a request selects, and their order.
#[derive(Debug, Clone)]
pub struct NameSelection {
    pub table: String,
    /// Disjoint, and in ascending order.
    pub ranges: Vec<NameRange>,
    pub column: Option<String>,
    pub reverse: bool,
    pub fold: Option<Fold>,
    pub values: bool,
    pub consistency: Consistency,
}

impl NameSelection {
    /// Selects every row of a table in ascending order, with its values.
    pub fn all(table: &str, consistency: Consistency) -> Self {
        let (table, ranges) = (table.to_owned(), vec![NameRange::default()]);
        Self { table, ranges, column: None, reverse: false, fold: None, values: true, consistency }
    }
}

/// A page of rows and prefixes.
#[derive(Debug)]
pub struct NameList {
    pub items: Vec<NameItem>,
    /// The cursor of the next page; `None` at the end.
    pub next: Option<String>,
    /// See [`crate::cluster::router::across::scan::RowPage::as_of`].
    pub as_of: Option<Moment>,
}

/// The number of rows between two cursors.
#[derive(Debug)]
pub struct NameCount {
    pub count: u64,
    /// The cursor of the next page; `None` at the end.
    pub next: Option<String>,
    /// See [`crate::cluster::router::across::scan::RowPage::as_of`].
    pub as_of: Option<Moment>,
}
