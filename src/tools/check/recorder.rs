//! Records the operations of all clients and their answers, in one order of calls and returns, and judges
//! them.

use std::{collections::BTreeMap, fmt, time::Instant};

use parking_lot::Mutex;
use serde::Serialize;

use super::{
    history::{Entry, Op, Origin, Outcome},
    search::{Found, IsLate, search},
    shrink::shrink,
};

/// Maximum number of operations shown of a history that could not be shortened.
const MAX_UNSHORTENED: usize = 40;

/// A history being recorded.
#[derive(Debug, Default)]
pub struct Recorder(Mutex<Recorded>);

#[derive(Debug, Default)]
struct Recorded {
    began: Option<Instant>,
    moment: u64,
    counts: Counts,
    rows: BTreeMap<String, Vec<Entry>>,
}

/// Numbers of operations, by their outcome.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct Counts {
    /// Acknowledged changes.
    pub writes: u64,
    /// Other answers about a row: reads, conditions that did not hold, deletes that found nothing.
    pub reads: u64,
    /// Writes that may have been applied.
    pub unknown: u64,
    /// Requests that had no effect.
    pub failed: u64,
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { writes, reads, unknown, failed } = self;
        write!(f, "{writes} writes, {reads} reads, {unknown} unknown, {failed} failed")
    }
}

/// The judgement of a history.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase", tag = "verdict")]
pub enum Verdict {
    /// One register for each row explains all answers.
    Linearizable,
    /// No register explains the answers about a row.
    Violation(Violation),
    /// No violation was found, but that proves too little.
    Inconclusive {
        /// The cause, as a sentence.
        reason: String,
    },
}

/// Answers that contradict each other.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Violation {
    pub row: String,
    /// The operations, in the order of their calls.
    pub offending: Vec<Entry>,
    /// The moment of the first answer that no order explains.
    pub wrong_at: u64,
    /// Whether the operations prove the violation by themselves. If not, they are the last ones before it.
    pub minimal: bool,
}

impl Violation {
    fn new(row: &str, history: &[Entry], stuck: u64, is_late: IsLate<'_>) -> Self {
        let shrunk = shrink(history, stuck, is_late);
        let minimal = shrunk.is_some();
        let (offending, wrong_at) = shrunk.unwrap_or_else(|| {
            let end = history.iter().position(|entry| entry.returned == stuck).map_or(0, |wrong| wrong + 1);
            (history[end.saturating_sub(MAX_UNSHORTENED)..end].to_vec(), stuck)
        });
        Self { row: row.to_owned(), offending, wrong_at, minimal }
    }

    /// Returns whether this operation has the first answer that no order explains.
    pub(super) fn blames(&self, entry: &Entry) -> bool {
        entry.returned == self.wrong_at
    }

    /// Returns a sentence that says what is wrong.
    pub(super) fn explanation(&self) -> String {
        if !self.minimal {
            return "No order explains the marked answer. The checker gave up shortening the history.".into();
        }
        let wrong = self.offending.iter().find(|entry| self.blames(entry));
        let Some(&Entry { outcome: Outcome::Got(value), .. }) = wrong else {
            return "The marked answer does not fit what the row held at any moment of its request.".into();
        };
        let is_source =
            |write: &Entry| write.may_write() && write.op.value() == value && write.called < self.wrong_at;
        match value {
            None => "The marked read found nothing, but the row held a value all the while.".into(),
            Some(value) if self.offending.iter().any(is_source) => {
                format!("The marked read returned {value}, which the row no longer held, or not yet.")
            }
            Some(_) => "The marked read returned a value that no applied write had written.".into(),
        }
    }
}

impl Recorder {
    /// Returns the next moment, in microseconds since the first: later than all before it, on any thread.
    pub fn moment(&self) -> u64 {
        let mut recorded = self.0.lock();
        let elapsed = recorded.began.get_or_insert_with(Instant::now).elapsed().as_micros() as u64;
        recorded.moment = elapsed.max(recorded.moment + 1);
        recorded.moment
    }

    /// Records an operation that returned just now.
    pub fn note(&self, row: &str, op: Op, outcome: Outcome, called: u64) {
        self.note_between(row, op, outcome, called, self.moment());
    }

    /// Records an operation whose outcome was learnt after it had returned.
    pub fn note_between(&self, row: &str, op: Op, outcome: Outcome, called: u64, returned: u64) {
        self.push(row, Entry { op, outcome, called, returned, origin: Origin::default() });
    }

    pub(super) fn push(&self, row: &str, entry: Entry) {
        let Recorded { counts, rows, .. } = &mut *self.0.lock();
        match entry.outcome {
            Outcome::Unknown => counts.unknown += 1,
            Outcome::Failed => counts.failed += 1,
            _ if entry.may_write() => counts.writes += 1,
            _ => counts.reads += 1,
        }
        let history = rows.entry(row.to_owned()).or_default();
        history.insert(history.partition_point(|other| other.called <= entry.called), entry);
    }

    /// Returns the numbers of operations so far.
    pub fn counts(&self) -> Counts {
        self.0.lock().counts
    }

    /// Returns the number of answered operations so far.
    pub fn known_outcomes(&self) -> u64 {
        let counts = self.counts();
        counts.writes + counts.reads
    }

    /// Returns whether a server has answered any operation.
    pub(super) fn has_answered(&self, server: usize) -> bool {
        self.0
            .lock()
            .rows
            .values()
            .flatten()
            .any(|entry| entry.origin.server == server && entry.is_answered())
    }

    /// Returns all operations on a row, in the order of their calls.
    pub(super) fn history(&self, row: &str) -> Vec<Entry> {
        self.0.lock().rows.get(row).cloned().unwrap_or_default()
    }

    /// Checks every row. Of several violations, it returns the shortest.
    pub(super) fn judge(&self, is_late: IsLate<'_>) -> Verdict {
        let (mut verdict, mut violations) = (Verdict::Linearizable, Vec::new());
        for (row, history) in &self.0.lock().rows {
            match search(history, is_late) {
                Found::Linearizable => {}
                Found::Stuck(moment) => violations.push(Violation::new(row, history, moment, is_late)),
                Found::TooHard => {
                    let reason = format!("the checker gave up on row {row}; use more rows or fewer clients");
                    verdict = Verdict::Inconclusive { reason };
                }
            }
        }
        let shortest = violations.into_iter().min_by_key(|found| (!found.minimal, found.offending.len()));
        shortest.map_or(verdict, Verdict::Violation)
    }

    /// Checks every row, without a time limit. Returns a summary, or what is wrong.
    pub fn verify(&self) -> Result<String, String> {
        match self.judge(&|| false) {
            Verdict::Linearizable => Ok(self.counts().to_string()),
            Verdict::Inconclusive { reason } => Err(reason),
            Verdict::Violation(Violation { row, offending, .. }) => {
                let line = |entry: &Entry| format!("\n{}..{} {entry}", entry.called, entry.returned);
                Err(format!("no order explains row {row}:{}", offending.iter().map(line).collect::<String>()))
            }
        }
    }
}
