//! The entrance of this node's replica of a shard, for its own clients and for other nodes.

use bytes::Bytes;
use quoring_api::{
    changes::Scope,
    command::Reply,
    error::Error,
    ids::{Epoch, GroupId},
};
use quoring_core::{
    auth::TokenId,
    ring::map::IndexedMap,
    shard::{
        self,
        request::{Asker, Request},
    },
};
use tokio::time::{Instant, timeout_at};

pub(crate) use super::queries::answer;
use super::{
    admission::admit,
    codec::encode,
    gate,
    shard::{ShardReplica, unavailable},
    waiting,
};
use crate::cluster::{
    consensus::{
        early::{Caller, Offer},
        host::Host,
    },
    rpc::shard::{is_locked, is_wrong_shard},
};

/// Returns this node's replica of a shard, if it may serve.
pub fn local_replica(
    host: &Host,
    map: Option<&IndexedMap>,
    group: GroupId,
    epoch: Epoch,
) -> Result<(ShardReplica, Epoch), Error> {
    let shard = map.and_then(|map| map.shard(group)).map(|(_, shard)| shard);
    if map.is_some_and(|map| !map.may_serve(group, shard)) {
        return Err(shard.map_or(Error::WrongShard { epoch }, |_| Error::NotLeader { leader: None }));
    }
    // The reply to a write follows from the state, too.
    if host.store().is_diverged() {
        return Err(Error::Unavailable("this replica differs from the others, and is being rebuilt".into()));
    }
    Ok((ShardReplica::get(host, group).ok_or(Error::WrongShard { epoch })?, epoch))
}

/// Proposes an encoded request to a shard; returns the shard's response, still encoded.
pub async fn write(
    replica: (ShardReplica, Epoch),
    command: Bytes,
    deadline: Instant,
) -> Result<Bytes, Error> {
    write_for(replica, command, || None, deadline).await
}

/// Works as [`write()`]. `caller` returns the call of another node, if that node may answer it early.
pub(crate) async fn write_for(
    (group, epoch): (ShardReplica, Epoch),
    command: Bytes,
    caller: impl FnOnce() -> Option<Caller>,
    deadline: Instant,
) -> Result<Bytes, Error> {
    group.check_serves(epoch)?;
    let request = gate::decode(&command)?;
    let facts = request.facts(group.any_shard().partitioner);
    let footprint = if group.has_waiting_rounds() { request.footprint() } else { None };
    drop(request);
    let offer = footprint.map(|footprint| Offer { footprint, caller: caller() });
    let mut admitted = admit((&group, epoch), &command, &facts, offer, deadline).await?;
    let response = match (&facts.subscription, &facts.rows) {
        (Some(asked), _) => Box::pin(subscribe(&group, &asked.0, asked.1, deadline)).await?,
        (None, None) => admitted.propose(deadline).await?,
        (None, Some(rows)) => {
            let is_free = rows.id.is_none() && !group.locks().has_rows();
            let first = if is_free { Some(admitted.propose(deadline).await?) } else { None };
            match first.filter(|response| !is_locked(response)) {
                Some(response) => response,
                // Boxed, so that the futures of writes that meet no transaction stay small.
                None => Box::pin(waiting::write((&group, epoch), rows, &mut admitted, deadline)).await?,
            }
        }
    };
    drop(admitted);
    group.holds().pass(deadline).await;
    if is_wrong_shard(&response) { Err(Error::WrongShard { epoch }) } else { Ok(response) }
}

/// Proposes a subscription. If the shard has no room for its table, another table may give way.
async fn subscribe(
    group: &ShardReplica,
    scope: &Scope,
    owner: Option<TokenId>,
    deadline: Instant,
) -> Result<Bytes, Error> {
    let (watched, refused) = (group.watched_tables(), encode(&Reply::Subscribed(false)));
    let propose = |instead_of| {
        let request = Request::Subscribe { scope: scope.clone(), asker: Some(Asker { owner, instead_of }) };
        group.propose(request.encode(), deadline)
    };
    let mut reply = propose(None).await?;
    if reply == refused {
        let _choosing = timeout_at(deadline, watched.choosing.lock()).await.map_err(unavailable)?;
        let tables =
            shard::changes::tables_if_full(&group.applied_view()?, group.any_shard()).map_err(unavailable)?;
        reply = match tables.filter(|tables| !tables.contains(&scope.table)) {
            Some(tables) => match watched.choose(tables, owner) {
                None => return Ok(refused),
                table => propose(table).await?,
            },
            // Another request may have made room meanwhile, or subscribed to this table.
            None => propose(None).await?,
        };
    }
    if reply != refused {
        watched.note(&scope.table, owner);
    }
    Ok(reply)
}

/// Returns whether a replica has applied the end of its restore.
pub(crate) fn is_sealed(group: &ShardReplica) -> Result<bool, Error> {
    shard::import::is_sealed(&group.applied_view()?, group.any_shard()).map_err(unavailable)
}

/// Returns whether a replica may be that of a merged shard, and lack a part of the copy. No map says which
/// shards were merged, so this goes for all but the first ones.
pub(crate) fn may_be_unfilled(group: &ShardReplica, map: &IndexedMap) -> Result<bool, Error> {
    if group.id().0 <= map.settings.shards.into() || group.leads_with_whole_state() {
        return Ok(false);
    }
    shard::merge::is_blank(&group.applied_view()?, group.any_shard()).map_err(unavailable)
}

#[cfg(not(test))]
#[doc(hidden)]
pub use crate::released::requests::{query, query_covered};
