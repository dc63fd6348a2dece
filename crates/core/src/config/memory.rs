//! The limits on a node's memory and disk space, and the ranges that they may be set to.

use std::ops::RangeInclusive;

/// Memory and disk limits of a node, set in `cluster.toml` for all nodes of this machine or on the command
/// line for one node. They may differ between nodes and change at a restart.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Memory {
    /// `cache`: memory for data read from the node's files, in bytes.
    pub cache_bytes: u64,
    /// `memtables`: memory for data not yet written to files, of the log and of the state together, in
    /// bytes.
    pub memtables_bytes: u64,
    /// `queues`: memory for log entries that wait for the disk, and for the newest entries on it, which are
    /// kept for followers and for applying, in bytes.
    pub queues_bytes: u64,
    /// `disk_reserve`: space that the node leaves free on its disk, in bytes.
    pub disk_reserve_bytes: u64,
}

impl Memory {
    /// The range of `cache`. With less, indexes and filters alone would evict each other.
    pub const CACHE_BYTES: RangeInclusive<u64> = 1 << 20..=1 << 40;
    /// The range of `memtables`. The minimum has room for a few entries of 1 MiB in each of four memtables;
    /// above the maximum, replaying a log after a crash would take minutes.
    pub const MEMTABLES_BYTES: RangeInclusive<u64> = 12 << 20..=64 << 30;
    /// The range of `queues`: at least a few entries, at most what the log writer can count.
    pub const QUEUES_BYTES: RangeInclusive<u64> = 2 << 20..=1 << 30;

    /// The range of `disk_reserve`.
    pub const DISK_RESERVE_BYTES: RangeInclusive<u64> = 0..=1 << 40;

    /// Returns the part of `memtables` that the log uses. Most of the log is purged before it would be
    /// written to a file. The rest belongs to the state.
    pub fn log_memtables_bytes(&self) -> u64 {
        self.memtables_bytes / 2
    }

    /// Returns the part of `queues` for entries that wait for the disk. The rest, for the newest entries on
    /// disk, is small on purpose: it holds what followers and state machines are about to read, and memory
    /// that is reused quickly stays in the processor's caches.
    pub fn waiting_bytes(&self) -> u64 {
        self.queues_bytes - self.queues_bytes / 16
    }
}
