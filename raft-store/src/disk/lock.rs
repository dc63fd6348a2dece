//! The lock that keeps a second process out of a store's directory.

use std::fs::{File, TryLockError};
use std::path::Path;

use crate::disk::dirs::create_dir_durably;
use crate::error::StoreError;

/// The file that is locked while the store is open. It contains the id of a completely created store.
pub(crate) const LOCK_FILE: &str = "LOCK";

/// Locks a directory until the file is dropped, and creates it if it is missing.
pub(crate) fn lock(dir: &Path) -> Result<File, StoreError> {
    create_dir_durably(dir).map_err(StoreError::file("create the directory", dir))?;
    let path = dir.join(LOCK_FILE);
    let file = File::options()
        .create(true)
        .truncate(false)
        .read(true)
        .write(true)
        .open(&path)
        .map_err(StoreError::file("open", &path))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(StoreError::Locked { dir: dir.to_owned() }),
        Err(TryLockError::Error(error)) => Err(StoreError::file("lock", &path)(error)),
    }
}
