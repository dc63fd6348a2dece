//! The life of a lease: its beginning, its renewals and the time that it has left.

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
        return grant_anywhere(shards, draw, life, deadline).await;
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
    let find = |count| in_answering_shard(shards, (&draw, count), |by| id(*by).row(), deadline);
    let by = match find(1).await {
        Some(by) => by,
        None => find(SPARE_IDS).await.unwrap_or_else(&draw),
    };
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

/// Makes a lease without a key. Its first shard is probed beside the write, because a slow write does not
/// show that another shard would do better. If another shard takes over, that write may still leave a spare
/// lease, which expires.
async fn grant_anywhere(
    shards: &impl Participants,
    draw: impl Fn() -> LeaseId,
    life: RowOp,
    deadline: Instant,
) -> Result<LeaseId, WriteError> {
    let lease = in_nearest_shard(shards, &draw);
    let row = lease.row();
    let find_other = || Box::pin(in_answering_shard(shards, (&draw, SPARE_IDS), LeaseId::row, deadline));
    let other_if_silent = async {
        let is_silent = !silent(shards, &[&row], probe_deadline(shards, deadline)).await.is_empty();
        if is_silent { find_other().await } else { None }
    };
    let other = tokio::select! {
        biased;
        written = write_one(shards, (row.clone(), life.clone()), None, deadline) => match written {
            Err(WriteError::Failed(Error::Unknown(_))) if Instant::now() < deadline => None,
            written => return written.map(|_| lease),
        },
        Some(other) = Box::pin(other_if_silent) => Some(other),
    };
    let lease = match other {
        Some(other) => other,
        None => find_other().await.unwrap_or_else(&draw),
    };
    write_one(shards, (lease.row(), life), None, deadline).await.map(|_| lease)
}

/// Draws an id outside the silent shards. Among distant nodes, it prefers a shard that this node leads, which
/// saves the lease's requests a round trip. In one room, the leases of a node spread over all shards.
fn in_nearest_shard(shards: &impl Participants, draw: impl Fn() -> LeaseId) -> LeaseId {
    let spared = lately_silent(shards);
    let is_in_one_room = shards.clock().distance().is_zero();
    let mut first = None;
    for lease in (0..MAX_ID_DRAWS).map(|_| draw()) {
        match shard_of(shards, &lease.row()).filter(|shard| !spared.contains(shard)) {
            Some(shard) if is_in_one_room || shards.leads_shard(shard) => return lease,
            Some(_) => first = first.or(Some(lease)),
            None => {}
        }
    }
    first.unwrap_or_else(draw)
}

fn probe_deadline(shards: &impl Shards, deadline: Instant) -> Instant {
    deadline.keeping(3.0 * QUARTER).min(Instant::now() + PLACEMENT_PATIENCE + 2 * shards.clock().distance())
}

/// Draws this many ids, and returns one whose row lies in a shard that answers.
async fn in_answering_shard<T>(
    shards: &impl Participants,
    (draw, count): (impl Fn() -> T, usize),
    row_of: impl Fn(&T) -> String,
    deadline: Instant,
) -> Option<T> {
    let spared = lately_silent(shards);
    let shard = |id: &T| shard_of(shards, &row_of(id)).filter(|shard| !spared.contains(shard));
    let drawn: Vec<_> =
        (0..MAX_ID_DRAWS).map(|_| draw()).filter_map(|id| Some((shard(&id)?, id))).take(count).collect();
    let rows: Vec<String> = drawn.iter().map(|(_, id)| row_of(id)).collect();
    let rows: Vec<&str> = rows.iter().map(String::as_str).collect();
    let failed = Box::pin(silent(shards, &rows, probe_deadline(shards, deadline))).await;
    drawn.into_iter().find(|(shard, _)| !failed.contains(shard)).map(|(_, id)| id)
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

/// Applies one operation without a condition.
pub(super) async fn write_one(
    shards: &impl Shards,
    (row, op): (String, RowOp),
    idempotency_key: Option<IdempotencyKey>,
    deadline: Instant,
) -> Result<OpResult, WriteError> {
    let mut results = write_row(shards, Write { row, ops: vec![op] }, idempotency_key, deadline).await?;
    results.pop().ok_or(WriteError::UnexpectedReply)
}

/// Applies operations without conditions to one row.
pub(super) async fn write_row(
    shards: &impl Shards,
    write: Write,
    idempotency_key: Option<IdempotencyKey>,
    deadline: Instant,
) -> Result<Vec<OpResult>, WriteError> {
    let command = Command { writes: vec![write], idempotency_key };
    let (reply, _) = shards.write_covered(command, deadline).await.map_err(WriteError::Failed)?;
    match write_results(reply, 1)?.pop() {
        Some(WriteResult::Applied { results, .. }) => Ok(results),
        _ => Err(WriteError::UnexpectedReply),
    }
}
