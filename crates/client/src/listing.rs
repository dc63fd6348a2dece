//! Ranges of names and whole rows as a transaction carries them, and what its reads of them return.

use std::collections::BTreeMap;

use quoring_api::{
    bodies::data::{Column, Row},
    names::NameRange,
};
use serde::{Deserialize, Serialize};

/// A flat key in a list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ListedKey {
    /// The key.
    pub key: String,
    /// Its version, and its value if [that was asked for](crate::ListOptions::values).
    #[serde(flatten)]
    pub cell: Column,
}

/// What a list in a transaction has read.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct Listing {
    /// The items of a list of flat keys.
    #[serde(default)]
    pub keys: Vec<ListedKey>,
    /// The items of a list of a table.
    #[serde(default)]
    pub rows: Vec<Row>,
    /// The text for [`RangeCondition::Digest`].
    pub digest: String,
    /// Whether the list has reached its limit, so that more items may follow.
    pub more: bool,
}

/// What [`BatchOp::row`](crate::BatchOp::row) has read.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct RowSnapshot {
    /// All columns of the row.
    pub columns: BTreeMap<String, Column>,
    /// The text for [`RangeCondition::Digest`].
    pub digest: String,
}

/// What a transaction expects of a range of names, or of a row.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum RangeCondition {
    /// It has no cell.
    Empty,
    /// It has a cell.
    NotEmpty,
    /// It is as a list of the same names has [read it](Listing::digest). If the list has reached its limit,
    /// only the names up to its last item count. A row takes the [digest](RowSnapshot::digest) of its read.
    Digest(String),
}

/// A whole row.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(super) struct RowName {
    pub(super) table: String,
    pub(super) row: String,
}

impl RowName {
    pub(super) fn new(table: &str, row: &str) -> Self {
        Self { table: table.to_owned(), row: row.to_owned() }
    }
}

/// What a [`RangeCondition`] is about.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(untagged)]
pub(super) enum Extent {
    Range(RangeJson),
    Row(RowName),
}

/// A range of the rows of a table, or else of flat keys.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(super) struct RangeJson {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) table: Option<String>,
    /// Always sent, since a condition without any bound would not be a range.
    pub(super) prefix: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) from: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) to: Option<String>,
}

impl RangeJson {
    /// Returns the names within all bounds; `None` if there are none. Nodes ignore an empty bound.
    pub(super) fn names(&self) -> Option<NameRange> {
        let (from, to) = (self.from.clone().unwrap_or_default(), self.to.clone().filter(|to| !to.is_empty()));
        NameRange::of_prefix(&self.prefix).intersect(&NameRange { from, to })
    }
}

/// The members of the operation `list`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(super) struct ListJson {
    #[serde(flatten)]
    pub(super) range: RangeJson,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) reverse: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) limit: Option<u32>,
    pub(super) values: bool,
    // A node refuses these three. Leaving them out would silently give another list.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) order: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) delimiter: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) cursor: Option<String>,
}
