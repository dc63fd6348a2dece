//! The size at which shards split, and the size that a shard is known to have. This module is not for
//! programs.
//!
//! Every further shard costs CPU, while a large shard only moves slowly. Under `auto_shards` the size
//! therefore rises in phases with the shards per worker, as in YugabyteDB.

use std::collections::BTreeSet;

use quoring_api::ids::{GroupId, KeyRange};

use super::{observed::ObservedShard, state::MAX_SHARDS};
use crate::{
    config::Settings,
    ring::map::{ClusterMap, Shard},
};

/// The phases before the last: the shards per worker at which each ends, and its size in bytes.
const EARLY_PHASES: [(usize, u64); 2] = [(2, 2 << 30), (24, 10 << 30)];

/// The largest size on disk of two shards that are merged automatically, bytes. Nobody has chosen the time,
/// so this is less than an operator may merge.
pub(super) const MAX_AUTO_MERGE_BYTES: u64 = 8 << 20;

/// The rule for splits by size that holds now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Phase {
    /// The size at which a shard splits.
    pub(super) split_bytes: u64,
    /// The splits after which the phase ends.
    pub(super) splits_left: usize,
}

/// Returns whether a cluster has begun with one shard, and still has only that. Its first split makes
/// transactions slower, so it has no first phase.
pub fn has_one_shard(map: &ClusterMap) -> bool {
    map.settings.shards == 1 && map.shards.len() == 1
}

/// Returns the present phase; `None` if no shard splits for its size. Any `split_size` but the default is one
/// phase for ever. Workers count by the map, so a failure changes nothing.
pub(super) fn phase(map: &ClusterMap) -> Option<Phase> {
    let (shards, last_bytes) = (map.shards.len(), map.settings.split_size_bytes);
    let is_phased = map.settings.scales() && last_bytes == Settings::PHASED_SPLIT_SIZE_BYTES;
    let workers = map.workers.values().filter(|worker| !worker.draining).count();
    let early = EARLY_PHASES.map(|(each, bytes)| ((each * workers).min(MAX_SHARDS), bytes));
    let early = early.into_iter().skip(has_one_shard(map).into());
    let mut phases = early.filter(|_| is_phased).chain([(MAX_SHARDS, last_bytes)]);
    let (end, split_bytes) = phases.find(|(end, bytes)| shards < *end && *bytes > 0)?;
    Some(Phase { split_bytes, splits_left: end - shards })
}

/// Returns the size at which a shard splits now, or would split but for [`MAX_SHARDS`]; `None` if the
/// operator has turned splits off.
pub fn split_bytes(map: &ClusterMap) -> Option<u64> {
    let bytes = phase(map).map_or(map.settings.split_size_bytes, |phase| phase.split_bytes);
    (bytes > 0).then_some(bytes)
}

/// Returns the size from which a shard is far above its split size.
pub fn oversize_bytes(map: &ClusterMap) -> Option<u64> {
    split_bytes(map).map(|bytes| bytes.saturating_mul(2))
}

/// Returns the size up to which a shard is small. Two neighbours that are small together may be merged.
pub fn small_bytes(map: &ClusterMap) -> u64 {
    MAX_AUTO_MERGE_BYTES.min(map.settings.split_size_bytes / 4)
}

/// Returns the groups that shards were split from.
pub fn parents(map: &ClusterMap) -> BTreeSet<GroupId> {
    map.shards.values().filter_map(|shard| shard.parent).collect()
}

/// Returns the size of a shard, if its report covers the present arc: one from before a split covers both
/// halves.
pub fn of_arc(
    arc: KeyRange,
    shard: &Shard,
    report: &ObservedShard,
    parents: &BTreeSet<GroupId>,
) -> Option<u64> {
    let is_of_arc = match report.key_range {
        Some(measured) => measured == arc,
        None => shard.parent.is_none() && !parents.contains(&shard.group),
    };
    report.bytes.filter(|_| is_of_arc)
}
