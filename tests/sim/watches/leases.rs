//! The leases of the clients, and what must be left of them at the end: nothing.

use bytes::Bytes;
use quoring::cluster::router::{
    Consistency,
    across::names::NameSelection,
    leases::{self, LeaseId},
};
use quoring_api::{
    command::{Action, ScannedRow, Value, Write},
    error::Error,
    lease::LEASE_TABLE,
};
use quoring_core::shard::{
    consul, etcd,
    leases::layout::{self, LIFE},
};
use rand::{RngExt as _, rngs::StdRng};

use super::script::{Caller, failure};
use crate::transactions::requests::{list, op, transact};

/// Long enough for some leases to outlast a change of leader, ms.
pub(super) const TTL_MS: u64 = 1_500;

/// More rows than any table here has.
const PAGE_ROWS: u32 = 1_000;

/// Makes a lease. [`leases::grant`] would draw its id, and thereby its shard, from outside the seed.
pub(super) async fn grant(caller: &Caller, rng: &mut StdRng) -> Result<LeaseId, Error> {
    let number = rng.random::<u64>();
    // The leases from before a raise of the cluster version stay in use.
    let id = format!("{number:024x}{}", if number % 3 == 0 { "" } else { layout::DECIDING_DIGITS });
    let value = Value { bytes: Bytes::new(), content_type: None, ttl_ms: Some(caller.ttl_ms(TTL_MS)) };
    let life = op(LEASE_TABLE, Action::Put { column: LIFE.into(), value });
    let writes = vec![Write { row: layout::lease_row(&id), ops: vec![life] }];
    caller.call(|router, deadline| async move { transact(&router, writes, None, deadline).await }).await?;
    Ok(LeaseId::stored(id))
}

/// Renews a lease. Returns false if it has ended.
pub(super) async fn renew(caller: &Caller, lease: &LeaseId) -> Result<bool, Error> {
    let lease = lease.clone();
    let ttl_ms = caller.ttl_ms(TTL_MS);
    let renewal = caller.call(move |router, deadline| async move {
        leases::renew(&router, (&lease, ttl_ms), None, deadline).await.map_err(failure)
    });
    renewal.await
}

pub(super) async fn revoke(caller: &Caller, lease: &LeaseId) -> Result<(), Error> {
    let lease = lease.clone();
    let revocation = caller.call(|router, deadline| async move {
        leases::revoke(&router, &lease, None, deadline).await.map(drop).map_err(failure)
    });
    revocation.await
}

/// Reads all rows of a table, linearizably.
pub(super) async fn rows(caller: &Caller, table: &str) -> Result<Vec<ScannedRow>, Error> {
    let all = NameSelection::all(table, Consistency::Linearizable);
    caller.call(|router, deadline| async move { list(&router, &all, PAGE_ROWS, deadline).await }).await
}

/// Revokes the leases that are alive, and fails while any lease, member, lock or place is left. The members
/// of a lease that has expired are left to the leader of its shard.
pub(super) async fn end_all(caller: &Caller) -> Result<(), Error> {
    let mut left = rows(caller, LEASE_TABLE).await?;
    left.retain(|row| row.row != consul::row("dc1") && !row.row.starts_with(&etcd::row("")));
    let alive = left.iter().filter(|row| row.columns.iter().any(|(column, _)| column == LIFE));
    let ids = alive.filter_map(|row| row.row.strip_prefix(layout::LEASE_ROWS));
    for id in ids {
        revoke(caller, &LeaseId::stored(id.into())).await?;
    }
    if left.is_empty() { Ok(()) } else { Err(Error::Unavailable(format!("{left:?} is left"))) }
}
