//! What all parts of a batch share in its reply: the limit on values, and the outcomes of a row that fails.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use quoring_api::error::Error;

use super::{batch_ops::Op, outcome::Outcome, results::ResultMemory};
use crate::{
    http::{
        error::{Kind, Problem},
        limits::MAX_BATCH_REPLY_BYTES,
        routing::request::Call,
    },
    runtime::read_cell::ReadCell,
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
    /// first `get`s that are within the limit.
    pub(super) async fn expect(&mut self, call: &Call, ops: &[Op], rows: &[RowOps]) -> Result<usize, Error> {
        let ops = rows.iter().flat_map(|(_, indexes)| indexes).map(|index| &ops[*index]).collect();
        self.memory.add_stored(call, ops, self.bytes_left.load(Relaxed)).await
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
