//! The ways in which a history can be wrong, and the proof of one.

use std::{collections::BTreeMap, fmt};

use serde::Serialize;

use super::history::Transaction;

/// The name of an anomaly.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Kind {
    /// The history itself is unfit: it appends an element to a key twice.
    ReusedElement,
    /// A read shows an element that nobody appended to its key.
    GarbageRead,
    /// An append took effect twice.
    Duplicate,
    /// A read shows an element of a transaction that failed.
    AbortedRead,
    /// Two reads of a key, or two keys, disagree about the order of appends.
    IncompatibleOrder,
    /// An acknowledged append is in no read, not even in a later one.
    LostAppend,
    /// A transaction of unknown outcome took effect in part.
    PartialCommit,
    /// A transaction wrote to a key that had changed since it read it.
    LostUpdate,
    /// A transaction saw some effects of another, or of its successors, and missed others.
    FracturedRead,
    /// Transactions saw each other's writes, or one saw its own.
    CircularRead,
    /// Transactions each missed a write that the next one made.
    WriteSkew,
    /// Readers saw independent writes in opposite orders.
    LongFork,
    /// Every order that explains the answers puts a transaction before one that had already returned.
    RealTime,
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Kind::ReusedElement => "reused element",
            Kind::GarbageRead => "garbage read",
            Kind::Duplicate => "duplicate append",
            Kind::AbortedRead => "aborted read",
            Kind::IncompatibleOrder => "incompatible orders",
            Kind::LostAppend => "lost append",
            Kind::PartialCommit => "partial commit",
            Kind::LostUpdate => "lost update",
            Kind::FracturedRead => "fractured read",
            Kind::CircularRead => "circular read",
            Kind::WriteSkew => "write skew",
            Kind::LongFork => "long fork",
            Kind::RealTime => "violation of real-time order",
        })
    }
}

/// Answers that no serial order explains.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Anomaly {
    /// Its name.
    pub kind: Kind,
    /// The argument, as sentences. `T7` is the transaction at index 7 of the history.
    pub steps: Vec<String>,
    /// The transactions that the argument names, by their index.
    pub transactions: BTreeMap<usize, Transaction>,
}

impl Anomaly {
    pub(super) fn new(kind: Kind, steps: Vec<String>, named: &[usize], history: &[Transaction]) -> Self {
        Self { kind, steps, transactions: named.iter().map(|&id| (id, history[id].clone())).collect() }
    }
}

impl fmt::Display for Anomaly {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:", self.kind)?;
        self.transactions.iter().try_for_each(|(id, transaction)| write!(f, "\n  T{id}  {transaction}"))?;
        self.steps.iter().try_for_each(|step| write!(f, "\n{step}"))
    }
}
