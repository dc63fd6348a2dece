//! The JSON bodies of responses.

use std::collections::BTreeMap;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use quoring_api::{
    command::Version,
    ids::{GroupId, NodeId, Position, WorkerId},
};
use serde::{Deserialize, Serialize};

use super::types::Warning;

/// The result of a split.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Split {
    /// The shard that was split.
    pub id: GroupId,
    /// The new shard.
    pub into: GroupId,
    /// The start of the new shard's arc.
    pub at: Position,
}

/// A row, as returned by `GET /data/{table}/{row}` and by lists.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Row {
    /// Its name.
    pub row: String,
    /// Its columns; empty if the row is too large for a list.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub columns: BTreeMap<String, Column>,
    /// Whether the list omits the columns because the row is too large; read them separately.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub too_large: bool,
}

/// A column of a [`Row`]: `value` if it is text, else `base64`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Column {
    /// The value, if it is UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// The value in base64, if it is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub base64: Option<String>,
    /// Its version.
    pub version: Version,
    /// The `Content-Type` it was stored with.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub content_type: Option<String>,
    /// The expiry time, in the format of RFC 3339.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<String>,
}

impl Column {
    /// Returns the value, whether it is text or not; `None` if the values were not asked for.
    pub fn bytes(&self) -> Option<Bytes> {
        match &self.value {
            Some(text) => Some(text.clone().into()),
            None => STANDARD.decode(self.base64.as_ref()?).ok().map(Bytes::from),
        }
    }
}

/// A page of rows.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct Rows {
    /// The rows.
    pub rows: Vec<Row>,
    /// The cursor of the next page.
    pub next: Option<String>,
}

/// A page of the columns of a row.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct Columns {
    /// The columns.
    pub columns: BTreeMap<String, Column>,
    /// The cursor of the next page.
    pub next: Option<String>,
}

/// A page of flat keys.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct Keys {
    /// The keys.
    pub keys: Vec<KeyEntry>,
    /// The cursor of the next page.
    pub next: Option<String>,
}

/// A flat key in a page.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyEntry {
    /// The key.
    pub key: String,
    /// Its version.
    pub version: Version,
}

/// The location of a row, as returned by `GET /ring`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct RowLocation {
    /// Its position.
    pub position: Position,
    /// Its shard.
    pub shard: GroupId,
    /// The worker that leads the shard.
    pub leader: Option<WorkerId>,
    /// The workers that hold the shard, the primary first.
    pub replicas: Vec<WorkerId>,
}

/// The result of adding or removing a coordinator.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct CoordinatorChange {
    /// Its number.
    pub node: NodeId,
    /// `host:port`.
    pub addr: String,
    /// The member with a lost directory that it replaces.
    pub replaces: Option<NodeId>,
    /// Whether the change of the group's membership is complete; otherwise it is in progress.
    pub done: bool,
}

#[derive(Deserialize)]
pub(super) struct Tables {
    pub(super) tables: Vec<String>,
    pub(super) next: Option<String>,
}

#[derive(Deserialize)]
pub(super) struct Warnings {
    #[serde(default)]
    pub(super) warnings: Vec<Warning>,
}

/// The response to a drain request.
#[derive(Deserialize)]
pub(super) struct Drain {
    #[serde(rename = "draining")]
    _draining: bool,
}
