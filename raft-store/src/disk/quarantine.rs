//! States that were set aside, as `data.damaged-N`. A rebuild deletes nothing: a damaged state may have the
//! last whole copy of a cell. The program has one deleted later, once it knows that to be false.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use crate::{
    disk::{dirs::sync_dir, mounts::check_movable},
    error::StoreError,
};

/// Maximum number of states that are kept beside the current one. A disk that damages more needs an operator.
const MAX_QUARANTINED: usize = 4;

/// The file in a state that only waits for its replacement. Other states stay for an operator to examine.
const REPLACED_FILE: &str = "REPLACED";

fn places(dir: &Path) -> impl Iterator<Item = PathBuf> {
    (1..=MAX_QUARANTINED).map(|number| dir.join(format!("data.damaged-{number}")))
}

/// Returns where the state can be set aside.
pub(crate) fn free_place(dir: &Path) -> Result<PathBuf, StoreError> {
    check_movable(dir, &["data"])?;
    places(dir).find(|place| fs::symlink_metadata(place).is_err()).ok_or_else(|| StoreError::File {
        verb: "set aside the damaged state",
        path: dir.join("data"),
        reason: format!(
            "data.damaged-1 to -{MAX_QUARANTINED} are taken, and nothing was deleted; replace the disk, or move \
             them elsewhere and start this node again"
        ),
        code: None,
    })
}

/// Moves the state aside, if there is one. Durable on return.
pub(crate) fn set_aside(dir: &Path) -> Result<(), StoreError> {
    let data = dir.join("data");
    if data.exists() {
        let aside = free_place(dir)?;
        fs::rename(&data, &aside).map_err(StoreError::file("move aside", &data))?;
        tracing::error!(dir = %aside.display(), "damaged state moved aside");
    }
    sync_dir(dir).map_err(StoreError::file("sync", dir))
}

/// Marks the current state as one that is of no interest once it is replaced.
pub(crate) fn mark_replaced(dir: &Path) -> Result<(), StoreError> {
    let (data, path) = (dir.join("data"), dir.join("data").join(REPLACED_FILE));
    File::create(&path).and_then(|_| sync_dir(&data)).map_err(StoreError::file("write", &path))
}

/// Returns the states that were set aside with that mark. What a link leads to is left to the operator.
pub(crate) fn replaced(dir: &Path) -> Vec<PathBuf> {
    places(dir).filter(|place| !place.is_symlink() && place.join(REPLACED_FILE).exists()).collect()
}

/// Deletes those states. The mark goes last, so that the next call continues after a crash.
pub(crate) fn delete_replaced(dir: &Path) -> Result<(), StoreError> {
    for place in replaced(dir) {
        let delete = || {
            for entry in fs::read_dir(&place)? {
                let entry = entry?;
                if entry.file_name() != REPLACED_FILE && entry.file_type()?.is_file() {
                    fs::remove_file(entry.path())?;
                }
            }
            fs::remove_file(place.join(REPLACED_FILE))?;
            fs::remove_dir(&place)
        };
        delete().map_err(StoreError::file("remove", &place))?;
    }
    Ok(())
}
