//! Notices that the directory of an open store was deleted, moved or replaced. Open files go on working then,
//! so the store would acknowledge writes that no later process can find.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use crate::error::StoreError;

/// What stays the same file for as long as a store is open. RocksDB replaces its `CURRENT`, but never these.
const ANCHORS: [&str; 3] = ["wal", "log/IDENTITY", "data/IDENTITY"];

/// The paths of the anchors, each with its inode. Empty for a store in memory.
#[derive(Default)]
pub(crate) struct Presence(Vec<(PathBuf, u64)>);

impl Presence {
    pub(crate) fn of(dir: &Path) -> Presence {
        let anchor = |name| Some((dir.join(name), fs::metadata(dir.join(name)).ok()?.ino()));
        Presence(ANCHORS.into_iter().filter_map(anchor).collect())
    }

    /// Fails if an anchor is gone. An error that may pass proves nothing.
    pub(crate) fn check(&self) -> Result<(), StoreError> {
        let is_gone = |(path, inode): &&(PathBuf, u64)| match fs::metadata(path) {
            Ok(file) => file.ino() != *inode,
            Err(error) => matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory),
        };
        let Some((path, _)) = self.0.iter().find(is_gone) else { return Ok(()) };
        let reason = "it was deleted, moved or replaced while the store was open".to_owned();
        Err(StoreError::File { verb: "find", path: path.clone(), reason, code: None })
    }
}
