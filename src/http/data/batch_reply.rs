//! What all parts of a batch share in its reply: the limit on values, and the outcomes of a row that fails.
//!
//! The limit refuses only the reads of rows that the batch does not change. A changed row may have lost the
//! values that it read, so they are always sent. Memory bounds those: a row gets it before it runs, or fails
//! as a whole. Refusing it by its size instead would deny a repeat its first results if the row had grown.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use quoring_api::command::MAX_READ_BYTES;

use super::{
    batch_ops::{Op, OpKind},
    outcome::Outcome,
    results::ResultMemory,
};
use crate::{
    cluster::router::across::batch,
    http::{
        error::{Kind, Problem},
        limits::MAX_BATCH_REPLY_BYTES,
        routing::request::Call,
    },
    runtime::{memory::budgets::RESPONSE_BUDGET, read_cell::ReadCell},
};

/// A row, and the indexes of its operations.
pub(super) type RowOps = (String, Vec<usize>);

/// The limit on the values in the reply, and the memory for some of them.
pub(super) struct ReplyBudget<'a> {
    /// All parts of the batch share it.
    pub(super) bytes_left: &'a AtomicUsize,
    pub(super) memory: ResultMemory,
}

impl ReplyBudget<'_> {
    /// Reserves memory for the values of rows that are about to go through a log. Returns the number of the
    /// first `get`s of unchanged rows that are within the limit.
    pub(super) async fn expect(
        &mut self,
        call: &Call,
        ops: &[Op],
        rows: &[RowOps],
    ) -> Result<usize, Problem> {
        let (mut changed, mut of_changed, mut of_others) = (Vec::new(), Vec::new(), Vec::new());
        for (row, indexes) in rows {
            let gets = indexes.iter().map(|index| &ops[*index]).filter(|op| op.kind == OpKind::Get);
            if !has_changes(ops, indexes) {
                of_others.extend(gets);
            } else if gets.clone().next().is_some() {
                changed.push(row.as_str());
                of_changed.extend(gets);
            }
        }
        if !changed.is_empty() {
            // A shard refuses the rows whose reads exceed its own limit, before it changes them.
            let shards = batch::by_shard(call.backend(), &changed, &Vec::from_iter(0..changed.len()));
            let of_shards = shards.map_or(1, |shards| shards.len()) * MAX_READ_BYTES;
            let (gets, most_bytes) = (of_changed.len(), of_shards.min(max_changed_read_bytes()));
            if self.memory.add_stored(call, of_changed, most_bytes).await? < gets && most_bytes < of_shards {
                // Clients would take a 409 for the recorded verdict on an earlier attempt with this key.
                return Err(Problem::new(Kind::TooLarge, over_changed_limit()));
            }
        }
        Ok(self.memory.add_stored(call, of_others, self.bytes_left.load(Relaxed)).await?)
    }

    /// Counts the values in the outcomes of rows that went through a log.
    pub(super) fn count_written(
        &self,
        ops: &[Op],
        rows: &[RowOps],
        outcomes: Vec<(usize, Outcome)>,
    ) -> Vec<(usize, Outcome)> {
        let mut is_changed = vec![false; ops.len()];
        for (_, indexes) in rows.iter().filter(|(_, indexes)| has_changes(ops, indexes)) {
            indexes.iter().for_each(|index| is_changed[*index] = true);
        }
        let count = |(at, outcome): (usize, _)| {
            (at, if is_changed[at] { self.spend(outcome) } else { self.count(outcome) })
        };
        outcomes.into_iter().map(count).collect()
    }

    /// Counts the value of an outcome of a changed row, which no limit refuses.
    pub(super) fn spend(&self, outcome: Outcome) -> Outcome {
        let bytes = outcome.read_bytes(|read| read.cell.bytes.len()).unwrap_or(0);
        self.bytes_left.store(self.bytes_left.load(Relaxed).saturating_sub(bytes), Relaxed);
        outcome
    }

    /// Counts the value of an outcome, whose memory is reserved; beyond the limit, the operation fails.
    pub(super) fn count(&self, outcome: Outcome) -> Outcome {
        let Some(bytes) = outcome.read_bytes(|read| read.cell.bytes.len()) else { return outcome };
        let Some(left) = self.bytes_left.load(Relaxed).checked_sub(bytes) else {
            return Outcome::Failed(over_reply_limit());
        };
        // The parts of a batch run in one task.
        self.bytes_left.store(left, Relaxed);
        outcome
    }

    /// Counts the value of an outcome and reserves its memory. Without room, the operation fails.
    pub(super) fn charge(&mut self, outcome: Outcome) -> Outcome {
        let outcome = self.count(outcome);
        let Some(bytes) = outcome.read_bytes(ReadCell::json_bytes) else { return outcome };
        self.memory.add(bytes).map_or_else(|full| Outcome::Failed(full.into()), |()| outcome)
    }
}

/// Returns the most bytes that a batch reads from rows that it changes: the node's memory for responses.
pub(super) fn max_changed_read_bytes() -> usize {
    RESPONSE_BUDGET.bytes().max(MAX_BATCH_REPLY_BYTES)
}

pub(super) fn over_changed_limit() -> String {
    "the values read from the rows that this batch changes exceed the memory for responses; split it".into()
}

/// Returns whether one of the operations with these indexes changes its cell.
fn has_changes(ops: &[Op], indexes: &[usize]) -> bool {
    indexes.iter().any(|index| ops[*index].kind != OpKind::Get)
}

pub(super) fn over_reply_limit() -> Problem {
    Problem::new(
        Kind::TooLarge,
        format!(
            "the values read by one batch exceed {MAX_BATCH_REPLY_BYTES} bytes; read the rest separately"
        ),
    )
}

pub(super) fn fail(outcomes: &mut Vec<(usize, Outcome)>, indexes: Vec<usize>, problem: &Problem) {
    outcomes.extend(indexes.into_iter().map(|index| (index, Outcome::Failed(problem.clone()))));
}

/// Fails the operations on a row because of one of them, `op`, which has this problem.
pub(super) fn blame(outcomes: &mut Vec<(usize, Outcome)>, indexes: Vec<usize>, op: usize, problem: &Problem) {
    let others = match problem.kind {
        Kind::PreconditionFailed => "another operation on this row failed its condition",
        _ => "an update of this row was refused",
    };
    for (at, index) in indexes.into_iter().enumerate() {
        let problem = if at == op { problem.clone() } else { Problem::new(Kind::FailedDependency, others) };
        outcomes.push((index, Outcome::Failed(problem)));
    }
}
