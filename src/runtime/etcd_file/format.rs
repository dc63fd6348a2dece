//! The bytes of the file. Numbers in pages are little-endian.
//!
//! ```text
//! page     its number (8), kind (2), items (2), further pages (4); a header for each item; keys and values
//! branch   item: offset of its key from its header (4), key's length (4), child's page (8)
//! leaf     item: 1 for a bucket (4), offset (4), key's length (4), value's length (4)
//! bucket   its root page (8), a counter (8); with page 0, its only page follows
//! meta     pages 0 and 1: magic (4), version (4), page size (4), flags (4), the bucket of all buckets (16),
//!          list of free pages (8), number of pages (8), transaction (8), FNV-1a of all that (8)
//! ```
//!
//! The bucket `key` has each change under its revision, and a tombstone has a `t` behind that. The bucket
//! `lease` has the leases, and `meta` has the compacted revision and the index of the last applied entry.

pub(super) const MAGIC: u64 = 0xED0C_DAED;
pub(super) const VERSION: u64 = 2;
/// The size of the header of a page, of an item, and of a bucket.
pub(super) const HEADER_BYTES: usize = 16;
pub(super) const META_BYTES: usize = 56;
pub(super) const CHECKSUM_BYTES: u64 = 32;
pub(super) const REVISION_BYTES: usize = 17;
pub(super) const BRANCH: u64 = 1;
pub(super) const LEAF: u64 = 2;
pub(super) const META: u64 = 4;
pub(super) const APPLIED_KEY: &str = "consistent_index";
pub(super) const COMPACTION_KEYS: [&str; 2] = ["finishedCompactRev", "scheduledCompactRev"];

pub(super) fn fnv(bytes: &[u8]) -> u64 {
    bytes
        .iter()
        .fold(0xCBF2_9CE4_8422_2325, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01B3))
}
