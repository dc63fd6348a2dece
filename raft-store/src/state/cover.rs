//! Covers a long run of deleted cells by a range tombstone, which a scan passes in one seek.
//!
//! A compaction would remove the run, but also rewrite every file that its young files span. For the head of
//! a queue, that is the whole store, again and again.
//!
//! **A cover hides no live cell.** It ends at the first key that was live after the watch for puts began, or
//! that was put since. For example, `job/1` to `job/9` are deleted, and the walk finds `user/1`. Meanwhile
//! `job/10` is put, which sorts behind `job/1`. The cover then ends at `job/10`. It is written while no group
//! of the space can write, so no put comes between that look and the cover.

use rocksdb::WriteBatch;

use crate::{
    codec::keys::{CELL_PREFIX_BYTES, DataKey},
    error::StoreError,
    state::{engine::Data, read::scan_options},
};

impl Data {
    /// Covers the deleted cells from a key of the database on. It may do nothing. Blocks.
    pub(super) fn cover(&self, from: &[u8]) -> Result<(), StoreError> {
        let mut spaces = self.all().into_iter().filter_map(|group| Some(group.space().ok()?.id));
        let Some(space) = spaces.find(|id| from.starts_with(&DataKey::Cell(*id, &[]).encode())) else {
            return Ok(());
        };
        let local = &from[CELL_PREFIX_BYTES..];
        let holders = self.holders(space);
        // A batch that has passed the watch unseen is written before the locks are free.
        let Some(watch) = self.gaps.watch(space, local) else { return Ok(()) };
        if self.while_unwritten(space, &holders, || ()).is_none() {
            return Ok(());
        }
        let mut options = scan_options(space, local, None);
        options.fill_cache(false);
        let mut cells = self.db.raw_iterator_opt(options);
        cells.seek_to_first();
        cells.status().map_err(|error| self.read_error(error))?;
        let live = cells.key().map_or_else(|| DataKey::space_end(space), <[u8]>::to_vec);
        let write = || {
            let end = live.min(watch.lowest_put());
            (*from < *end).then(|| {
                let mut batch = WriteBatch::default();
                batch.delete_range(from, &end);
                self.write(batch).map(|()| watch.open(end))
            })
        };
        self.while_unwritten(space, &holders, write).flatten().unwrap_or(Ok(()))
    }
}
