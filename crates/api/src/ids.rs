//! Identifiers, each its own type, so that a shard's number cannot be passed as a node's.
//!
//! Not here: how identifiers are assigned (`coordinator::machine`) and stored (`node::identity`).

use std::{fmt, str::FromStr};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

/// A Raft node number. The coordinator group assigns one per (worker id, store) and never reuses it, so a
/// worker whose disk was lost cannot vote again under its old number.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize, JsonSchema,
)]
#[serde(transparent)]
#[schemars(inline, description = "A node's number.")]
pub struct NodeId(pub u64);

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A Raft group: [`GroupId::COORDINATOR`], or a shard's. Never reused.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize, JsonSchema,
)]
#[serde(transparent)]
#[schemars(inline, description = "A shard's id, or 0 for the coordinator group.")]
pub struct GroupId(pub u64);

impl GroupId {
    /// The group of the coordinators, which stores the cluster map.
    pub const COORDINATOR: GroupId = GroupId(0);
}

impl fmt::Display for GroupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The version of the cluster map; every change increases it.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize, JsonSchema,
)]
#[serde(transparent)]
#[schemars(inline)]
pub struct Epoch(pub u64);

impl fmt::Display for Epoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Identifies the states that replicas keep for one reader, such as a backup. It is random.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct PinId(pub u64);

/// Identifies a cluster from its bootstrap on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
#[schemars(inline)]
pub struct ClusterId(#[schemars(with = "String")] pub Uuid);

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Identifies a store: one directory on one disk. A replaced disk, or an emptied directory, is a new store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct StoreId(pub Uuid);

impl fmt::Display for StoreId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// One opening of a store; a process opens its store once. On a disk that keeps what was synced the durable
/// sequence number only rises, so the later of two incarnations has the higher one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Incarnation {
    /// Random for each opening, so that the incarnations of two copies of one directory differ.
    pub id: u64,
    /// The store's durable sequence number right after it was opened.
    pub durable_seq: u64,
}

impl Incarnation {
    /// Returns whether the directory was rolled back to an older state between `earlier` and this
    /// incarnation.
    pub fn is_rolled_back_from(&self, earlier: &Incarnation) -> bool {
        self.id != earlier.id && self.durable_seq <= earlier.durable_seq
    }
}

/// A position on the ring of 2^64 positions, written as 16 hex digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, JsonSchema)]
#[schemars(inline)]
pub struct Position(#[schemars(with = "String", extend("pattern" = "^[0-9a-f]{16}$"))] pub u64);

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// The error for a text that is not a position.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("a position of the ring is 16 hex digits, such as 8000000000000000")]
pub struct InvalidPosition;

impl FromStr for Position {
    type Err = InvalidPosition;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let is_hex = text.len() == 16 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        let parsed = is_hex.then(|| u64::from_str_radix(text, 16).ok()).flatten();
        parsed.map(Position).ok_or(InvalidPosition)
    }
}

impl Serialize for Position {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() {
            serializer.collect_str(self)
        } else {
            self.0.serialize(serializer)
        }
    }
}

impl<'de> Deserialize<'de> for Position {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if !deserializer.is_human_readable() {
            return u64::deserialize(deserializer).map(Position);
        }
        let text = String::deserialize(deserializer)?;
        u64::from_str_radix(&text, 16).map(Position).map_err(serde::de::Error::custom)
    }
}

/// An arc `[start, end)` of the ring. An end of zero is the end of the ring.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Arc", extend("required" = [], "additionalProperties" = true))]
pub struct KeyRange {
    /// The first position.
    #[schemars(with = "String")]
    pub start: Position,
    /// The first position after the arc.
    #[schemars(with = "String")]
    pub end: Position,
}

impl KeyRange {
    /// The whole ring.
    pub const FULL: KeyRange = KeyRange { start: Position(0), end: Position(0) };

    /// Returns whether the arc contains a position.
    pub fn contains(&self, position: Position) -> bool {
        self.start <= position && self.is_before_end(position)
    }

    /// Returns whether the arc contains all of another arc.
    pub fn covers(&self, other: &KeyRange) -> bool {
        self.contains(other.start) && self.last() >= other.last()
    }

    /// Returns the positions that are in both arcs, if there are any.
    pub fn intersect(&self, other: &KeyRange) -> Option<KeyRange> {
        let (start, last) = (self.start.max(other.start), self.last().min(other.last()));
        (start <= last).then_some(KeyRange { start, end: Position(last.0.wrapping_add(1)) })
    }

    /// Returns whether a position lies before the arc's end.
    pub fn is_before_end(&self, position: Position) -> bool {
        position <= self.last()
    }

    /// Returns the first position of the upper half; for an arc of one position, that position.
    pub fn middle(&self) -> Position {
        let half = self.last().0.wrapping_sub(self.start.0) / 2 + u64::from(self.start != self.last());
        Position(self.start.0.wrapping_add(half))
    }

    /// Returns the last position.
    pub fn last(&self) -> Position {
        Position(self.end.0.wrapping_sub(1))
    }
}

/// A worker's id: the content of the file `id` in its directory, 1 to 64 characters of `A-Z a-z 0-9 . _ -`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "String", into = "String")]
#[schemars(inline, extend("pattern" = WorkerId::pattern()))]
pub struct WorkerId(String);

impl WorkerId {
    /// Maximum length of a worker id, in bytes.
    pub const MAX_LEN: usize = 64;

    /// Returns a regular expression that matches exactly the valid ids.
    pub fn pattern() -> String {
        format!("^[A-Za-z0-9._-]{{1,{}}}$", Self::MAX_LEN)
    }

    /// Returns the id as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for WorkerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The error for a text that is not a worker id.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("a worker id is 1 to {max} characters of A-Z a-z 0-9 . _ -", max = WorkerId::MAX_LEN)]
pub struct InvalidWorkerId;

impl FromStr for WorkerId {
    type Err = InvalidWorkerId;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Self::try_from(text.to_owned())
    }
}

impl TryFrom<String> for WorkerId {
    type Error = InvalidWorkerId;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let allowed = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'_' | b'-');
        if (1..=Self::MAX_LEN).contains(&text.len()) && text.bytes().all(allowed) {
            Ok(Self(text))
        } else {
            Err(InvalidWorkerId)
        }
    }
}

impl From<WorkerId> for String {
    fn from(id: WorkerId) -> Self {
        id.0
    }
}
