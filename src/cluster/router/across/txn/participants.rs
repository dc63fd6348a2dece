//! The shards that take part in a transaction: the way to them, the rows of each, and their joint decision.

use std::ops::Range;

use futures_util::future::BoxFuture;
use quoring_api::{
    command::{Action, Reply, Write, WriteResult},
    error::Error,
    ids::{GroupId, KeyRange, Position},
    lease::LEASE_TABLE,
    transaction::Step,
};
use quoring_core::shard::leases::layout;
use tokio::time::Instant;

use crate::cluster::{
    router::{across::shards::Shards, no_shards, transactions::Transactions},
    rpc::shard::Covered,
};

/// The outcome of a transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Decision {
    /// One result for each write. Either all are applied, or none is.
    pub results: Vec<WriteResult>,
    /// What the replies of the shards cover.
    pub covered: Vec<Covered>,
}

/// The shards of a cluster, as the steps of transactions reach them.
pub trait Participants: Shards + Clone + Send + 'static {
    /// Proposes a step to the shard of its rows. The outcome of a step that is not
    /// [repeatable](Step::is_repeatable) may be unknown, and it was then sent only once.
    fn step(
        &self,
        step: Step,
        deadline: Instant,
    ) -> impl Future<Output = Result<(Reply, Option<Covered>), Error>> + Send;

    /// Returns what the transactions of this node share.
    fn transactions(&self) -> &Transactions;

    /// Runs work that outlasts its request.
    fn spawn(&self, work: BoxFuture<'static, ()>);
}

/// The rows of a transaction in ring order, except for those that [come last](comes_last).
pub(super) struct Rows {
    pub(super) positions: Vec<Position>,
    pub(super) writes: Vec<Write>,
}

/// The rows that one shard has.
pub(super) struct Part {
    pub(super) rows: Range<usize>,
    pub(super) group: GroupId,
    pub(super) key_range: KeyRange,
}

/// Divides positions into the runs that one shard has, by this node's map.
pub(super) fn divide(shards: &impl Shards, positions: &[Position]) -> Result<Vec<Part>, Error> {
    let (map, mut parts) = (shards.require_map()?, Vec::<Part>::new());
    for (index, position) in positions.iter().enumerate() {
        match parts.last_mut() {
            Some(part) if part.key_range.contains(*position) => part.rows.end = index + 1,
            _ => {
                let (start, shard) = map.shard_at(*position).ok_or_else(|| no_shards(true))?;
                parts.push(Part {
                    rows: index..index + 1,
                    group: shard.group,
                    key_range: map.key_range(start),
                });
            }
        }
    }
    Ok(parts)
}

/// Returns whether a write uses a lease, whose row then follows all other rows. The lease's shard is thus the
/// home, and a shard that fails can never leave the lease locked, and so alive for ever.
///
/// The order follows from the lease's id, not from the cluster version. All gateways therefore wait for rows
/// in one order, and a repeat finds the home of its first request. A lease that is being made keeps its
/// place, because nobody else can want its row, and a repeat has another id.
pub(super) fn comes_last(write: &Write) -> bool {
    layout::is_deciding(&write.row)
        && write.ops.iter().any(|op| op.table == LEASE_TABLE && !matches!(op.action, Action::Put { .. }))
}

/// Returns whether a write may change a cell.
pub(super) fn may_change(write: &Write) -> bool {
    !write.ops.iter().all(|op| matches!(op.action, Action::Get { .. } | Action::Check { .. }))
}
