//! Decides whether a directory may become a store. Nothing in it is created, moved or removed before that.
//!
//! A directory is a store's if its lock file has a store's id, if its WAL has a segment of this crate, or if
//! a marker says that a store was begun there. Any other directory must have none of the store's names in
//! use: `./data` with a `wal` in it is what other programs write, too. Empty directories do not count, so
//! that a part can be a link to another disk, or a mount point.

use std::fs;
use std::io::{self, Read as _};
use std::path::Path;

use uuid::Uuid;

use crate::{
    disk::{
        lock::LOCK_FILE,
        markers::{self, Markers},
    },
    error::StoreError,
};

/// The directories of a store.
const PARTS: [&str; 4] = ["wal", "log", "data", "snapshot"];

/// What a new file system has in its root.
const LOST_AND_FOUND: &str = "lost+found";

/// The most bytes that are read of a lock file, which may be another program's.
const LOCK_READ_BYTES: u64 = 64;

/// Returns whether a store was created, or at least begun, in a directory.
pub(crate) fn is_claimed(dir: &Path) -> Result<bool, StoreError> {
    // The marker first: it is removed after the id is written.
    let is_begun = Markers::at(dir).is_begun();
    let (path, mut text) = (dir.join(LOCK_FILE), Vec::new());
    if path.is_file() {
        let read = fs::File::open(&path).and_then(|file| file.take(LOCK_READ_BYTES).read_to_end(&mut text));
        read.map_err(StoreError::file("read", &path))?;
    }
    Ok(is_begun || Uuid::try_parse_ascii(text.trim_ascii_end()).is_ok())
}

/// Fails if a directory without a store has anything under a name of the store's, or under one of `further`.
pub(crate) fn check_vacant(dir: &Path, further: &[&'static str]) -> Result<(), StoreError> {
    let files = [LOCK_FILE].into_iter().chain(markers::names()).chain(further.iter().copied());
    for (name, is_part) in PARTS.into_iter().map(|name| (name, true)).chain(files.map(|name| (name, false))) {
        let path = dir.join(name);
        if fs::symlink_metadata(&path).is_err() {
            continue;
        }
        let reason = match is_part.then(|| is_empty(&path)) {
            Some(Ok(true)) => continue,
            Some(Err(error)) if error.kind() == io::ErrorKind::NotFound => {
                "it is a link to nothing; mount its disk, or create the directory that it names".to_owned()
            }
            Some(Err(error)) if error.kind() != io::ErrorKind::NotADirectory => error.to_string(),
            _ => format!(
                "it belongs to another program, or to a store that is gone, and nothing was changed; choose \
                 another directory than {}, or move it away",
                dir.display()
            ),
        };
        return Err(StoreError::File { verb: "use", path, reason, code: None });
    }
    Ok(())
}

fn is_empty(dir: &Path) -> io::Result<bool> {
    for entry in fs::read_dir(dir)? {
        if entry?.file_name() != LOST_AND_FOUND {
            return Ok(false);
        }
    }
    Ok(true)
}
