//! Finds the values that smaller ones have replaced, once the store is idle.
//!
//! A write does not read the value that it replaces. Only a compaction meets both, and RocksDB compacts by
//! the bytes that arrive. A few small writes can thus hide any amount of dead data for ever. A *pass*
//! compacts all tables down to the last level. It is due in two cases, in which its gain or its cost is
//! known:
//!
//! - The store is small, and many of its keys may have been written since the last pass. The writes then pay
//!   for the pass.
//! - A sample of the values in blob files shows that many of them are replaced.

use std::sync::atomic::Ordering;
use std::time::Instant;

use rocksdb::{CompactOptions, ReadOptions};

use crate::{
    error::StoreError,
    options::BLOB_MIN_BYTES,
    state::{engine::Data, write_count::Probe},
};

/// The fewest bytes in files for which a pass is due.
const MIN_FILE_BYTES: u64 = 8 << 20;
/// The most bytes in tables that a pass rewrites without evidence of dead values.
const MAX_UNPROVEN_BYTES: u64 = 1 << 30;
/// One in this many keys must have been written, or one in this many bytes of blob files must be replaced.
const DEAD_SHARE: u64 = 4;
/// Number of large values that are looked up.
const PROBES: u64 = 32;
/// The next lookups wait for this multiple of the time that the last ones took.
const PROBE_PATIENCE: u32 = 100;

impl Data {
    /// See [`crate::Store::find_replaced_values`].
    pub(crate) fn find_replaced_values(&self) -> Result<bool, StoreError> {
        self.health.check()?;
        let read = |name: &str| self.db.property_int_value(name).ok().flatten().unwrap_or(0);
        let (table_bytes, blob_bytes) =
            (read("rocksdb.total-sst-files-size"), read("rocksdb.total-blob-file-size"));
        if table_bytes + blob_bytes < MIN_FILE_BYTES || self.health.has_bad_state() {
            return Ok(false);
        }
        let written = self.write_count.written.load(Ordering::Relaxed);
        let is_paid_for = table_bytes <= MAX_UNPROVEN_BYTES
            && written > 0
            && written * DEAD_SHARE >= read("rocksdb.estimate-num-keys");
        // The dead values must also be worth the rewriting of the tables.
        let is_due =
            is_paid_for || (blob_bytes * DEAD_SHARE >= table_bytes && self.has_replaced_blobs(written)?);
        if !is_due {
            return Ok(false);
        }
        self.write_count.written.fetch_sub(written, Ordering::Relaxed);
        self.flush()?;
        let mut options = CompactOptions::default();
        options.set_exclusive_manual_compaction(false);
        self.db.compact_range_opt(None::<&[u8]>, None::<&[u8]>, &options);
        Ok(true)
    }

    /// Returns whether many values of the blob files are replaced, and RocksDB does not know it.
    fn has_replaced_blobs(&self, written: u64) -> Result<bool, StoreError> {
        let mut last = self.write_count.last_probe.lock();
        let is_recent =
            |last: &Probe| last.written == written || last.ended.elapsed() < last.took * PROBE_PATIENCE;
        if last.as_ref().is_some_and(is_recent) {
            return Ok(false);
        }
        let (began, sizes) = (Instant::now(), self.blob_sizes()?);
        let mut options = ReadOptions::default();
        options.fill_cache(false);
        let mut replaced = 0;
        for key in sizes.spread(PROBES) {
            let value =
                self.db.get_pinned_opt(key, &options).map_err(|error| self.read_error_at(error, key))?;
            replaced += u64::from(value.is_none_or(|value| (value.len() as u64) < BLOB_MIN_BYTES));
        }
        *last = Some(Probe { written, ended: Instant::now(), took: began.elapsed() });
        Ok(replaced * DEAD_SHARE >= PROBES && self.has_unmet_tables()?)
    }

    /// Returns whether a pass would bring any two versions of a key together.
    fn has_unmet_tables(&self) -> Result<bool, StoreError> {
        self.flush()?;
        let tables = self.db.live_files().map_err(StoreError::data_engine("list its files"))?;
        let last_level = tables.iter().map(|table| table.level).max().unwrap_or(0);
        Ok(tables.len() > 1 && tables.iter().any(|table| table.level == 0 || table.level < last_level))
    }
}
