//! A shard's part in a transaction that only reads: a read, and its confirmation. This module is not for
//! programs.
//!
//! The gateway reads all shards. Once it has all answers, it asks each shard whether its part is still as it
//! was read. If all say so, the parts held together at the moment between the two rounds. A part can change
//! in three ways, and the confirmation meets each:
//!
//! - An entry stores or removes a cell. The replica's *journal* has the key of each such cell.
//! - A transaction has committed, and is not resolved here. The confirmation waits for its intent, as any
//!   linearizable read does, and the journal then has the cell.
//! - A cell expires, which takes no write. The [`Ticket`] has the first expiry.
//!
//! For example, a job moves from `jobs/b` in shard B to `jobs/a` in shard A, and back. A reader may find
//! both shards empty, however often it looks, although the range never was. A's journal has `jobs/a`, so A
//! does not confirm that read. A put of `visits/7` is in the journal too, but in no range of the reader.

use quoring_api::{
    command::{Action, Condition, RowOp, Timestamp, Version, Write},
    transaction::Evaluated,
};
use serde::{Deserialize, Serialize};

use super::{
    AnyShard, keys,
    meta::Meta,
    ranges::{Extension, Found, Range},
    view::{Fatal, View},
};

/// Reads rows and ranges at one moment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Read {
    pub writes: Vec<Write>,
    pub extension: Extension,
    /// The bytes of the rows' values that the gateway has memory for.
    pub max_bytes: u64,
    /// Whether a confirmation will follow.
    pub needs_ticket: bool,
}

impl Read {
    /// Returns whether its answer counts only with a confirmation, so that it needs no read barrier itself.
    ///
    /// The confirmation has a barrier, and shows that nothing has changed since the state that was read,
    /// however old that was. For example, a deposed leader reads 100 in `ann`, which has 70 by now. The new
    /// leader has another journal, and refuses the ticket. If the old leader is elected again, its journal
    /// has `ann`. In contrast, a failed condition ends a transaction at once, so it needs the barrier.
    pub fn is_tentative(&self) -> bool {
        let only_gets =
            |op: &RowOp| matches!(op.action, Action::Get { .. }) && op.condition == Condition::Always;
        self.needs_ticket
            && self.writes.iter().flat_map(|write| &write.ops).all(only_gets)
            && self.extension.ranges.iter().all(Range::is_list)
    }
}

/// The answer to a [`Read`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    Read(Evaluated, Found, Ticket),
    /// Another transaction is in the way, or the shard has not begun the indexes of ranges.
    Locked,
    /// The values exceed [`Read::max_bytes`].
    Large,
}

/// What a shard needs to confirm a read.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ticket {
    pub place: Option<JournalPlace>,
    pub first_expiry: Option<Timestamp>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct JournalPlace {
    /// The id of the replica's journal.
    pub id: u64,
    /// The number of its entries that the read is known to show.
    pub shown: u64,
}

/// Asks whether some cells are as they were read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Confirm {
    pub ticket: Ticket,
    /// The row, the table and the column of each cell, in ascending order.
    pub cells: Vec<[String; 3]>,
    pub ranges: Vec<Range>,
}

impl Confirm {
    pub fn new(ticket: Ticket, writes: &[Write], ranges: Vec<Range>) -> Self {
        let mut cells = Vec::new();
        for Write { row, ops } in writes {
            for op in ops {
                if let Action::Get { column } | Action::Check { column, .. } = &op.action {
                    cells.push([row, &op.table, column].map(String::clone));
                }
            }
        }
        cells.sort_unstable();
        cells.dedup();
        Self { ticket, cells, ranges }
    }

    /// Returns whether the read may depend on the cell with this key.
    pub fn covers(&self, key: &[u8]) -> bool {
        let Ok(name) = keys::read_cell(key) else { return true };
        let is_in = |range: &Range| {
            range.table == name.table
                && range.read_names().contains(&name.row)
                && range.column.as_deref().is_none_or(|only| only == name.column)
        };
        let place = [&*name.row, &*name.table, name.column];
        self.cells.binary_search_by(|cell| cell.each_ref().map(String::as_str).cmp(&place)).is_ok()
            || self.ranges.iter().any(is_in)
    }

    /// Returns whether no cell of the read has expired, and the version counter. Nobody sees a cell expired
    /// before the shard's time says so.
    pub(crate) fn is_unexpired(&self, view: &impl View, shard: AnyShard) -> Result<(bool, Version), Fatal> {
        let meta = Meta::read(view, shard)?;
        Ok((self.ticket.first_expiry.is_none_or(|at| meta.last_time < at), meta.version))
    }
}

/// Returns whether the journal has to keep a key that an entry writes. No transaction reads a keyspace.
pub fn is_journaled(key: &[u8]) -> bool {
    keys::is_cell(key) && keys::is_indexed(key)
}

#[cfg(test)]
mod tests {
    use quoring_api::{format::encode_plain, ids::Position, names::NameRange, transaction::Size};

    use super::*;
    use crate::{
        fixed_bytes::{check, check_variants},
        shard::ranges::Purpose,
    };

    #[test]
    fn reads_have_fixed_bytes() {
        let read =
            Read { writes: Vec::new(), extension: Extension::default(), max_bytes: 5, needs_ticket: true };
        check(&encode_plain(&read, &[]), "00 | 00*9 | 05 01");
        let ticket =
            Ticket { place: Some(JournalPlace { id: 2, shown: 3 }), first_expiry: Some(Timestamp(4)) };
        let confirm = Confirm { ticket, cells: vec![["r", "t", "d"].map(String::from)], ranges: Vec::new() };
        check(&encode_plain(&confirm, &[]), "01 02 03 01 04 | 01 01 'r' 01 't' 01 'd' | 00");
        let evaluated = Evaluated { results: Vec::new(), size: Size::default() };
        check_variants(&[
            (Answer::Read(evaluated, Found::TooLarge, ticket), "00 | 00 00 00 | 02 | 01 02 03 01 04"),
            (Answer::Locked, "01"),
            (Answer::Large, "02"),
        ]);
    }

    #[test]
    fn a_read_that_may_decide_alone_is_not_tentative() {
        let is_tentative = |(condition, purpose, needs_ticket)| {
            let get = RowOp { table: "t".into(), condition, action: Action::Get { column: "c".into() } };
            let ranges = vec![Range::new("t".into(), None, NameRange::of_prefix("a"), purpose)];
            let writes = vec![Write { row: "r".into(), ops: vec![get] }];
            Read {
                writes,
                extension: Extension { ranges, ..Extension::default() },
                max_bytes: 0,
                needs_ticket,
            }
            .is_tentative()
        };
        let reads = [
            (Condition::Always, Purpose::Values, true),
            (Condition::Always, Purpose::Values, false),
            (Condition::Exists, Purpose::Values, true),
            (Condition::Always, Purpose::Exists(false), true),
        ];
        assert_eq!(reads.map(is_tentative), [true, false, false, false]);
    }

    #[test]
    fn a_read_depends_only_on_its_rows_and_ranges() {
        let ranges =
            vec![Range::new("t".into(), Some("c".into()), NameRange::of_prefix("a"), Purpose::Values)];
        let confirm =
            Confirm { ticket: Ticket::default(), cells: vec![["r", "t", "d"].map(String::from)], ranges };
        let covers = |(table, row, column)| confirm.covers(&keys::cell(table, Position(0), row, column));
        assert_eq!([("t", "ab", "c"), ("t", "r", "d")].map(covers), [true; 2]);
        assert_eq!(
            [("u", "ab", "c"), ("t", "b", "c"), ("t", "ab", "d"), ("t", "r", "c")].map(covers),
            [false; 4]
        );
    }
}
