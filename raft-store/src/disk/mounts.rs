//! Parts of a store that are on another disk, and so cannot be renamed within its directory.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};

use crate::error::StoreError;

/// Fails if one of these parts cannot be moved aside, or its replacement would be on another disk.
pub(crate) fn check_movable(dir: &Path, parts: &[&str]) -> Result<(), StoreError> {
    let Some(path) = parts.iter().map(|name| dir.join(name)).find(|part| is_elsewhere(part, dir)) else {
        return Ok(());
    };
    let reason = "it is a link or a mount point, and nothing was changed; replace this node".to_owned();
    Err(StoreError::File { verb: "set aside the damaged", path, reason, code: None })
}

/// Returns whether a part is a link or a mount point. A WAL stays then, for the successor.
pub(super) fn is_elsewhere(part: &Path, dir: &Path) -> bool {
    let device = |path: &Path| fs::metadata(path).map(|file| file.dev()).ok();
    // A bind mount has the device of its parent.
    let is_mounted = statx(CWD, part, AtFlags::empty(), StatxFlags::empty())
        .is_ok_and(|file| file.stx_attributes.contains(StatxAttributes::MOUNT_ROOT));
    is_mounted || part.is_symlink() || device(part).is_some_and(|own| Some(own) != device(dir))
}
