//! Counters of the store, cheap enough to be always on.

/// The values of the store's counters at one moment. Totals count since the store was opened.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Stats {
    /// Number of `append` calls.
    pub appends_total: u64,
    /// Number of entries appended.
    pub entries_total: u64,
    /// Number of votes saved.
    pub votes_total: u64,
    /// Number of batches written to the log, synced or not.
    pub batches_total: u64,
    /// Number of operations in these batches; divided by `batches_total`, the mean batch size.
    pub batch_ops_total: u64,
    /// Size of the largest batch so far, in operations.
    pub batch_ops_max: u64,
    /// Bytes written to the log.
    pub log_bytes_total: u64,
    /// Number of batches that were synced.
    pub syncs_total: u64,
    /// Time spent writing and syncing these batches, in µs.
    pub sync_us_total: u64,
    /// Time spent on the slowest of these batches, in µs.
    pub sync_us_max: u64,
    /// Number of batches written to the data instance.
    pub applies_total: u64,
    /// Bytes written to the data instance in these batches.
    pub apply_bytes_total: u64,
    /// Number of requested flushes of the data instance.
    pub flushes_total: u64,
    /// Number of snapshots installed.
    pub installs_total: u64,
    /// Number of groups created by a fork.
    pub forks_total: u64,
    /// Memory held by the block cache, in bytes.
    pub block_cache_bytes: u64,
    /// Number of key reads that a memtable of the data instance answered.
    pub memtable_hits_total: u64,
    /// Number of key reads that had to go to the files of the data instance.
    pub memtable_misses_total: u64,
    /// Number of block reads of the data instance that the block cache answered.
    pub block_cache_hits_total: u64,
    /// Number of block reads of the data instance that had to go to its files.
    pub block_cache_misses_total: u64,
    /// Memory held by the log's memtables, in bytes.
    pub log_memtable_bytes: u64,
    /// Memory held by the data's memtables, in bytes.
    pub data_memtable_bytes: u64,
    /// Memory held by the newest entries of all groups, in bytes.
    pub log_tail_bytes: u64,
    /// Approximate size of the log entries of all groups that are not purged, in bytes.
    pub log_held_bytes: u64,
    /// Size of the log's files, without the WAL, in bytes.
    pub log_file_bytes: u64,
    /// Size of the data instance's tables and blob files, in bytes.
    pub data_file_bytes: u64,
    /// Number of level 0 files of the data instance; too many of them stall writes.
    pub data_l0_files: u64,
}
