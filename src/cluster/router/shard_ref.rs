//! Finds the shard of a request in this node's map.

use quoring_api::{
    command::Write,
    error::Error,
    ids::{GroupId, KeyRange, NodeId, Position},
};

use super::state::Router;
use crate::cluster::error_text::Contention;

/// How a request names its shard.
#[derive(Clone, Copy)]
pub(super) enum ShardRef<'a> {
    /// The shard of a row.
    Row(&'a str),
    /// The shard that all these rows belong to.
    Rows(&'a [Write]),
    /// The shard that has both of these positions.
    Span(Position, Position),
    /// This shard, if this is its key range.
    Shard(GroupId, KeyRange),
    /// The same for an import, the only request that passes during a restore.
    Import(GroupId, KeyRange),
}

impl Router {
    /// Returns the shard, its key range and the workers that should have a replica; `None` while there are no
    /// shards. Fails if this node's map has no such shard: the caller's map is older.
    pub(super) fn replicas(
        &self,
        shard_ref: ShardRef<'_>,
    ) -> Result<Option<(GroupId, KeyRange, Vec<NodeId>)>, Error> {
        let map = self.0.map.load();
        let Some(map) = map.as_ref() else { return Ok(None) };
        if let Some(why) = map.why_closed().filter(|_| !matches!(shard_ref, ShardRef::Import(..))) {
            return Err(Error::Unavailable(why.into()));
        }
        let at = |row: &str| map.partitioner().position(row);
        let elsewhere = || Error::WrongShard { epoch: map.epoch };
        let shard = match shard_ref {
            ShardRef::Row(row) => map.shard_at(at(row)),
            ShardRef::Rows(writes) => {
                let first = writes.first().and_then(|write| map.shard_at(at(&write.row)));
                let span = first.map(|(start, _)| map.key_range(start));
                if !writes.iter().all(|write| span.is_none_or(|span| span.contains(at(&write.row)))) {
                    return Err(elsewhere());
                }
                first
            }
            ShardRef::Span(first, last) => {
                let shard = map.shard_at(first);
                if shard.is_some_and(|(start, _)| !map.key_range(start).contains(last)) {
                    return Err(elsewhere());
                }
                shard
            }
            ShardRef::Shard(group, key_range) | ShardRef::Import(group, key_range) => {
                let shard = map.shard(group).filter(|(start, _)| map.key_range(*start) == key_range);
                Some(shard.ok_or_else(elsewhere)?)
            }
        };
        let placed = shard.filter(|(_, shard)| !shard.replicas.is_empty());
        Ok(placed.map(|(start, shard)| (shard.group, map.key_range(start), shard.replicas.clone())))
    }

    /// Adds to the error where the only copy of an unavailable shard is: only that worker's directory can
    /// bring it back. A shard that reports a locked row has answered, so its worker is not to blame.
    pub(super) fn explain_unavailable(&self, shard_ref: ShardRef<'_>, error: Error) -> Error {
        let (Error::Unavailable(why), Some(map)) = (&error, self.map()) else { return error };
        if Contention::of(&error) == Some(Contention::RowLocked) {
            return error;
        }
        let Ok(Some((group, _, replicas))) = self.replicas(shard_ref) else { return error };
        let [only] = replicas[..] else { return error };
        let Some(worker) = map.workers.get(&only) else { return error };
        Error::Unavailable(format!(
            "{why}; the only copy of shard {group} is in the directory of worker {} at {}",
            worker.id, worker.addr
        ))
    }
}
