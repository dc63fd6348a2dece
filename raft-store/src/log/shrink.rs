//! Gives back the space of purged entries without further writes.
//!
//! Under writes, each new segment starts a checkpoint, and RocksDB compacts as its files arrive. An idle node
//! or a full disk has neither, so the program asks for these steps. Each frees more than it writes.
//!
//! A compaction copies the entries that the logs hold, and also the removed ones that no checkpoint has told
//! RocksDB of. For example, a disk fills up, and the node purges the 35 MiB that it has kept for a lagging
//! member. The logs now hold nothing, but a compaction would copy 35 MiB. A checkpoint therefore comes first.

use rocksdb::{BottommostLevelCompaction, CompactOptions};

use crate::{
    error::StoreError,
    log::{Logs, checkpoint::Thrift, op::Change},
};

/// RocksDB's files are compacted once they exceed twice the size of all entries by this much, in bytes.
const MIN_DEAD_BYTES: u64 = 4 << 20;

/// With less room than this, in bytes, the WAL keeps one spare file, as it might not get a new one.
const MIN_ROOM_BYTES: u64 = 16 << 20;

impl Logs {
    /// See [`crate::Store::shrink_log`]. A step may write `room_bytes` before it frees any.
    pub(crate) fn shrink(&self, room_bytes: u64) -> Result<bool, StoreError> {
        self.health.check()?;
        // A compaction that reads a corrupted block fails, and every later write with it.
        if self.health.is_corrupted() {
            return Ok(false);
        }
        let (held_bytes, file_bytes) = (self.held_bytes(), self.file_bytes());
        let has_room = held_bytes <= room_bytes;
        let may_copy = |bytes: u64| bytes <= room_bytes && file_bytes >= 2 * bytes + MIN_DEAD_BYTES;
        let is_bloated = may_copy(held_bytes);
        let thrift = if has_room { Thrift::OfSpace } else { Thrift::OfWrites };
        let wants_compaction = is_bloated && self.writer.engine().has_uncompacted_removals;
        if wants_compaction {
            // Purges are written lazily, and the engine must know all that `held_bytes` leaves out.
            self.sync()?;
        }

        let mut engine = self.writer.engine();
        if self.health.poison_on_error(engine.is_checkpointing())? {
            return Ok(true);
        }
        let Some(wal) = engine.wal() else { return Ok(false) };
        wal.delete_spare_files(usize::from(room_bytes < MIN_ROOM_BYTES))?;
        if wants_compaction && may_copy(held_bytes + engine.untold_bytes()) {
            engine.has_uncompacted_removals = false;
            drop(engine);
            self.compact();
            return Ok(true);
        }
        if engine.count_released(thrift) == 0 && !(is_bloated && engine.has_untold_removals()) {
            return Ok(false);
        }
        drop(engine);
        self.write_durably(Change::Sync)?;
        self.health.poison_on_error(self.writer.engine().checkpoint_now(thrift, &self.health)).map(|()| true)
    }

    fn compact(&self) {
        let mut options = CompactOptions::default();
        options.set_exclusive_manual_compaction(false);
        // A file that overlaps nothing is otherwise moved down with its removed entries.
        options.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
        self.db.compact_range_opt(None::<&[u8]>, None::<&[u8]>, &options);
    }
}
