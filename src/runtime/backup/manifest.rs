//! What a backup says about itself, in its last frame.

use quoring_api::{
    command::{Timestamp, Version},
    ids::{ClusterId, KeyRange, Position},
};
use quoring_core::{auth::Auth, config::Partitioner, ring::map::ClusterMap};
use serde::{Deserialize, Serialize};

/// What a backup keeps of the cluster as a whole.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Head {
    /// The backup's id in its cluster.
    pub id: String,
    /// The backup's moment.
    pub at: Timestamp,
    pub cluster: ClusterId,
    /// The cluster's name.
    pub name: String,
    /// The partitioner, whose positions are in the keys, unless [`super::Backup::partitioner`] says
    /// `folders`.
    pub partitioner: Partitioner,
    /// The tokens, with the hashes of their secrets.
    pub auth: Auth,
}

impl Head {
    /// Returns the head of a backup of the cluster with this map.
    pub fn new(id: String, at: Timestamp, map: &ClusterMap) -> Self {
        let (name, partitioner) = (map.settings.name.clone(), map.partitioner().stand_in());
        Self { id, at, cluster: map.cluster, name, partitioner, auth: map.auth.clone() }
    }
}

/// The frames of one shard: its cells, then its idempotency records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Section {
    /// The shard's arc.
    pub key_range: KeyRange,
    /// The last version that the shard had assigned.
    pub version: Version,
    /// The number of its cells, with those that only a base has.
    pub cells: u64,
    /// The number of its idempotency records.
    pub answers: u64,
    /// The offsets of the cells, of the answers, and of the end.
    pub(super) offsets: [u64; 3],
}

/// The table of contents of a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// The cluster and the moment.
    pub head: Head,
    /// The location and the fingerprint of the backup that this one is an increment of.
    pub base: Option<(String, u128)>,
    /// The shards, in ring order.
    pub sections: Vec<Section>,
}

impl Manifest {
    /// Returns the number of cells that a restore gives.
    pub fn cells(&self) -> u64 {
        self.sections.iter().fold(0, |sum, section| sum.saturating_add(section.cells))
    }

    /// Returns the highest version that was assigned before the backup.
    pub fn version(&self) -> Version {
        self.sections.iter().map(|section| section.version).max().unwrap_or(0)
    }

    /// Returns whether each position of the ring is in exactly one section.
    pub(super) fn covers_ring(&self) -> bool {
        let arcs = || self.sections.iter().map(|section| section.key_range);
        arcs().next().is_some_and(|first| first.start == Position(0))
            && arcs().next_back().is_some_and(|last| last.end == Position(0))
            && arcs().zip(arcs().skip(1)).all(|(arc, next)| arc.end == next.start && arc.start < arc.end)
    }

    /// Returns the section that has all of an arc. Each later shard has one, unless it was merged.
    pub(super) fn section_of(&self, key_range: KeyRange) -> Option<&Section> {
        let after = self.sections.partition_point(|section| section.key_range.start <= key_range.start);
        self.sections[..after].last().filter(|section| section.key_range.covers(&key_range))
    }
}
