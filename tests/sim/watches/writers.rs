//! Clients that put and delete the watched cells: alone and in transactions, with TTLs and with leases.

use quoring::{
    cluster::router::{
        across::batch::write_results,
        leases::{LeaseId, attach},
    },
    tools::check::{appends::Ending, watches},
};
use quoring_api::{
    command::{Action, Command, OpResult, RowOp, Value, Write, WriteResult},
    error::{Error, Outcome},
};
use rand::{RngExt as _, rngs::StdRng, seq::IndexedRandom as _};

use super::{
    leases,
    script::{Caller, failure},
};
use crate::transactions::requests::{applied, op, transact};

pub(crate) const TABLE: &str = "watched";

/// No name begins with another one, so the judge can take the watch of a row for that of a prefix.
pub(super) const ROWS: [&str; 10] = ["a/0", "a/1", "a/2", "a/3", "a/4", "a/5", "a/6", "b/0", "b/1", "b/2"];

const COLUMNS: [&str; 2] = ["x", "y"];

/// The beginning of the values that a lease owns.
pub(super) const LEASED: &str = "leased";

/// The longest TTL of a cell, ms.
const LONGEST_TTL_MS: u64 = 600;

/// What a request does with one cell.
#[derive(Clone)]
struct Edit {
    row: &'static str,
    column: &'static str,
    /// `None` deletes the cell.
    value: Option<String>,
    ttl_ms: Option<u64>,
    lease: Option<LeaseId>,
}

impl Edit {
    /// Returns the operations, each with its row. The first one changes the cell.
    fn ops(&self) -> Vec<(String, RowOp)> {
        let column = self.column.into();
        let action = match self.value.clone() {
            Some(text) => {
                let value = Value { bytes: text.into(), content_type: None, ttl_ms: self.ttl_ms };
                Action::Put { column, value }
            }
            None => Action::Delete { column },
        };
        let attached = self.lease.iter().map(|lease| attach(lease, [TABLE, self.row, self.column]));
        let attached = attached.flat_map(|it| [it.check, it.enrol, it.own]);
        [(self.row.to_owned(), op(TABLE, action))].into_iter().chain(attached).collect()
    }
}

pub(super) struct Writer {
    number: u64,
    rng: StdRng,
    values: u64,
    /// The lease for further cells. Nobody renews it.
    lease: Option<LeaseId>,
    pub(super) writes: Vec<watches::Write>,
}

impl Writer {
    pub(super) fn new(seed: u64, number: u64) -> Self {
        Self {
            number,
            rng: crate::rng(seed, "watched writer", number),
            values: 0,
            lease: None,
            writes: Vec::new(),
        }
    }

    /// Writes until the run ends, about once in `beat_ms`.
    pub(super) async fn run(&mut self, caller: &Caller, beat_ms: u64) {
        while caller.next_turn(self.rng.random_range(1..=2 * beat_ms)).await {
            // The history has the outcome.
            let _ = self.turn(caller).await;
        }
    }

    pub(super) async fn turn(&mut self, caller: &Caller) -> Result<(), Error> {
        let is_leased = self.rng.random_bool(0.15);
        if is_leased && self.lease.is_none() {
            self.lease = Some(leases::grant(caller, &mut self.rng).await?);
        }
        let (count, mut edits) = (if self.rng.random_bool(0.25) { 3 } else { 1 }, Vec::new());
        for row in ROWS.sample(&mut self.rng, count).copied().collect::<Vec<_>>() {
            let count = self.rng.random_range(1..=COLUMNS.len());
            for column in COLUMNS.sample(&mut self.rng, count).copied().collect::<Vec<_>>() {
                edits.push(self.choose(row, column, is_leased));
            }
        }
        let is_applied = self.write(caller, &edits).await?;
        if !is_applied && !is_leased {
            caller.judge(&Error::Invalid("a write without a condition is rejected".into()));
        }
        if is_leased && let Some(lease) = self.lease.take_if(|_| !is_applied || self.rng.random_bool(0.2)) {
            // A lease that has expired is left to the leader of its shard.
            if is_applied {
                leases::revoke(caller, &lease).await?;
            }
        }
        Ok(())
    }

    fn choose(&mut self, row: &'static str, column: &'static str, is_leased: bool) -> Edit {
        self.values += 1;
        let value = format!("{}-{}", self.number, self.values);
        let put = Edit { row, column, value: Some(value.clone()), ttl_ms: None, lease: None };
        match self.rng.random_range(0..10) {
            _ if is_leased => {
                Edit { value: Some(format!("{LEASED}-{value}")), lease: self.lease.clone(), ..put }
            }
            0 | 1 => Edit { value: None, ..put },
            2 | 3 => Edit { ttl_ms: Some(self.rng.random_range(1..=LONGEST_TTL_MS)), ..put },
            _ => put,
        }
    }

    /// Sends one request, and records it. Returns false if a condition has failed.
    async fn write(&mut self, caller: &Caller, edits: &[Edit]) -> Result<bool, Error> {
        let mut writes = Vec::new();
        // Where the result of each edit will be.
        let places: Vec<_> = edits.iter().map(|edit| add_ops(&mut writes, edit.ops())[0]).collect();
        let called = caller.called();
        let told = caller.call(|router, deadline| async move {
            let written = if writes.len() == 1 {
                let reply = router.write(Command { writes, idempotency_key: None }, deadline).await?;
                write_results(reply, 1).map_err(failure)?
            } else {
                transact(&router, writes, None, deadline).await?.results
            };
            Ok(applied(&written)?.is_some().then_some(written))
        });
        let told = told.await;
        for (edit, (row, op)) in edits.iter().zip(places) {
            let (ending, version) = match told.as_ref().map(|written| written.as_ref().map(|it| &it[row])) {
                Ok(Some(WriteResult::Applied { version, results }))
                    if results[op] != OpResult::Deleted(0) =>
                {
                    (Ending::Ok, Some(*version))
                }
                Err(error) if error.outcome() == Outcome::Unknown => (Ending::Unknown, None),
                _ => continue,
            };
            let write = watches::Write {
                row: edit.row.into(),
                column: edit.column.into(),
                value: edit.value.clone(),
                may_expire: edit.ttl_ms.is_some(),
                ending,
                version,
                called,
                returned: caller.returned(),
            };
            if edit.lease.is_some() {
                let end =
                    watches::Write { value: None, ending: Ending::Unknown, version: None, ..write.clone() };
                self.writes.push(end);
            }
            self.writes.push(write);
        }
        told.map(|written| written.is_some())
    }
}

/// Adds operations to the writes of their rows. Returns for each the index of its write, and its own in that.
pub(super) fn add_ops(
    writes: &mut Vec<Write>,
    ops: impl IntoIterator<Item = (String, RowOp)>,
) -> Vec<(usize, usize)> {
    let add = |(row, op)| {
        let at = writes.iter().position(|write| write.row == row).unwrap_or_else(|| {
            writes.push(Write { row, ops: Vec::new() });
            writes.len() - 1
        });
        writes[at].ops.push(op);
        (at, writes[at].ops.len() - 1)
    };
    ops.into_iter().map(add).collect()
}
