//! Gives up a store whose log is damaged. Its votes and acknowledgements are no longer all known, so no store
//! may use its id again.
//!
//! `ABANDONED` is written first and moved last. While it is there the directory does not open, so a crash
//! leaves no mixture of two stores, and the next call continues.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use crate::{
    disk::{
        dirs::{create_dir_durably, sync_dir},
        lock::{LOCK_FILE, lock},
        markers::{ABANDONED_FILE, Markers},
        mounts::{check_movable, is_elsewhere},
    },
    error::StoreError,
};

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
    check_movable(dir, &["log", "data"])?;
    markers.abandon(reason)?;
    create_dir_durably(&aside).map_err(StoreError::file("create", &aside))?;
    let wal = dir.join("wal");
    if is_elsewhere(&wal, dir) {
        move_segments(&wal, &aside).map_err(StoreError::file("move aside the files of", &wal))?;
    } else {
        move_aside("wal")?;
    }
    ["log", "data"].into_iter().try_for_each(move_aside)?;
    let emptied = lock.file.set_len(0).and_then(|()| lock.file.sync_all());
    emptied.map_err(StoreError::file("empty", &dir.join(LOCK_FILE)))?;
    markers.clear()?;
    markers.set_successor(true)?;
    move_aside(ABANDONED_FILE)?;
    Ok(aside)
}

/// Moves the segments of a WAL into a directory of its own, with the name of `aside`.
fn move_segments(wal: &Path, aside: &Path) -> io::Result<()> {
    let inner = wal.join(aside.file_name().unwrap_or_default());
    create_dir_durably(&inner)?;
    for entry in fs::read_dir(wal)? {
        let name = entry?.file_name();
        let number = name.to_str().and_then(|name| name.strip_suffix(".wal"));
        if number.is_some_and(|number| number.parse::<u64>().is_ok()) {
            fs::rename(wal.join(&name), inner.join(&name))?;
        }
    }
    sync_dir(&inner)?;
    sync_dir(wal)
}
