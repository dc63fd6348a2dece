//! Removes the cells, locks and places of leases that have ended.

use std::collections::BTreeMap;

use futures_util::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use quoring_api::{
    command::{Columns, Condition},
    error::Error,
    format,
    lease::{LEASE_TABLE, LeaseOp, Member, Ownership},
    transaction::MAX_TXN_ITEMS,
};
use quoring_core::{
    ring::partitioner,
    shard::{
        leases::{EndedLease, layout},
        txn::is_applied,
    },
};
use tokio::time::Instant;

use super::{
    id::LeaseId,
    ops::{by_row, check_life, lease_op},
};
use crate::cluster::{
    router::{
        across::{
            MAX_PARALLEL_SHARDS, Shards,
            batch::WriteError,
            txn::{self, Participants, Transaction},
        },
        requests::Target,
    },
    rpc::shard::{Consistency, GetCell},
};

/// Room for a full page of members with the longest names, bytes.
const MEMBERS_PAGE_BYTES: u32 = 4 << 20;

/// Returns the row that has a member.
pub fn member_row(member: &Member) -> String {
    match member {
        Member::Cell { row, .. } => row.clone(),
        Member::Lock(name) => layout::lock_row(name),
    }
}

/// Removes these members in one transaction. Returns false, and does nothing, if one of the leases is alive.
pub async fn reap(
    shards: &impl Participants,
    leases: &[EndedLease],
    deadline: Instant,
) -> Result<bool, WriteError> {
    let mut ops = Vec::new();
    for EndedLease { id, members } in leases {
        ops.push((layout::lease_row(id), check_life(Condition::Absent)));
        for member in members {
            let removal = match member.clone() {
                Member::Cell { table, column, .. } => {
                    LeaseOp::Disown(Ownership { lease: id.clone(), table, column })
                }
                Member::Lock(_) => LeaseOp::Leave(id.clone()),
            };
            ops.push((member_row(member), lease_op(removal)));
            ops.push((layout::lease_row(id), lease_op(LeaseOp::Dismiss(member.clone()))));
        }
    }
    let transaction = Transaction { writes: by_row(ops), idempotency_key: None };
    Ok(txn::run(shards.clone(), transaction, deadline).await?.results.iter().all(is_applied))
}

/// Fails unless every shard of these members answers. A transaction that is bound to fail would keep the rows
/// of the other shards locked meanwhile, again and again.
pub async fn probe(shards: &impl Shards, leases: &[EndedLease], deadline: Instant) -> Result<(), Error> {
    let map = shards.require_map()?;
    let shard_of = |row: &str| {
        map.shard_at(partitioner::position(map.settings.partitioner, row)).map(|(start, _)| start)
    };
    let rows = leases.iter().flat_map(|lease| &lease.members).map(member_row);
    let by_shard: BTreeMap<_, _> = rows.map(|row| (shard_of(&row), row)).collect();
    let ask = |row: String| {
        let query = GetCell { table: LEASE_TABLE.into(), row: row.clone(), column: String::new() };
        async move { shards.ask(Target::Row(&row), query, Consistency::Linearizable, deadline).await.map(drop) }.boxed()
    };
    stream::iter(by_shard.into_values()).map(ask).buffer_unordered(MAX_PARALLEL_SHARDS).try_collect().await
}

/// Removes all members of a lease that has ended.
pub async fn reap_all(
    shards: &impl Participants,
    lease: &LeaseId,
    deadline: Instant,
) -> Result<(), WriteError> {
    let row = lease.row();
    loop {
        let query = Columns {
            table: LEASE_TABLE.into(),
            row: row.clone(),
            after: Some(layout::MEMBERS.into()),
            values: true,
            limit: MAX_TXN_ITEMS as u32,
            max_bytes: MEMBERS_PAGE_BYTES,
        };
        let page = shards.ask(Target::Row(&row), query, Consistency::Linearizable, deadline).await;
        let cells = page.map_err(WriteError::Failed)?.result.map(|page| page.items).unwrap_or_default();
        let cells = cells.into_iter().filter(|(column, _)| column.starts_with(layout::MEMBERS));
        let members: Vec<Member> =
            cells.filter_map(|(_, cell)| format::decode_plain(&cell.bytes).ok()).collect();
        if members.is_empty() {
            return Ok(());
        }
        let ended = [EndedLease { id: lease.as_str().into(), members }];
        probe(shards, &ended, deadline).await.map_err(WriteError::Failed)?;
        if Instant::now() >= deadline || !reap(shards, &ended, deadline).await? {
            return Err(WriteError::Failed(Error::Unavailable(
                "the lease's cells are not removed yet".into(),
            )));
        }
    }
}
