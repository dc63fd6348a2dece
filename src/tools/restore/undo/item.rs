//! What an undo works on: cells, and Consul's keys in the form of cells.

use bytes::Bytes;
use quoring_api::command::Timestamp;
use serde_json::json;
use xxhash_rust::xxh3::xxh3_128;

/// Two expiries count as equal within this time, because a write's time in the cluster delays its expiry.
const EXPIRY_TOLERANCE_MS: u64 = 10_000;

/// About the bytes of an operation in JSON, without its names and its value.
const OPERATION_BYTES: usize = 64;

/// A table, or a Consul datacenter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Namespace {
    Table(String),
    Datacenter(String),
}

/// All that a restore writes under a name.
#[derive(Default)]
pub(super) struct Content {
    pub(super) value: Bytes,
    pub(super) content_type: Option<String>,
    pub(super) expires_at: Option<Timestamp>,
    /// The flags of a Consul key.
    pub(super) flags: u64,
}

impl Content {
    pub(super) fn matches(&self, other: &Self) -> bool {
        let [end, other_end] = [self, other].map(|content| content.expires_at.map_or(u64::MAX, |at| at.0));
        (&self.value, &self.content_type, self.flags) == (&other.value, &other.content_type, other.flags)
            && end.abs_diff(other_end) <= EXPIRY_TOLERANCE_MS
    }
}

/// A cell or a key of the backup.
pub(crate) struct Item {
    pub(crate) row: String,
    pub(crate) column: String,
    pub(super) content: Content,
    /// Whether it was to end with a lease or a session.
    pub(super) is_ephemeral: bool,
}

impl Item {
    /// Returns a hash of its name.
    pub(crate) fn id(&self) -> u128 {
        // UTF-8 never has the byte ff.
        xxh3_128(&[self.row.as_bytes(), self.column.as_bytes()].join(&0xff))
    }

    /// Returns about the bytes that it adds to a write.
    pub(super) fn request_bytes(&self) -> usize {
        let names = json!([self.row, self.column, self.content.content_type]).to_string();
        OPERATION_BYTES + names.len() + self.content.value.len().div_ceil(3) * 4
    }
}

/// What the cluster has under an item's name.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Found {
    /// It was not read.
    Unknown,
    Nothing,
    Same,
    Other,
    /// It differs, and a lease or a session holds it.
    Held,
}

impl Found {
    pub(super) fn of(item: &Item, current: &Content, is_held: bool) -> Self {
        match (item.content.matches(current), is_held) {
            (true, _) => Self::Same,
            (false, true) => Self::Held,
            (false, false) => Self::Other,
        }
    }
}

/// The write of an item.
pub(super) struct Put {
    pub(super) item: Item,
    pub(super) found: Found,
    pub(super) only_if_absent: bool,
}

/// What the cluster has done with a [`Put`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    Applied,
    /// Its condition has failed.
    Exists,
    /// The condition of another write in its row or transaction has failed.
    Aborted,
}
