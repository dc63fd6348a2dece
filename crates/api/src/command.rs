//! Requests of clients to a shard: commands change the shard and go through its log; queries only read.
//! Plain data with limits; `shard::machine` and `shard::query` define what they do.
//!
//! The encoding (postcard) is part of the log format and the peer protocol: fields are only appended, with
//! a new format version (docs/internals/formats.md).

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use crate::row::{
    Action, Cell, Condition, IdempotencyKey, OpResult, RowOp, ScannedRow, Timestamp, Value, Version, Write,
    WriteResult,
};
use crate::{
    changes::{ChangeQuery, ChangeReply, Scope},
    ids::{Epoch, GroupId, KeyRange, PinId, Position},
    lease::LockState,
    names::{NamePage, NameScan},
    transaction::{Snapshot, Step, StepReply},
};

/// Maximum length of a table, row or column name, in bytes of UTF-8. The minimum is 1.
pub const MAX_NAME_BYTES: usize = 1024;

/// Maximum number of operations in one `POST /batch`.
pub const MAX_BATCH_OPS: usize = 10_000;

/// Maximum body size of one `POST /batch`, in bytes as sent.
pub const MAX_BATCH_BYTES: usize = 32 << 20;

/// Maximum bytes of names and values returned by a command's `Get`s, or by a query for a row.
pub const MAX_READ_BYTES: usize = 64 << 20;

/// Maximum number of cells that one query examines in a row, expired cells included.
pub const MAX_READ_CELLS: usize = 1_000_000;

/// Maximum number of cells that one [`Action::DeleteRow`] removes.
pub const MAX_ROW_CELLS: usize = 100_000;

/// The column that holds the values of the flat keys of `/kv/{key}`.
pub const KV_COLUMN: &str = "value";
/// The table that holds the flat keys of `/kv/{key}`.
pub const KV_TABLE: &str = "kv";

/// The time at which a leader proposed an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EntryTime {
    /// The leader's time.
    pub at: Timestamp,
    /// Whether the clocks of a majority of voters confirmed the time when it was taken. An unconfirmed time
    /// may be only a little later than the last confirmed one.
    pub confirmed: bool,
}

impl From<Timestamp> for EntryTime {
    fn from(at: Timestamp) -> Self {
        Self { at, confirmed: true }
    }
}

/// An entry that a shard's leader proposes. `T` is the type of its texts and `B` of its values: owned, or
/// borrowed from the encoding where the entry is only inspected.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Proposal<T = String, B = Bytes> {
    /// A client's command.
    Command(Command<T, B>),
    /// A split of the shard, proposed by the shard itself because the map calls for it.
    Split(Split),
    /// Sets the shard's time, which is far ahead, back to the time of this entry. Proposed by an operator.
    ResetTime,
    /// Advances the shard's time and reclaims the space of expired cells. Proposed by the leader.
    Maintenance,
    /// Advances the shard's time. Each replica keeps its state at the end of this entry for a while.
    Pin(PinId),
    /// The first entry after the shard has lost its majority, and perhaps a part of its history.
    Recover {
        /// Versions go on from this one.
        version: Version,
        /// The shard keeps no more than this arc: the lost history may have split it.
        key_range: KeyRange,
    },
    /// A part of a backup, for the shard that has all of this arc.
    Import(KeyRange, Import),
    /// A step of a merge.
    Merge(MergeStep),
    /// Switches the shard's name index on, and builds or sweeps a part of it. Proposed by the leader.
    BuildIndex,
    /// A step of a transaction.
    Step(Step<T, B>),
    /// Has the shard log the changes of some rows for a while, or for longer.
    Subscribe(Scope),
}

/// What a restore gives a shard; `shard::import` has the encoding of the chunks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Import {
    /// A chunk of cells.
    Cells(Bytes),
    /// A chunk of idempotency records.
    Answers(Bytes),
    /// The end: the version to count on from.
    Seal(Version),
    /// A chunk of the intents, the commit records and the refusal mark of a merge's source.
    Transactions(Bytes),
    /// A part of the subscriptions and the change log of a merge's sources.
    History(Bytes),
}

/// Moves the upper part of a shard's arc, with all data in it, to a new shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Split {
    /// The new shard.
    pub child: GroupId,
    /// The start of the new shard's arc, which ends where the parent's arc ended.
    pub at: Position,
    /// The parent's arc before the split, for a parent that was never split and does not know its arc.
    pub key_range: KeyRange,
}

/// One change of a shard. All writes of a command belong to the same shard; each write is atomic on its
/// own. `T` and `B` are those of [`Proposal`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Command<T = String, B = Bytes> {
    /// The writes, applied in order.
    pub writes: Vec<Write<T, B>>,
    /// Identifies the request if the client may repeat it.
    pub idempotency_key: Option<IdempotencyKey>,
}

/// The reply to a [`Command`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// The results, one per [`Write`], in order.
    Done(Vec<WriteResult>),
    /// The idempotency key was already used with a different request. Nothing was applied.
    KeyReused,
    /// A row of the command is no longer in the shard's arc, or the shard is frozen. Nothing was applied.
    WrongShard,
    /// The reply to a [`Split`]: true if this entry split the shard, false if it was split before or cannot
    /// be.
    Split(bool),
    /// The reply to [`Proposal::ResetTime`]: how far the time was set back, in milliseconds.
    TimeReset(u64),
    /// The reply to an [`Import`]: false if it is malformed, or the shard is sealed.
    Imported(bool),
    /// A transaction has locked a row of the command or step. Nothing was applied.
    Locked,
    /// The reply to a [`Step`].
    Step(StepReply),
    /// The reply to [`Proposal::Subscribe`]: false if the shard has no room for the subscription.
    Subscribed(bool),
}

/// A read of one shard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Query {
    /// One cell.
    Cell {
        /// Its table.
        table: String,
        /// Its row.
        row: String,
        /// Its column.
        column: String,
    },
    /// All cells of a row in a table.
    Row {
        /// Its table.
        table: String,
        /// The row.
        row: String,
    },
    /// Whether the table has a cell in this shard.
    HasTable {
        /// The table.
        table: String,
    },
    /// The tables that have a cell in this shard, in order.
    Tables {
        /// Only tables after this name.
        after: Option<String>,
        /// Maximum number of tables to return.
        limit: u32,
    },
    /// Rows of a table in ring order, from within this shard.
    Scan(Scan),
    /// Some columns of a row, in order.
    Columns(Columns),
    /// The stored bytes of some rows within this shard, page by page.
    Usage {
        /// The rows; one that is in several sets counts once.
        rows: Vec<RowSet>,
        /// The previous page's [`Usage::next`]; empty for the first page.
        from: Vec<u8>,
    },
    /// Rows of a table in the order of their names, from within this shard.
    Names(NameScan),
    /// The rows of a transaction that has only `Get`s and `Check`s.
    Snapshot(Vec<Write>),
    /// A page of the change log.
    Changes(Box<ChangeQuery>),
    /// A lock.
    Lock {
        /// Its row.
        row: String,
        /// The lease whose place is wanted.
        lease: Option<String>,
    },
}

/// Rows, selected by their names.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RowSet {
    /// The tables.
    pub tables: Names,
    /// The rows in each of them.
    pub rows: Names,
}

/// A set of names.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Names {
    /// This name.
    One(String),
    /// All names that begin with this.
    Prefix(String),
}

impl RowSet {
    /// Returns all rows of these tables.
    pub fn all(tables: Names) -> Self {
        Self { tables, rows: Names::Prefix(String::new()) }
    }
}

impl Names {
    /// Returns whether a name is in the set.
    pub fn contains(&self, name: &str) -> bool {
        match self {
            Names::One(one) => one == name,
            Names::Prefix(prefix) => name.starts_with(prefix),
        }
    }
}

/// A page of [`Query::Usage`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    /// The stored bytes found.
    pub bytes: u64,
    /// The work that the page took: the bytes read, and a fixed amount for each cell.
    pub cost: u64,
    /// Where to continue; `None` after the last page.
    pub next: Option<Vec<u8>>,
}

/// Reads a page of a row, for rows that are too large to read at once.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Columns {
    /// The table.
    pub table: String,
    /// The row.
    pub row: String,
    /// Only columns after this one.
    pub after: Option<String>,
    /// Whether to return values, or only names and versions.
    pub values: bool,
    /// Maximum number of columns to return.
    pub limit: u32,
    /// Maximum bytes of names and values to return; at least one column is returned.
    pub max_bytes: u32,
}

/// Reads a page of a table within one shard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scan {
    /// The table.
    pub table: String,
    /// Only rows with this prefix; empty for all.
    pub prefix: String,
    /// Only rows from this name on.
    pub from: Option<String>,
    /// Only rows before this name.
    pub to: Option<String>,
    /// Only rows after this place in ring order: position and name of the last row already seen.
    pub after: Option<(u64, String)>,
    /// Only this column of each row; rows without it are skipped.
    pub column: Option<String>,
    /// Whether to return values, or only names and versions.
    pub values: bool,
    /// Maximum number of rows to return.
    pub limit: u32,
    /// Maximum bytes of names and values to return; at least one row is returned.
    pub max_bytes: u32,
}

/// The result of a [`Query`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum QueryResult {
    /// The requested cell.
    Cell(Cell),
    /// The requested row: at least one column, in order.
    Row(Vec<(String, Cell)>),
    /// The requested cell or row does not exist.
    Missing(Missing),
    /// The row is larger than [`MAX_READ_BYTES`] or [`MAX_READ_CELLS`]: ask for [`Columns`].
    TooLarge,
    /// Whether the table has a cell here.
    HasTable(bool),
    /// The tables here.
    Tables(Vec<String>),
    /// The rows found, in ring order.
    Rows {
        /// The rows: position, name, columns.
        rows: Vec<ScannedRow>,
        /// Where to continue ([`Scan::after`]); `None` if the shard has no more rows. A page may have few
        /// rows, or none: a query examines a bounded number of cells.
        next: Option<(u64, String)>,
    },
    /// The columns found.
    Columns {
        /// Name and cell, in order.
        columns: Vec<(String, Cell)>,
        /// Where to continue ([`Columns::after`]); `None` if the row has no more columns. A page may have
        /// few columns, or none: a query examines a bounded number of cells.
        next: Option<String>,
    },
    /// The stored bytes found.
    Usage(Usage),
    /// The rows found, in the order of their names.
    Names(NamePage),
    /// The rows of a transaction; `None` if one of them is locked.
    Snapshot(Option<Snapshot>),
    /// The changes found.
    Changes(ChangeReply),
    /// The lock; `None` if it is free.
    Lock(Option<LockState>),
}

/// The outermost of table, row and column that does not exist, as far as one shard knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Missing {
    /// The table has no cell in this shard; it may have one in another.
    Table,
    /// The row has no cell in this table.
    Row,
    /// The row exists, the column does not.
    Column,
}

/// A step of a merge. Each may arrive twice, or late.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum MergeStep {
    /// A source stops serving, for the merge that runs in this epoch.
    Freeze(Epoch),
    /// A source serves again.
    Thaw {
        /// The epoch of the merge that was aborted.
        epoch: Epoch,
        /// Versions go on from this one at least.
        version: u64,
    },
    /// The target takes on the time of a source, before any of its cells.
    Inherit {
        /// The source's time, milliseconds since the Unix epoch.
        time_ms: u64,
        /// How much longer the source would have kept expired cells, milliseconds.
        reclaim_held_ms: u64,
    },
    /// The target has all data, and takes no further import.
    Open {
        /// Its arc.
        key_range: KeyRange,
        /// The last version of any source.
        version: u64,
    },
}

/// Encodes a command as a log entry of a shard, without copying it first.
pub fn encode_command(command: &Command) -> Bytes {
    #[derive(Serialize)]
    enum Borrowed<'a> {
        // Has the same variant index as `Proposal::Command`.
        Command(&'a Command),
    }
    crate::format::encode_plain(&Borrowed::Command(command), &[]).into()
}

#[cfg(test)]
mod tests {
    //! The encoding of commands, queries and their replies, in a shard's log and between nodes.

    use super::*;
    use crate::{
        fixed_bytes::{check_message, check_variants},
        update::{Refusal, Update},
    };

    const CELL: &str = "ac02 | 01 | 01 02 | 01 03 'a/b' | 02 'xy'";

    fn cell() -> Cell {
        Cell {
            version: 300,
            written_at: Timestamp(1),
            expires_at: Some(Timestamp(2)),
            content_type: Some("a/b".into()),
            bytes: Bytes::from_static(b"xy"),
        }
    }

    #[test]
    fn commands_have_fixed_bytes() {
        let key_range = KeyRange { start: Position(4), end: Position(5) };
        check_variants::<Proposal>(&[
            (Proposal::Command(Command { writes: Vec::new(), idempotency_key: None }), "00 | 00 | 00"),
            (
                Proposal::Split(Split { child: GroupId(2), at: Position(3), key_range }),
                "01 | 02 | 03 | 04 05",
            ),
            (Proposal::ResetTime, "02"),
            (Proposal::Maintenance, "03"),
            (Proposal::Pin(PinId(300)), "04 | ac02"),
            (Proposal::Recover { version: 300, key_range: KeyRange::FULL }, "05 | ac02 | 00 00"),
            (Proposal::Import(KeyRange::FULL, Import::Seal(3)), "06 | 00 00 | 02 03"),
            (Proposal::Merge(MergeStep::Freeze(crate::ids::Epoch(3))), "07 | 00 03"),
            (Proposal::BuildIndex, "08"),
            (Proposal::Step(Step::Forget(Vec::new())), "09 | 04 00"),
            (Proposal::Subscribe(Scope { table: "t".into(), prefix: "p".into() }), "0a | 01 't' | 01 'p'"),
        ]);
        let op = RowOp { table: "t".into(), action: Action::DeleteRow, condition: Condition::Exists };
        let command = Command {
            writes: vec![Write { row: "r".into(), ops: vec![op] }],
            idempotency_key: Some(IdempotencyKey { key: 1, fingerprint: 300 }),
        };
        check_message::<Command>(&command, "01 | 01 'r' | 01 | 01 't' | 03 | 01 | 01 01 ac02");
        let value =
            Value { bytes: Bytes::from_static(b"xy"), content_type: Some("a/b".into()), ttl_ms: Some(300) };
        let change = crate::update::Change::Append(Bytes::new());
        let update = Update { change, content_type: None, ttl_ms: None, max_value_bytes: 7 };
        check_variants::<Action>(&[
            (Action::Get { column: "c".into() }, "00 | 01 'c'"),
            (Action::Put { column: "c".into(), value }, "01 | 01 'c' | 02 'xy' | 01 03 'a/b' | 01 ac02"),
            (Action::Delete { column: "c".into() }, "02 | 01 'c'"),
            (Action::DeleteRow, "03"),
            (Action::Touch { column: "c".into(), ttl_ms: Some(300) }, "04 | 01 'c' | 01 ac02"),
            (Action::LimitGrowth { bytes: 300 }, "05 | ac02"),
            (Action::Update { column: "c".into(), update }, "06 | 01 'c' | 01 00 | 00 | 00 | 07"),
            (Action::Check { column: "c".into(), value: Some("xy".into()) }, "07 | 01 'c' | 01 02 'xy'"),
            (Action::Lease(Box::new(crate::lease::LeaseOp::Evict(7))), "08 | 06 07"),
        ]);
        check_variants(&[
            (Condition::Always, "00"),
            (Condition::Exists, "01"),
            (Condition::Absent, "02"),
            (Condition::VersionIn(vec![3, 300]), "03 | 02 | 03 ac02"),
            (Condition::VersionNotIn(vec![3]), "04 | 01 | 03"),
        ]);
    }

    #[test]
    fn replies_have_fixed_bytes() {
        check_variants(&[
            (Reply::Done(vec![WriteResult::TooLarge]), "00 | 01 | 02"),
            (Reply::KeyReused, "01"),
            (Reply::WrongShard, "02"),
            (Reply::Split(true), "03 | 01"),
            (Reply::TimeReset(300), "04 | ac02"),
            (Reply::Imported(true), "05 | 01"),
            (Reply::Locked, "06"),
            (Reply::Step(StepReply::Done), "07 | 06"),
            (Reply::Subscribed(true), "08 | 01"),
        ]);
        check_variants(&[
            (WriteResult::Applied { version: 300, results: vec![OpResult::Put] }, "00 | ac02 | 01 | 00"),
            (WriteResult::Failed { op: 1, current: Some(300) }, "01 | 01 | 01 ac02"),
            (WriteResult::TooLarge, "02"),
            (WriteResult::OverQuota, "03"),
            (WriteResult::Refused { op: 1, why: Refusal::BelowMin }, "04 | 01 | 02"),
            (WriteResult::Skipped, "05"),
        ]);
        check_variants(&[
            (OpResult::Put, "00"),
            (OpResult::Deleted(300), "01 | ac02"),
            (OpResult::Got(Some(cell())), &format!("02 | 01 {CELL}")),
            (OpResult::Touched(Some(300)), "03 | 01 ac02"),
            (OpResult::Added(-2), "04 | 03"),
            (OpResult::Checked, "05"),
            (OpResult::Lease(crate::lease::LeaseResult::Done), "06 | 00"),
        ]);
    }

    #[test]
    fn queries_have_fixed_bytes() {
        let (table, row, column) = (|| "t".to_owned(), || "r".to_owned(), || "c".to_owned());
        let scan = Scan {
            table: table(),
            prefix: "p".into(),
            from: Some("f".into()),
            to: Some("g".into()),
            after: Some((300, "a".into())),
            column: Some(column()),
            values: true,
            limit: 6,
            max_bytes: 7,
        };
        let columns = Columns {
            table: table(),
            row: row(),
            after: Some("a".into()),
            values: true,
            limit: 6,
            max_bytes: 7,
        };
        let changes = ChangeQuery {
            scope: Scope { table: table(), prefix: "p".into() },
            prefix: "pq".into(),
            key_range: KeyRange { start: Position(4), end: Position(5) },
            after: Some(vec![(Position(2), 3)]),
            max_bytes: 6,
            spare_ms: Some(7),
        };
        check_variants(&[
            (Query::Cell { table: table(), row: row(), column: column() }, "00 | 01 't' | 01 'r' | 01 'c'"),
            (Query::Row { table: table(), row: row() }, "01 | 01 't' | 01 'r'"),
            (Query::HasTable { table: table() }, "02 | 01 't'"),
            (Query::Tables { after: Some("a".into()), limit: 300 }, "03 | 01 01 'a' | ac02"),
            (
                Query::Scan(scan),
                "04 | 01 't' | 01 'p' | 01 01 'f' | 01 01 'g' | 01 ac02 01 'a' | 01 01 'c' | 01 | 06 | 07",
            ),
            (Query::Columns(columns), "05 | 01 't' | 01 'r' | 01 01 'a' | 01 | 06 | 07"),
            (
                Query::Usage { rows: vec![RowSet::all(Names::One(table()))], from: vec![7] },
                "06 | 01 | 00 01 't' | 01 00 | 01 07",
            ),
            (Query::Names(crate::names::tests::scan()), &format!("07 | {}", crate::names::tests::SCAN)),
            (Query::Snapshot(vec![Write { row: row(), ops: Vec::new() }]), "08 | 01 | 01 'r' 00"),
            (
                Query::Changes(Box::new(changes)),
                "09 | 01 't' 01 'p' | 02 'pq' | 04 05 | 01 01 02 03 | 06 | 01 07",
            ),
            (Query::Lock { row: row(), lease: Some("l".into()) }, "0a | 01 'r' | 01 01 'l'"),
        ]);
    }

    #[test]
    fn query_results_have_fixed_bytes() {
        let cells = || vec![("c".to_owned(), cell())];
        let row = ScannedRow { position: 300, row: "r".into(), columns: cells(), too_large: true };
        let (rows, columns) = (vec![row], cells());
        let evaluated =
            crate::transaction::Evaluated { results: vec![WriteResult::Skipped], size: Default::default() };
        let snapshot = Snapshot { evaluated, fingerprint: 7 };
        let lock = LockState { holder: "l".into(), token: 300, text: "x".into(), waiting: 2, ahead: Some(1) };
        check_variants(&[
            (QueryResult::Cell(cell()), &format!("00 | {CELL}")),
            (QueryResult::Row(cells()), &format!("01 | 01 | 01 'c' {CELL}")),
            (QueryResult::Missing(Missing::Column), "02 | 02"),
            (QueryResult::TooLarge, "03"),
            (QueryResult::HasTable(true), "04 | 01"),
            (QueryResult::Tables(vec!["t".into()]), "05 | 01 | 01 't'"),
            (
                QueryResult::Rows { rows, next: Some((5, "s".into())) },
                &format!("06 | 01 | ac02 | 01 'r' | 01 | 01 'c' {CELL} | 01 | 01 05 01 's'"),
            ),
            (
                QueryResult::Columns { columns, next: Some("d".into()) },
                &format!("07 | 01 | 01 'c' {CELL} | 01 01 'd'"),
            ),
            (
                QueryResult::Usage(Usage { bytes: 300, cost: 5, next: Some(vec![7]) }),
                "08 | ac02 | 05 | 01 01 07",
            ),
            (QueryResult::Names(crate::names::tests::page()), &format!("09 | {}", crate::names::tests::PAGE)),
            (QueryResult::Snapshot(Some(snapshot)), "0a | 01 | 01 05 | 00 00 | 07"),
            (QueryResult::Changes(ChangeReply::Lost), "0b | 01"),
            (QueryResult::Lock(Some(lock)), "0c | 01 | 01 'l' | ac02 | 01 'x' | 02 | 01 01"),
        ]);
        check_variants(&[(Missing::Table, "00"), (Missing::Row, "01"), (Missing::Column, "02")]);
    }
}
