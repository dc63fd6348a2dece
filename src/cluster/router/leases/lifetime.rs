//! The life of a lease: its beginning, its renewals and its end.

use std::time::Duration;

use bytes::Bytes;
use quoring_api::{
    command::{Action, Command, Condition, IdempotencyKey, OpResult, RowOp, Value, Write, WriteResult},
    error::Error,
    format::ClusterVersion,
    lease::LEASE_TABLE,
    update::{Change, Update},
};
use quoring_core::{
    auth::TokenId,
    shard::leases::layout::{self, LIFE},
};
use raft_store::random;
use tokio::time::Instant;

use super::{
    id::LeaseId,
    ops::op,
    reap::reap_all,
    survey::{lately_silent, shard_of, silent},
};
use crate::cluster::{
    router::{
        across::{
            Shards,
            batch::{WriteError, write_results},
            txn::{self, Participants, Transaction},
        },
        requests::Target,
    },
    rpc::shard::{Consistency, GetCell},
};
use crate::runtime::deadline::{Deadline as _, QUARTER};

/// The number of rows among which the anchor of an idempotency key is the highest.
const ANCHOR_CANDIDATES: u8 = 8;
/// The column in an anchor's row. It exists only within one write.
const ANCHOR_COLUMN: &str = "a";
/// How long the shard of a new lease may take to answer before another one is tried.
const PLACEMENT_PATIENCE: Duration = Duration::from_millis(500);
/// The ids that are tried at once after the first has failed.
const SPARE_IDS: usize = 16;
/// The most ids that are drawn to find those outside the silent shards.
const MAX_ID_DRAWS: usize = 256;

/// What a revocation has done.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Revoked {
    /// The lease has ended, and its members are gone.
    Wholly,
    /// The lease has ended, and its shard's leader will remove the members.
    Partly,
    /// The lease had ended before.
    Unknown,
}

/// Makes a lease.
///
/// A repeat must return the first id, but an id that followed from the key would bring an ended lease back
/// once the key is forgotten. So the id is random, and the same transaction has it as the result of an
/// addition in an *anchor* row. The anchor follows from the key, and lies above the lease, so its shard is
/// the home and remembers that result. A grant with a key therefore needs that shard, and one without a key
/// needs only some shard that answers.
pub async fn grant(
    shards: &impl Participants,
    (owner, ttl_ms): (Option<TokenId>, u64),
    idempotency_key: Option<IdempotencyKey>,
    deadline: Instant,
) -> Result<LeaseId, WriteError> {
    let value = Value { bytes: Bytes::new(), content_type: None, ttl_ms: Some(ttl_ms) };
    let life = op(Action::Put { column: LIFE.into(), value }, Condition::Always);
    let map = shards.require_map().map_err(WriteError::Failed)?;
    let is_deciding = map.settings.version >= ClusterVersion::REVISED_RULES;
    let Some(key) = idempotency_key else {
        let draw = || LeaseId::new(random::value(), random::value(), is_deciding, owner);
        let lease = in_answering_shard(shards, draw, LeaseId::row, deadline).await;
        write_one(shards, (lease.row(), life), None, deadline).await?;
        return Ok(lease);
    };
    let partitioner = map.partitioner();
    let place = |row: String| (partitioner.position(&row), row);
    // `~` sorts after all hex digits, for the partitioner that keeps the order of names.
    let candidates = (0..ANCHOR_CANDIDATES).map(|n| place(layout::lease_row(&format!("~{n}{:x}", key.key))));
    let anchor = candidates.max().unwrap_or_default();
    let more = key.key as u32;
    let id_of_kind = |random: i64, is_deciding| LeaseId::new(random as u64, more, is_deciding, owner);
    let id = |random| id_of_kind(random, is_deciding);
    let draw =
        || std::iter::repeat_with(random::value).find(|by| place(id(*by).row()) < anchor).unwrap_or_default();
    let by = in_answering_shard(shards, draw, |by| id(*by).row(), deadline).await;
    let change = Change::Add { by, min: None, max: None };
    let update = Update { change, content_type: None, ttl_ms: None, max_value_bytes: u64::MAX };
    let actions = [
        Action::Update { column: ANCHOR_COLUMN.into(), update },
        Action::Delete { column: ANCHOR_COLUMN.into() },
    ];
    // A repeat may follow a raise of the cluster version, so the number of results says the kind of the id.
    let mark = is_deciding.then(|| Action::Delete { column: ANCHOR_COLUMN.into() });
    let writes = vec![
        Write {
            row: anchor.1,
            ops: actions.into_iter().chain(mark).map(|action| op(action, Condition::Always)).collect(),
        },
        Write { row: id(by).row(), ops: vec![life] },
    ];
    let decision = txn::run_extended(
        shards.clone(),
        Transaction { writes, idempotency_key: Some(key) }.into(),
        deadline,
    )
    .await?;
    match decision.rows.results.first() {
        Some(WriteResult::Applied { results, .. }) => match &results[..] {
            [OpResult::Added(first), _, mark @ ..] => Ok(id_of_kind(*first, !mark.is_empty())),
            _ => Err(WriteError::UnexpectedReply),
        },
        _ => Err(WriteError::UnexpectedReply),
    }
}

/// Draws an id whose row lies in a shard that answers. If no such shard is found, any id will do.
async fn in_answering_shard<T>(
    shards: &impl Participants,
    draw: impl Fn() -> T,
    row_of: impl Fn(&T) -> String,
    deadline: Instant,
) -> T {
    for count in [1, SPARE_IDS] {
        let spared = lately_silent(shards);
        let shard = |id: &T| shard_of(shards, &row_of(id)).filter(|shard| !spared.contains(shard));
        let drawn: Vec<_> =
            (0..MAX_ID_DRAWS).map(|_| draw()).filter_map(|id| Some((shard(&id)?, id))).take(count).collect();
        let rows: Vec<String> = drawn.iter().map(|(_, id)| row_of(id)).collect();
        let rows: Vec<&str> = rows.iter().map(String::as_str).collect();
        let patience = PLACEMENT_PATIENCE + 2 * shards.clock().distance();
        let soon = deadline.keeping(3.0 * QUARTER).min(Instant::now() + patience);
        let failed = Box::pin(silent(shards, &rows, soon)).await;
        if let Some((_, id)) = drawn.into_iter().find(|(shard, _)| !failed.contains(shard)) {
            return id;
        }
    }
    draw()
}

/// Lets a lease last for `ttl_ms` from now. Returns false if it has ended.
pub async fn renew(
    shards: &impl Shards,
    (lease, ttl_ms): (&LeaseId, u64),
    idempotency_key: Option<IdempotencyKey>,
    deadline: Instant,
) -> Result<bool, WriteError> {
    let touch = op(Action::Touch { column: LIFE.into(), ttl_ms: Some(ttl_ms) }, Condition::Always);
    match write_one(shards, (lease.row(), touch), idempotency_key, deadline).await? {
        OpResult::Touched(version) => Ok(version.is_some()),
        _ => Err(WriteError::UnexpectedReply),
    }
}

/// Returns the milliseconds that a lease has left; `None` if it has ended.
pub async fn remaining(
    shards: &impl Shards,
    lease: &LeaseId,
    deadline: Instant,
) -> Result<Option<u64>, Error> {
    let row = lease.row();
    let query = GetCell { table: LEASE_TABLE.into(), row: row.clone(), column: LIFE.into() };
    let life = shards.ask(Target::Row(&row), query, Consistency::Linearizable, deadline).await?.result.ok();
    // This node's clock may be ahead of the one by which the lease was found.
    Ok(life.map(|life| life.expires_at.unwrap_or_default().0.saturating_sub(shards.clock().now().0).max(1)))
}

/// Ends a lease, and removes its members as far as it gets by the deadline.
pub async fn revoke(
    shards: &impl Participants,
    lease: &LeaseId,
    idempotency_key: Option<IdempotencyKey>,
    deadline: Instant,
) -> Result<Revoked, WriteError> {
    let end = op(Action::Delete { column: LIFE.into() }, Condition::Always);
    if write_one(shards, (lease.row(), end), idempotency_key, deadline).await? == OpResult::Deleted(0) {
        return Ok(Revoked::Unknown);
    }
    Ok(reap_all(shards, lease, deadline).await.map_or(Revoked::Partly, |()| Revoked::Wholly))
}

/// Applies one operation without a condition.
pub(super) async fn write_one(
    shards: &impl Shards,
    (row, op): (String, RowOp),
    idempotency_key: Option<IdempotencyKey>,
    deadline: Instant,
) -> Result<OpResult, WriteError> {
    let command = Command { writes: vec![Write { row, ops: vec![op] }], idempotency_key };
    let (reply, _) = shards.write_covered(command, deadline).await.map_err(WriteError::Failed)?;
    match write_results(reply, 1)?.pop() {
        Some(WriteResult::Applied { mut results, .. }) => results.pop().ok_or(WriteError::UnexpectedReply),
        _ => Err(WriteError::UnexpectedReply),
    }
}
