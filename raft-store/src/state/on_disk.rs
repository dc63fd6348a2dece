//! The state as its files hold it, read past every cache.
//!
//! A block in RocksDB's cache or in the kernel's is whole even if the disk has lost it since. A copy that was
//! read from there is no reason for another node to give up its own. RocksDB cannot be told to ignore its
//! cache, so this module opens the files a second time, read-only and without one.

use std::fs::File;
use std::io::{self, ErrorKind, Read as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use parking_lot::MutexGuard;
use rocksdb::{BlockBasedOptions, DB};
use rustix::fs::OFlags;

use crate::{
    error::StoreError,
    state::{
        engine::Data,
        read::{Scan, scan_options},
    },
};

/// The most files that the second instance keeps open; RocksDB's minimum.
const OPEN_FILES: i32 = 20;
/// Number of bytes that one read takes from the disk.
const READAHEAD_BYTES: usize = 256 << 10;
/// The alignment that direct I/O needs at most, in bytes.
const PAGE: usize = 4096;

/// The files of the state at one moment. No file is deleted while this exists, so do not keep it for long.
pub(super) struct OnDisk<'a> {
    db: DB,
    pinned: PinnedFiles<'a>,
    /// Instances that overlap would never let RocksDB delete a file, and would take too many descriptors.
    _turn: MutexGuard<'a, ()>,
}

struct PinnedFiles<'a>(&'a Data);

impl<'a> OnDisk<'a> {
    /// Returns `None` for a store in memory. A failure to open says nothing about damage. Blocks.
    pub(super) fn open(data: &'a Data) -> Result<Option<OnDisk<'a>>, StoreError> {
        if data.staging.in_memory {
            return Ok(None);
        }
        let failed = |error: rocksdb::Error| StoreError::Engine {
            verb: "open the files of the state",
            reason: error.into_string(),
        };
        let _turn = data.on_disk_turn.lock();
        let current = data.db.path().join("CURRENT");
        let is_direct = has_direct_io(&current).map_err(StoreError::file("read", &current))?;
        data.db.disable_file_deletions().map_err(failed)?;
        let pinned = PinnedFiles(data);
        let db = DB::open_for_read_only(&options(is_direct), data.db.path(), false).map_err(failed)?;
        Ok(Some(OnDisk { db, pinned, _turn }))
    }

    /// Returns the cells of a space in a range. Cells that are only in a memtable are not among them.
    pub(super) fn scan(&self, space: u64, from: &[u8], to: Option<&[u8]>) -> Scan<'_> {
        let mut read = scan_options(space, from, to);
        read.set_readahead_size(READAHEAD_BYTES);
        Scan::of(self.pinned.0, self.db.raw_iterator_opt(read))
    }
}

impl Drop for PinnedFiles<'_> {
    fn drop(&mut self) {
        if let Err(error) = self.0.db.enable_file_deletions() {
            tracing::error!(%error, "let RocksDB delete files again");
        }
    }
}

/// Returns whether a file can be read with direct I/O. A read-only RocksDB does not find out before it scans.
fn has_direct_io(path: &Path) -> io::Result<bool> {
    let mut buffer = vec![0; 2 * PAGE];
    let address = buffer.as_ptr().addr();
    let page = &mut buffer[address.next_multiple_of(PAGE) - address..][..PAGE];
    let file = File::options().read(true).custom_flags(OFlags::DIRECT.bits().cast_signed()).open(path);
    match file.and_then(|mut file| file.read(page)) {
        Ok(_) => Ok(true),
        Err(error) if error.kind() == ErrorKind::InvalidInput => Ok(false),
        Err(error) => Err(error),
    }
}

fn options(is_direct: bool) -> rocksdb::Options {
    let mut table = BlockBasedOptions::default();
    table.disable_cache();
    let mut options = rocksdb::Options::default();
    options.set_block_based_table_factory(&table);
    options.set_use_direct_reads(is_direct);
    // A damaged file fails only the scans that need it. Checksums are verified all the same.
    options.set_paranoid_checks(false);
    options.set_skip_stats_update_on_db_open(true);
    options.set_max_open_files(OPEN_FILES);
    options.set_max_file_opening_threads(1);
    options
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_refusal_of_direct_io_means_that_there_is_none() {
        assert!(!has_direct_io(Path::new("/proc/self/stat")).unwrap());
        assert!(has_direct_io(Path::new("/proc/self/missing")).is_err());
    }
}
