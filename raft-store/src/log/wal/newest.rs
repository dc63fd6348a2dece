//! The marker that names the newest file of the WAL, so that an opening notices a lost or shortened file.
//!
//! Records alone cannot tell a file that has lost its end from one whose last write a crash has torn. The
//! marker `0-newest-N` therefore promises three things:
//!
//! - Some file up to the number `N` has a header.
//! - Every file from the last one with a header up to `N` exists.
//! - Each of these files got its whole length before a record was written to it.
//!
//! The marker moves to a file after the file's name and length are durable, and before the file is used. For
//! example, segment 7 is being written and file 8 is ready, so the marker is `0-newest-8`. If somebody
//! deletes file 7, or cuts it in the middle of its records, the store does not open.
//!
//! A file with a number above `N` voids the promise. It is left by a crash just before the marker moved, or
//! by a program that knows no marker.

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};

use crate::{disk::dirs::sync_dir, error::StoreError};

/// It sorts before every segment, so that a copy in the order of names has the marker if it has a segment.
const PREFIX: &str = "0-newest-";

pub(super) fn path(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("{PREFIX}{number:020}"))
}

/// Returns the number in the name of a marker.
pub(super) fn number_of(path: &Path) -> Option<u64> {
    path.file_name()?.to_str()?.strip_prefix(PREFIX)?.parse().ok()
}

/// Moves the marker from the file before this one, if it is there. Durable on return.
pub(super) fn advance(dir: &Path, number: u64) -> Result<(), StoreError> {
    let marker = path(dir, number);
    let moved = match fs::rename(path(dir, number.wrapping_sub(1)), &marker) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => File::create(&marker).map(drop),
        moved => moved,
    };
    moved.and_then(|()| sync_dir(dir)).map_err(StoreError::file("create", &marker))
}

/// Moves the marker back, before the unused files after the number `to` are deleted. Durable on return.
pub(super) fn set_back(dir: &Path, from: u64, to: u64) -> Result<(), StoreError> {
    let marker = path(dir, to);
    fs::rename(path(dir, from), &marker)
        .and_then(|()| sync_dir(dir))
        .map_err(StoreError::file("create", &marker))
}

/// Removes markers, before the files that they name are given up. Durable on return.
pub(super) fn remove(dir: &Path, numbers: Vec<u64>) -> Result<(), StoreError> {
    for marker in numbers.into_iter().map(|number| path(dir, number)) {
        let removed = fs::remove_file(&marker).and_then(|()| sync_dir(dir));
        removed.map_err(StoreError::file("remove", &marker))?;
    }
    Ok(())
}
