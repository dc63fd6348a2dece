//! What writers and watchers record, and what can be wrong with it. Moments are numbers of one clock.

use std::{fmt, ops::RangeInclusive};

pub use quoring_api::bodies::watch::ChangeKind;
use serde::Serialize;

use crate::tools::check::appends::Ending;

/// All that has happened to the watched cells of one table, which began empty.
///
/// It must have no change of a TTL alone, and no write that a restore or a recovery has undone.
#[derive(Debug, Clone, Default)]
pub struct History {
    /// All writes, in any order.
    pub writes: Vec<Write>,
    /// All watchers.
    pub watchers: Vec<Watcher>,
    /// A linearizable read of all cells. It is compared with each copy that was synced after it.
    pub data: Option<Data>,
    /// The spans in which something happened that justifies a `reset`.
    pub reset_causes: Vec<RangeInclusive<u64>>,
    /// The age from which a position may be lost; `None` if none gets that old.
    pub position_lifetime: Option<u64>,
}

/// What one request did to one cell. The end of a lease is a delete with an unknown ending.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Write {
    /// The row.
    pub row: String,
    /// The column.
    pub column: String,
    /// The value that was put, or `None` for a delete. Unique values make the judge stricter.
    pub value: Option<String>,
    /// Whether the value may expire within the history.
    pub may_expire: bool,
    /// `Ok` only if the cell has certainly changed: a delete that found nothing has failed.
    pub ending: Ending,
    /// The version of the write, if the answer has told it.
    pub version: Option<u64>,
    /// The moment before it was first sent.
    pub called: u64,
    /// The moment after its last answer.
    pub returned: u64,
}

/// The cells that were present.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Data {
    /// The cells.
    pub cells: Vec<Cell>,
    /// The moment before the first was read.
    pub called: u64,
    /// The moment after the last was read.
    pub returned: u64,
}

/// A cell that is present.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cell {
    /// The row.
    pub row: String,
    /// The column.
    pub column: String,
    /// Its version.
    pub version: u64,
}

/// One watcher, with all its connections.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Watcher {
    /// Its name in a report.
    pub name: String,
    /// It selects all columns of the rows that begin with this.
    pub prefix: String,
    /// What it did and saw, in order, each with its moment. The first is [`Item::Connect`].
    pub items: Vec<(u64, Item)>,
}

/// How a watch begins without a position, and after a `reset`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Start {
    /// With the next change.
    Now,
    /// With every present cell.
    Snapshot,
}

/// A step of a watcher. The moment of a `Connect` is taken before the request, any other after the arrival.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Item {
    /// It asks for a stream or a page.
    Connect {
        /// What the request says.
        start: Start,
        /// Whether it names the last position that it has reached. The changes since then will come again.
        resumes: bool,
    },
    /// It gets a change.
    Change(Change),
    /// It gets the position after all changes so far.
    Position,
    /// It gets `synced`, with its position.
    Synced,
    /// It gets `progress`, with its position.
    Progress,
    /// It gets `reset`, or learns in another way that its position is lost.
    Reset,
}

/// An event about a cell.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    /// What has happened.
    pub kind: ChangeKind,
    /// The row.
    pub row: String,
    /// The column.
    pub column: String,
    /// The version of the write, or the one that expired.
    pub version: u64,
    /// The value of a put, unless it was left out.
    pub value: Option<String>,
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = match self.kind {
            ChangeKind::Put => "put",
            ChangeKind::Delete => "delete",
            ChangeKind::Expire => "expiry",
        };
        write!(f, "the {kind} of {}/{} with version {}", self.row, self.column, self.version)
    }
}

/// The ways in which a watch can break its contract.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Rule {
    /// A change was skipped. A position that was ahead of its events shows as this, once it is resumed.
    Gap,
    /// A change came twice.
    Repeat,
    /// A change came after a later one of its row.
    Disorder,
    /// A position came between the events of one write to a row.
    DividedWrite,
    /// `synced` came before a write that was acknowledged before the request.
    EarlySynced,
    /// A position came before the end of a snapshot.
    EarlyProgress,
    /// Nobody wrote a change, or it is outside the selection.
    Unwritten,
    /// A `reset` has no cause.
    NeedlessReset,
    /// A copy has a part of a write to a row, or differs from the data.
    WrongCopy,
}

/// The first thing that is wrong with what a watcher saw.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Anomaly {
    /// Its kind.
    pub rule: Rule,
    /// The watcher's name.
    pub watcher: String,
    /// The moment of the item that shows it.
    pub at: u64,
    /// What is wrong, as a sentence.
    pub explanation: String,
}

impl fmt::Display for Anomaly {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at {}: {}", self.watcher, self.at, self.explanation)
    }
}
