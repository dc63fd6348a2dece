//! Operations on a register, and the answers that a correct register gives.

use std::fmt;

use quoring_api::command::{Condition, Version};
use serde::Serialize;

/// A value; every write has its own.
pub type Value = u64;

/// Stands for bytes that are no value of any client.
pub(super) const GARBAGE: Value = Value::MAX;

/// The value that a client last saw in a row, with its version; `None` for an empty row.
pub type Seen = Option<(Value, Version)>;

/// An operation of a client on a row.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Op {
    /// A read.
    Get,
    /// An unconditional write.
    Put(Value),
    /// A removal.
    Delete,
    /// A conditional write.
    Swap {
        /// The value to replace (`If-Match`); `None` if there must be none (`If-None-Match: *`).
        expected: Option<Value>,
        /// The value to write.
        new: Value,
    },
}

impl Op {
    /// The number of values that the die of [`Op::choose`] has.
    pub const CHOICES: u32 = 10;

    /// Returns the operation for a roll of a die, and its condition. Half of all operations are reads.
    pub fn choose(roll: u32, seen: Seen, new: Value) -> (Op, Condition) {
        match (roll, seen) {
            (0..=4, _) => (Op::Get, Condition::Always),
            (5, _) => (Op::Delete, Condition::Always),
            (6 | 7, Some((value, version))) => {
                (Op::Swap { expected: Some(value), new }, Condition::VersionIn(vec![version]))
            }
            (6 | 7, None) => (Op::Swap { expected: None, new }, Condition::Absent),
            _ => (Op::Put(new), Condition::Always),
        }
    }

    /// Returns what an answer shows of the row; `None` if it shows nothing.
    pub fn shows(self, outcome: Outcome, version: Option<Version>) -> Option<Seen> {
        match outcome {
            Outcome::Got(value) => Some(value.zip(version)),
            Outcome::Written | Outcome::Swapped(true) | Outcome::Deleted(_) => {
                Some(self.value().zip(version))
            }
            Outcome::Swapped(false) | Outcome::Unknown | Outcome::Failed => None,
        }
    }

    /// Returns the value that the operation writes.
    pub(super) fn value(self) -> Option<Value> {
        match self {
            Op::Put(new) | Op::Swap { new, .. } => Some(new),
            Op::Get | Op::Delete => None,
        }
    }
}

/// The outcome reported to the client.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    /// The result of a read.
    Got(Option<Value>),
    /// The write was applied, whatever the row held before.
    Written,
    /// Whether there was a value to delete.
    Deleted(bool),
    /// Whether the condition held.
    Swapped(bool),
    /// The operation may have happened, or may yet happen.
    Unknown,
    /// The operation has not happened, and never will.
    Failed,
}

/// The sender and the receiver of a request.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct Origin {
    /// The client's number, from 1 on; 0 for a request that is not one of the concurrent clients'.
    pub client: u32,
    /// The index of the node among the servers.
    pub server: usize,
}

/// An operation, with the moments of its call and its return, in one order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct Entry {
    /// The request.
    pub op: Op,
    /// The answer.
    pub outcome: Outcome,
    /// The moment before the request was sent.
    pub called: u64,
    /// The moment after the answer had arrived, or the client had given up.
    pub returned: u64,
    /// The client and the node.
    #[serde(flatten)]
    pub origin: Origin,
}

impl Entry {
    /// Returns the state after this operation has taken effect at `state`, if it can take effect there.
    pub(super) fn step(&self, state: Option<Value>) -> Option<Option<Value>> {
        match (self.op, self.outcome) {
            (Op::Get, Outcome::Got(value)) => (value == state).then_some(state),
            (Op::Put(_) | Op::Delete, Outcome::Written | Outcome::Unknown) => Some(self.op.value()),
            (Op::Delete, Outcome::Deleted(existed)) => (existed == state.is_some()).then_some(None),
            (Op::Swap { expected, new }, Outcome::Swapped(true) | Outcome::Unknown) => {
                (expected == state).then_some(Some(new))
            }
            (Op::Swap { expected, .. }, Outcome::Swapped(false)) => (expected != state).then_some(state),
            _ => None,
        }
    }

    /// Returns whether the operation took effect between its call and its return.
    pub(super) fn is_answered(&self) -> bool {
        !matches!(self.outcome, Outcome::Unknown | Outcome::Failed)
    }

    /// Returns whether the operation has changed the row, or may change it.
    pub(super) fn may_write(&self) -> bool {
        self.op != Op::Get
            && !matches!(self.outcome, Outcome::Deleted(false) | Outcome::Swapped(false) | Outcome::Failed)
    }

    /// Returns the value that the operation has read, or expects.
    pub(super) fn names(&self) -> Option<Value> {
        match (self.op, self.outcome) {
            (_, Outcome::Got(value)) | (Op::Swap { expected: value, .. }, _) => value,
            _ => None,
        }
    }

    /// Returns the last moment at which the operation can take effect.
    pub(super) fn latest(&self) -> u64 {
        if self.outcome == Outcome::Unknown { u64::MAX } else { self.returned }
    }
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.op {
            Op::Get => f.write_str("read"),
            Op::Put(new) => write!(f, "write {new}"),
            Op::Delete => f.write_str("delete"),
            Op::Swap { expected: Some(old), new } => write!(f, "write {new} if {old}"),
            Op::Swap { expected: None, new } => write!(f, "write {new} if empty"),
        }?;
        let answer = match self.outcome {
            Outcome::Got(Some(GARBAGE)) => "bytes that no client wrote",
            Outcome::Got(Some(value)) => return write!(f, " → {value}"),
            Outcome::Got(None) | Outcome::Deleted(false) => "not found",
            Outcome::Written | Outcome::Swapped(true) => "ok",
            Outcome::Deleted(true) => "found a value",
            Outcome::Swapped(false) => "condition failed",
            Outcome::Unknown => "unknown",
            Outcome::Failed => "not applied",
        };
        write!(f, " → {answer}")
    }
}

/// Formats a moment as seconds.
pub(super) fn seconds(moment: u64) -> String {
    format!("{}.{:06}", moment / 1_000_000, moment % 1_000_000)
}
