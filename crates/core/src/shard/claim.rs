//! The claim of an idempotency key for one body.
//!
//! Another body under the same key may touch other shards, which would not know that the key was used. A
//! request therefore first writes an idempotency record at a row that depends only on its folder and its key.
//!
//! If the home of a transaction has that row, the `Commit` carries the claim. The home applies the claim
//! first, and the `Commit` only if no other body has the key. The log thus gives both to the same body. If
//! the `Commit` merely ran beside the claim, the order could be "claim of B, claim of A, commit of A". After
//! a split, the repeat of A would then meet the claim of B, and be refused although A was applied.

use quoring_api::{
    command::{Action, Command, Condition, IdempotencyKey, RowOp, Write},
    lease::LEASE_TABLE,
};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    pub row: String,
    pub key: IdempotencyKey,
}

impl Claim {
    pub fn new(folder: &str, key: IdempotencyKey) -> Self {
        Self { row: format!("{folder}{:032x}", key.key), key }
    }

    /// Returns the command that makes the claim. It changes no cell.
    pub fn into_command(self) -> Command {
        // No range has this table, so the claim never waits for a range intent of its own transaction.
        let op = RowOp {
            table: LEASE_TABLE.into(),
            action: Action::Get { column: String::new() },
            condition: Condition::Always,
        };
        Command { writes: vec![Write { row: self.row, ops: vec![op] }], idempotency_key: Some(self.key) }
    }
}
