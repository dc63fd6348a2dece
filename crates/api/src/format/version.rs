//! The cluster version: one number for all that nodes send to each other and write to their disks.
//!
//! A binary supports a range of versions. One version is *active* in a cluster, and only an operator raises
//! it. No node uses anything newer, so every binary that supports the active version can replace every other
//! (docs/internals/decisions/0027-cluster-version.md).

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A version of the protocol and the formats.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct ClusterVersion(pub u32);

impl ClusterVersion {
    /// The first version that can be upgraded.
    pub const FIRST: Self = Self(1);
    /// Settings change while the cluster runs.
    pub const LIVE_SETTINGS: Self = Self(2);
    /// The operations of a plan are committed together, and shards merge.
    pub const PLANS_AND_MERGES: Self = Self(3);
    /// A shard without TTLs does not take a pause of its writes for a jump of the clocks.
    pub const IDLE_SHARDS: Self = Self(4);
    /// Shards have a name index, updates and transactions, and their replies have their version counter.
    pub const TRANSACTIONS: Self = Self(5);
    /// Shards log changes for watches, and keep leases and locks.
    pub const WATCHES: Self = Self(6);
    /// The number of shards can follow the cluster. Large values are sent ahead, and kept in blob files.
    pub const SCALING: Self = Self(7);
    /// Shards follow revised rules, by which tokens have fair shares and leases outlast an outage.
    pub const REVISED_RULES: Self = Self(8);
    /// Shards keep the keys and sessions of Consul datacenters.
    pub const CONSUL: Self = Self(9);
    /// A new cluster can have the partitioner `folders`. Writes can have slots, and idle watches share calls.
    pub const FOLDERS: Self = Self(10);
    /// Only served time counts against leases and sessions. Consul's trees may have any size, and a restore
    /// keeps the backup's settings.
    pub const SERVED_TIME: Self = Self(11);
    /// The map has options: further settings, stored by name.
    pub const OPTIONS: Self = Self(12);
    /// Transactions read ranges and keep TTLs.
    pub const RANGES: Self = Self(12);
    /// Shards keep etcd keyspaces.
    pub const ETCD: Self = Self(12);
    /// The coordinators keep a schedule of backups.
    pub const SCHEDULES: Self = Self(12);
    /// A shard takes writes while a majority of its disks has room.
    pub const FULL_DISKS: Self = Self(12);
    /// Shards refuse a write whose idempotency record they may have dropped. A schedule of backups keeps its
    /// options while it is off, and the names of certificates can be mapped to keyspaces.
    pub const BIRTHS: Self = Self(13);
    /// Splits are prepared, and replicas find the changes for an incremental backup.
    pub const LARGE_SHARDS: Self = Self(13);
    /// Leaders confirm reads by their journals, and the locks of a read say when they lapse.
    #[doc(hidden)]
    pub const JOURNALS: Self = Self(13);
    /// Keyspaces have wider limits, compact by themselves, and can be exported.
    #[doc(hidden)]
    pub const TENANTS: Self = Self(13);
    /// An import replaces the index entries of its cells, and reclaiming checks the expiry of each cell.
    #[doc(hidden)]
    pub const EXACT_IMPORTS: Self = Self(14);
    /// Imported keys of etcd keep their revisions, and a keyspace can allow larger requests.
    #[doc(hidden)]
    pub const KEPT_REVISIONS: Self = Self(14);
    /// Transactions and batches get, test and delete whole rows.
    #[doc(hidden)]
    pub const WHOLE_ROWS: Self = Self(14);
    /// Leaders have a home, coordinators have zones, and frames between zones are compressed.
    #[doc(hidden)]
    pub const ZONES: Self = Self(14);
    /// Shards log their changed keys for continuous backups, and a cluster can be a standby.
    #[doc(hidden)]
    pub const CONTINUOUS_BACKUPS: Self = Self(14);
    /// A follower answers a write that it has forwarded, as soon as it and the leader have the entry.
    #[doc(hidden)]
    pub const EARLY_ANSWERS: Self = Self(14);
    /// The last step of a transaction carries the claim of its idempotency key, if both have one shard.
    #[doc(hidden)]
    pub const CARRIED_CLAIMS: Self = Self(14);
    /// A read of a cell can leave out a large value.
    #[doc(hidden)]
    pub const PEEKS: Self = Self(14);
    /// The claim of an idempotency key records that its lease already waits for the lock.
    #[doc(hidden)]
    pub const LOCK_POLLS: Self = Self(14);
    /// A request with a lease does not claim an idempotency key that is random.
    #[doc(hidden)]
    pub const UNCLAIMED_KEYS: Self = Self(14);
}

/// The versions that this binary supports.
pub const SUPPORTED: VersionRange =
    VersionRange { min: ClusterVersion::FIRST, max: ClusterVersion::EXACT_IMPORTS };

/// The versions that a binary supports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VersionRange {
    /// The oldest one.
    pub min: ClusterVersion,
    /// The newest one.
    pub max: ClusterVersion,
}

/// A binary does not support the version of its cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Unsupported {
    /// The cluster is ahead of the binary.
    #[error("the cluster is at version {0}, and this binary supports {1}; run a newer binary")]
    TooOld(ClusterVersion, VersionRange),
    /// The binary has dropped the cluster's version.
    #[error(
        "the cluster is at version {0}, and this binary supports {1}; run an earlier binary on all nodes, and \
         `quoring version raise`"
    )]
    TooNew(ClusterVersion, VersionRange),
}

impl VersionRange {
    /// Checks that the range contains a version.
    pub fn check(self, version: ClusterVersion) -> Result<(), Unsupported> {
        match version {
            _ if version > self.max => Err(Unsupported::TooOld(version, self)),
            _ if version < self.min => Err(Unsupported::TooNew(version, self)),
            _ => Ok(()),
        }
    }
}

impl fmt::Display for ClusterVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Display for VersionRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} to {}", self.min, self.max)
    }
}
