//! Decides when to look for large values that were overwritten.
//!
//! A value counts as dead only once a compaction has met its successor. RocksDB compacts a level by the size
//! of its tables, in which a large value takes a few bytes. Each level could thus hide a copy of all large
//! values for ever.
//!
//! The tables above the last level are therefore compacted once the values have grown by half, and by the
//! size of all tables, which such a pass may rewrite. Level 0 is left to RocksDB, which compacts it by the
//! number of its files, unless the disk is full. A full disk also takes the tables without large values, as a
//! small value may have replaced a large one, unless the large values are few beside the tables.

use std::collections::BTreeSet;

use rocksdb::LiveFile;

use super::listing::{self, Listed};

/// A full disk rewrites up to this many bytes of tables for each byte of large values that may be dead.
/// Values that small ones have replaced can thus keep at most 6 % of a full store.
const MAX_REWRITE_FACTOR: u64 = 16;

/// Returns the tables to compact now. The values had `settled_bytes` after the last pass.
pub(super) fn due_tables(
    mut tables: Vec<LiveFile>,
    files: &[Listed],
    settled_bytes: u64,
    is_full: bool,
) -> Vec<LiveFile> {
    let live_bytes: u64 = files.iter().map(Listed::live_bytes).sum();
    let grown_bytes = live_bytes.saturating_sub(settled_bytes);
    let table_bytes: u64 = tables.iter().map(|table| table.size as u64).sum();
    let is_due = is_full || grown_bytes >= table_bytes.max(settled_bytes / 2);
    let takes_all = is_full && live_bytes * MAX_REWRITE_FACTOR >= table_bytes;
    let linked: BTreeSet<u64> = files.iter().flat_map(|file| file.tables.iter().copied()).collect();
    let last_level = tables.iter().map(|table| table.level).max().unwrap_or(0);
    tables.retain(|table| {
        let is_above = if table.level == 0 { is_full } else { table.level < last_level };
        let is_linked = listing::table_number(&table.name).is_some_and(|number| linked.contains(&number));
        is_due && is_above && (is_linked || takes_all)
    });
    tables
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the levels of the due tables, among four of 10 bytes. That of level 4 has no large values.
    fn due(live_bytes: u64, settled_bytes: u64, is_full: bool) -> Vec<i32> {
        let table = |level: i32| LiveFile {
            column_family_name: String::new(),
            name: format!("/{level:06}.sst"),
            size: 10,
            level,
            start_key: None,
            end_key: None,
            num_entries: 0,
            num_deletions: 0,
        };
        let files = [Listed { number: 9, bytes: live_bytes, dead_bytes: 0, tables: vec![0, 5, 6] }];
        let due = due_tables([0, 4, 5, 6].map(table).into(), &files, settled_bytes, is_full);
        due.iter().map(|table| table.level).collect()
    }

    #[test]
    fn upper_tables_are_due_when_the_values_have_grown_or_the_disk_is_full() {
        assert_eq!(due(1_499, 1_000, false), [0; 0]);
        assert_eq!(due(1_500, 1_000, false), [5]);
        assert_eq!(due(39, 0, false), [0; 0], "the pass would cost more than it can gain");
        assert_eq!(due(1_000, 1_000, true), [0, 4, 5]);
        assert_eq!(due(3, 3, true), [0, 4, 5], "the tables may outweigh what they hide");
        assert_eq!(due(2, 2, true), [0, 5], "a few large values must not make every small write costly");
    }
}
