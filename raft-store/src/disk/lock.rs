//! The lock that keeps a second process out of a store's directory.

use std::fs::{File, TryLockError};
use std::path::Path;

use crate::{disk::dirs::create_dir_durably, error::StoreError};

/// The file that is locked while the store is open. It contains the id of a completely created store.
pub(crate) const LOCK_FILE: &str = "LOCK";

/// The locks of a store, until this is dropped.
pub(crate) struct Lock {
    /// `wal` may be a link, and a copy of the directory then leads to the same WAL. It is released first.
    _wal: Option<File>,
    pub(crate) file: File,
}

/// Locks a directory, and creates it if it is missing.
pub(crate) fn lock(dir: &Path) -> Result<Lock, StoreError> {
    create_dir_durably(dir).map_err(StoreError::file("create the directory", dir))?;
    let (path, wal) = (dir.join(LOCK_FILE), dir.join("wal"));
    let file = File::options()
        .create(true)
        .truncate(false)
        .read(true)
        .write(true)
        .open(&path)
        .map_err(StoreError::file("open", &path))?;
    match file.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => return Err(StoreError::Locked { dir: dir.to_owned() }),
        Err(TryLockError::Error(error)) => return Err(StoreError::file("lock", &path)(error)),
    }
    // Other errors pass: some file systems lock no directories, and the WAL reports its own.
    let opened = File::open(&wal).ok();
    if opened.as_ref().is_some_and(|wal| matches!(wal.try_lock(), Err(TryLockError::WouldBlock))) {
        return Err(StoreError::Locked { dir: wal });
    }
    Ok(Lock { _wal: opened, file })
}
