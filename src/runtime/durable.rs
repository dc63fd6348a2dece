//! Replaces files so that a crash leaves the old content or the new one, and never a part. All functions
//! block.
//!
//! The content is synced before the rename, or a power loss could leave an empty file under the final name.
//! The directory is synced after the rename, or the old file could return.

use std::{
    fs::{self, File},
    io::{self, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::Path,
};

/// The users that may read a file, as its mode. The umask applies too.
#[derive(Clone, Copy)]
pub(crate) enum Readers {
    Owner = 0o600,
    All = 0o644,
}

/// Creates or replaces a file, by way of `PATH.new`. Returns the file, open for writing at its end.
pub(crate) fn replace(path: &Path, content: impl AsRef<[u8]>, readers: Readers) -> io::Result<File> {
    let mut draft = path.to_owned();
    draft.as_mut_os_string().push(".new");
    // A draft that is there already may have another mode, or be a link.
    match fs::remove_file(&draft) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let mut file = File::options().write(true).create_new(true).mode(readers as u32).open(&draft)?;
    file.write_all(content.as_ref())?;
    publish(&file, &draft, path)?;
    Ok(file)
}

/// Gives its final name to a file that the caller has written at `draft`.
pub(crate) fn publish(file: &File, draft: &Path, path: &Path) -> io::Result<()> {
    file.sync_all()?;
    rename(draft, path)
}

/// Moves a file or a directory, and syncs the directories that have changed.
pub(crate) fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    sync_parent(to)?;
    if from.parent() == to.parent() { Ok(()) } else { sync_parent(from) }
}

/// Makes the creation or removal of a file durable.
pub(crate) fn sync_parent(path: &Path) -> io::Result<()> {
    // The `parent` of a bare name is empty, and cannot be opened.
    File::open(path.with_file_name("."))?.sync_all()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{MetadataExt as _, symlink};

    use super::*;

    #[test]
    fn a_replacement_inherits_nothing_from_the_old_file_or_a_stale_draft() {
        let dir = tempfile::tempdir().unwrap();
        let [path, draft, other] = ["a.key", "a.key.new", "other"].map(|name| dir.path().join(name));
        replace(&path, "a longer old text", Readers::All).unwrap();
        fs::write(&other, "other").unwrap();
        symlink(&other, &draft).unwrap();

        replace(&path, "new", Readers::Owner).unwrap().write_all(b" end").unwrap();
        assert_eq!([&path, &other].map(|it| fs::read_to_string(it).unwrap()), ["new end", "other"]);
        assert_eq!(path.metadata().unwrap().mode() & 0o777, 0o600);
        assert!(!draft.exists());
    }

    #[test]
    fn a_failure_keeps_the_old_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a");
        replace(&path, "old", Readers::All).unwrap();
        fs::create_dir(dir.path().join("a.new")).unwrap();
        replace(&path, "new", Readers::All).unwrap_err();
        assert_eq!(fs::read_to_string(path).unwrap(), "old");
    }
}
