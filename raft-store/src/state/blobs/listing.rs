//! The blob files that RocksDB has at one moment.
//!
//! The binding lists only tables, so this module reads the text of the property `rocksdb.sstables`. RocksDB's
//! version is pinned, and the tests in `tests/store/blobs.rs` fail if that text changes.

use rocksdb::DB;

/// RocksDB's account of one blob file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Listed {
    pub(super) number: u64,
    /// Size of all its records, in bytes.
    pub(super) bytes: u64,
    /// Size of the records whose keys a compaction has dropped, in bytes.
    pub(super) dead_bytes: u64,
    /// The numbers of the tables that refer to this file and to no older one.
    pub(super) tables: Vec<u64>,
}

impl Listed {
    pub(super) fn live_bytes(&self) -> u64 {
        self.bytes.saturating_sub(self.dead_bytes)
    }
}

/// Returns whether there are blob files.
pub(super) fn has_files(db: &DB) -> Result<bool, rocksdb::Error> {
    Ok(db.property_int_value("rocksdb.num-blob-files")? > Some(0))
}

/// Returns the blob files, oldest first.
pub(super) fn list(db: &DB) -> Result<Vec<Listed>, rocksdb::Error> {
    if !has_files(db)? {
        return Ok(Vec::new());
    }
    Ok(db.property_value("rocksdb.sstables")?.unwrap_or_default().lines().filter_map(parse).collect())
}

/// Returns the number in the name of a table, such as `/000012.sst`.
pub(super) fn table_number(name: &str) -> Option<u64> {
    name.trim_start_matches('/').strip_suffix(".sst")?.parse().ok()
}

fn parse(line: &str) -> Option<Listed> {
    let number = |name: &str| line.split_once(name)?.1.split_whitespace().next()?.parse().ok();
    let (tables, _) = line.split_once("linked_ssts: {")?.1.split_once('}')?;
    Some(Listed {
        number: number("blob_file_number:")?,
        bytes: number("total_blob_bytes:")?,
        dead_bytes: number("garbage_blob_bytes:")?,
        tables: tables.split_whitespace().filter_map(|table| table.parse().ok()).collect(),
    })
}
