//! What the groups of [`super::consensus`] replicate: a shard, or the state of the coordinators.
//!
//! Each kind has a type for its replicas and a state machine of its own. Both types dereference to the
//! [`Group`], which has what all groups can do. The machines only connect the pure ones of `quoring_core` to
//! the store.

mod admission;
mod bulk;
mod codec;
pub(crate) mod coordinator;
mod costs;
mod disk_waits;
mod early_replies;
mod evaluation;
pub(crate) mod gate;
pub mod holds;
mod journal;
mod list_views;
pub mod local;
pub mod locks;
mod metered;
pub(crate) mod news;
mod pages;
pub mod pins;
pub(crate) mod prelude;
mod queries;
pub mod recovery;
mod sampler;
pub(crate) mod shard;
pub(crate) mod shard_machine;
pub mod signals;
mod sizes;
#[cfg(test)]
mod tests;
mod turns;
mod view;
pub(crate) mod waiting;
mod watched_tables;

use std::sync::atomic::Ordering;

use quoring_api::{error::Error, ids::GroupId};
use quoring_core::coordinator::load::Reading;

pub(crate) use self::view::AppliedView;
pub use self::{
    coordinator::{CoordinatorReplica, Shared},
    shard::{LocalShards, ShardReplica},
    sizes::Size,
};
use super::consensus::{copies::CopyReport, group::Group, host::Host};

// The released name.
#[doc(hidden)]
pub use self::shard::LocalShards as Shards;
#[cfg(not(test))]
#[doc(hidden)]
pub use crate::released::views::ShardView;

/// Returns the counters of a replica of either kind.
pub fn reading(group: &Group) -> Reading {
    let (writes, written_bytes) = group.proposed();
    let leads = group.is_leader() && !group.has_lost_quorum();
    Reading {
        age_ms: group.counters.since.elapsed().as_millis() as u64,
        reads: group.counters.reads.load(Ordering::Relaxed),
        writes,
        written_bytes,
        lag: leads.then(|| group.status().voter_lag()),
        sent_bytes: group.snapshot_sent_bytes(),
    }
}

/// Describes this node's copy of a group of either kind ([`Host::describe_copy`]).
pub(crate) async fn describe_copy(host: &Host, id: GroupId, durable: u64) -> Result<CopyReport, Error> {
    host.describe_copy(id, durable, |group| ShardReplica::of(group)?.key_range().ok()?).await
}
