//! The JSON of `GET /watch/{table}`: the data of events, and the pages of polling.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::data::Column;
use crate::schema::forms::Name;

/// A change of one cell, as the data of an event in a stream has it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CellChange {
    /// The row, or the flat key.
    #[schemars(with = "Name")]
    pub row: String,
    /// The column; `value` for a flat key.
    #[schemars(with = "Name")]
    pub column: String,
    /// The fields of the cell. A `delete` has only the version of its write, and an `expire` only the
    /// version that expired.
    #[serde(flatten)]
    pub cell: Column,
    /// Whether the value is left out because it exceeds 256 KiB; read it separately.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub too_large: bool,
    /// The same text for all events of one transaction.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub txn: Option<String>,
}

/// What has happened to a cell.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub enum ChangeKind {
    /// It was written.
    Put,
    /// It was removed.
    Delete,
    /// Its TTL has ended.
    Expire,
}

/// An event in a page.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PolledEvent {
    /// What has happened.
    pub event: ChangeKind,
    /// The cell.
    #[serde(flatten)]
    pub change: CellChange,
}

/// A page of events.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Events {
    /// The events. Those of one row are in order.
    pub events: Vec<PolledEvent>,
    /// The position after them, for the parameter `after` of the next request.
    pub position: String,
}
