//! A cell of an input, and its form as a line of ndjson (docs/guide/import-export.md).

use std::fmt;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use quoring_api::{
    command::{KV_COLUMN, KV_TABLE, MAX_NAME_BYTES, Timestamp},
    limits::{MAX_CONTENT_TYPE_BYTES, MAX_TTL_MS},
    units,
};
use serde::Serialize;

/// Where a cell stands in its input. Both numbers count from 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Place {
    pub(super) line: u64,
    /// The number of the entry in an array, which may be a single line.
    pub(super) entry: Option<u64>,
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}", self.line)?;
        self.entry.map_or(Ok(()), |entry| write!(f, ", entry {entry}"))
    }
}

/// The end of a cell's life.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub enum Expiry {
    /// Milliseconds since 1970.
    At(u64),
    /// Milliseconds after the import of the cell.
    After(u64),
}

/// A cell to import.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Cell {
    pub(super) table: String,
    pub(super) row: String,
    pub(super) column: String,
    pub(super) value: Bytes,
    pub(super) content_type: Option<String>,
    pub(super) expiry: Option<Expiry>,
}

impl Cell {
    pub(super) fn flat(key: String, value: impl Into<Bytes>) -> Self {
        let (table, column) = (KV_TABLE.to_owned(), KV_COLUMN.to_owned());
        Self { table, row: key, column, value: value.into(), content_type: None, expiry: None }
    }

    pub(super) fn bytes(&self) -> usize {
        let names = self.table.len() + self.row.len() + self.column.len();
        names + self.value.len() + self.content_type.as_ref().map_or(0, String::len)
    }

    /// Returns what is left of its life; zero if it has expired.
    pub(super) fn ttl_ms(&self, now_ms: u64) -> Option<u64> {
        self.expiry.map(|expiry| match expiry {
            Expiry::At(at_ms) => at_ms.saturating_sub(now_ms),
            Expiry::After(ttl_ms) => ttl_ms,
        })
    }

    /// Returns the end of its life, if that is a point in time.
    pub(super) fn expires_at(&self) -> Option<Timestamp> {
        if let Some(Expiry::At(at_ms)) = self.expiry { Some(Timestamp(at_ms)) } else { None }
    }

    /// Refuses a cell that no cluster would take.
    pub(super) fn check(&self, now_ms: u64) -> Result<(), String> {
        for (what, name) in [("table", &self.table), ("row or key", &self.row), ("column", &self.column)] {
            if !(1..=MAX_NAME_BYTES).contains(&name.len()) {
                return Err(format!(
                    "the name of the {what} has {} bytes, and needs 1 to {MAX_NAME_BYTES}",
                    name.len()
                ));
            }
        }
        let content_type = self.content_type.as_deref().unwrap_or_default();
        let is_visible = |byte| matches!(byte, b'\t' | b' '..=b'~');
        if content_type.len() > MAX_CONTENT_TYPE_BYTES || !content_type.bytes().all(is_visible) {
            return Err(format!(
                "a content type must be at most {MAX_CONTENT_TYPE_BYTES} bytes of visible ASCII"
            ));
        }
        if self.expiry == Some(Expiry::After(0)) || self.ttl_ms(now_ms) > Some(MAX_TTL_MS) {
            return Err("a TTL must be 1ms to 100 years; a cell without one never expires".into());
        }
        Ok(())
    }
}

/// A line of ndjson.
#[derive(Default, Serialize)]
pub(super) struct Line {
    #[serde(skip_serializing)]
    pub(super) key: Option<String>,
    pub(super) table: Option<String>,
    pub(super) row: Option<String>,
    pub(super) column: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) value: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) content_type: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) expires_at: Option<String>,
    #[serde(skip_serializing)]
    pub(super) ttl: Option<String>,
}

impl TryFrom<Line> for Cell {
    type Error = String;

    fn try_from(line: Line) -> Result<Self, String> {
        let value = match (line.value, line.base64) {
            (Some(text), None) => text.into_bytes(),
            (None, Some(encoded)) => decode("base64", &encoded)?,
            _ => return Err("specify either 'value' or 'base64'".into()),
        };
        let expiry = match (line.expires_at, line.ttl) {
            (None, None) => None,
            (Some(time), None) => {
                let why =
                    "'expires_at' must be a time such as 2030-01-31T12:00:00Z or 2030-01-31T13:00:00+01:00";
                Some(Expiry::At(units::parse_time_ms(&time).ok_or(why)?))
            }
            (None, Some(ttl)) => {
                Some(Expiry::After(units::parse_duration_ms(&ttl).map_err(|why| format!("'ttl': {why}"))?))
            }
            _ => return Err("specify 'expires_at' or 'ttl', not both".into()),
        };
        let cell = match (line.key, line.table, line.row, line.column) {
            (Some(key), None, None, None) => Cell::flat(key, value),
            (None, Some(table), Some(row), Some(column)) => Cell { table, column, ..Cell::flat(row, value) },
            _ => return Err("specify the cell with 'key', or with 'table', 'row' and 'column'".into()),
        };
        Ok(Cell { content_type: line.content_type, expiry, ..cell })
    }
}

pub(super) fn decode(member: &str, encoded: &str) -> Result<Vec<u8>, String> {
    STANDARD.decode(encoded).map_err(|_| format!("'{member}' is not standard, padded Base64"))
}
