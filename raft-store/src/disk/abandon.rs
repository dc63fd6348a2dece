//! Gives up a store whose log is damaged. Its votes and acknowledgements are no longer all known, so no store
//! may use its id again.
//!
//! `ABANDONED` is written first and moved last. While it is there the directory does not open, so a crash
//! leaves no mixture of two stores, and the next call continues.

use std::fs;
use std::path::{Path, PathBuf};

use crate::disk::dirs::{create_dir_durably, sync_dir};
use crate::disk::lock::{LOCK_FILE, lock};
use crate::disk::markers::{ABANDONED_FILE, Markers};
use crate::error::StoreError;

/// Maximum number of abandoned stores in a directory. A disk that damages more needs an operator.
const MAX_ABANDONED: usize = 4;

/// Moves a closed store into a subdirectory, which it returns. Deletes no data. The next open creates a
/// [successor](crate::Store::is_successor) with a new id. Blocks.
pub fn set_aside(dir: &Path, reason: &str) -> Result<PathBuf, StoreError> {
    let (lock, markers) = (lock(dir)?, Markers::at(dir));
    let mut places = (1..=MAX_ABANDONED).map(|number| dir.join(format!("store.damaged-{number}")));
    let aside = places.find(|place| !place.join(ABANDONED_FILE).exists()).ok_or_else(|| {
        let what = format!("{reason}, as in {MAX_ABANDONED} stores before it; replace the disk");
        StoreError::Damaged { dir: dir.to_owned(), what }
    })?;
    let move_aside = |name: &str| {
        let from = dir.join(name);
        let moved = || {
            if from.try_exists()? {
                fs::rename(&from, aside.join(name))?;
            }
            sync_dir(&aside)?;
            sync_dir(dir)
        };
        moved().map_err(StoreError::file("move aside", &from))
    };
    markers.abandon(reason)?;
    create_dir_durably(&aside).map_err(StoreError::file("create", &aside))?;
    ["wal", "log", "data"].into_iter().try_for_each(move_aside)?;
    let emptied = lock.set_len(0).and_then(|()| lock.sync_all());
    emptied.map_err(StoreError::file("empty", &dir.join(LOCK_FILE)))?;
    markers.clear()?;
    markers.set_successor(true)?;
    move_aside(ABANDONED_FILE)?;
    Ok(aside)
}
