//! Claims the idempotency key of a request with a lease, at the shard of one row.

use quoring_api::{
    command::{Action, Command, Condition, IdempotencyKey, Reply, RowOp, Write, WriteResult},
    error::{Error, Outcome},
};
use tokio::time::Instant;

use super::ops::op;
use crate::cluster::{
    error_text::is_forgotten,
    router::across::{Shards, batch::WriteError},
};

/// Returns the key for the transaction of a request, which differs from that of its claim.
pub(crate) fn of_transaction(key: &IdempotencyKey) -> IdempotencyKey {
    IdempotencyKey { key: !key.key, ..*key }
}

/// Claims a key, by a read that may have a condition. Returns whether that condition has failed for the first
/// request with the key.
pub(crate) async fn claim(
    shards: &impl Shards,
    (row, read): (&str, Option<RowOp>),
    key: &IdempotencyKey,
    deadline: Instant,
) -> Result<bool, WriteError> {
    let read = read.unwrap_or_else(|| op(Action::Get { column: String::new() }, Condition::Always));
    let writes = vec![Write { row: row.to_owned(), ops: vec![read] }];
    let command = Command { writes, idempotency_key: Some(key.clone()) };
    match shards.write_covered(command, deadline).await {
        Ok((Reply::KeyReused, _)) => Err(WriteError::KeyReused),
        Ok((Reply::Done(results), _)) => Ok(matches!(results[..], [WriteResult::Failed { .. }])),
        Ok(_) => Ok(false),
        Err(error) if error.outcome() == Outcome::Unknown && !is_forgotten(&error) => {
            Err(WriteError::Failed(Error::Unavailable(error.to_string())))
        }
        Err(error) => Err(WriteError::Failed(error)),
    }
}
