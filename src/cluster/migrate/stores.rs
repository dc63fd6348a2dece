//! The directory of an old node, and the copy of it that is opened.
//!
//! To open a store is to write to it: its WAL is recovered, and its format raised. So a copy is opened. Most
//! of a store is in RocksDB's table files, which never change, and the copy has links to them.

use std::{
    fs::{self, File, TryLockError},
    io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use raft_store::{Options, Store};
use serde::de::DeserializeOwned;
use xxhash_rust::xxh3::xxh3_128;

use super::{error::Error, formats};

/// The file that a node locks, and the directories with its data.
const LOCK_FILE: &str = "LOCK";
const PARTS: [&str; 3] = ["wal", "log", "data"];

/// The cache of each copy, bytes. Every block is read once.
const COPY_CACHE_BYTES: usize = 8 << 20;

/// The most open files in each of a copy's two databases. All copies are open at once.
const COPY_OPEN_FILES: u32 = 32;

/// The directory of a stopped old node. No node starts in it while this exists.
#[derive(Debug)]
pub struct OldDirectory {
    path: PathBuf,
    _lock: File,
}

impl OldDirectory {
    /// Takes the lock that the node holds while it runs.
    pub fn lock(path: &Path) -> Result<Self, Error> {
        let lock = File::open(path.join(LOCK_FILE)).map_err(Error::unreadable(path))?;
        match lock.try_lock() {
            Ok(()) => Ok(Self { path: path.to_owned(), _lock: lock }),
            Err(TryLockError::WouldBlock) => Err(Error::Running(path.to_owned())),
            Err(TryLockError::Error(error)) => Err(Error::unreadable(path)(error)),
        }
    }

    /// Returns the path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns a number that changes whenever a node runs in the directory, but not when it is moved.
    pub fn fingerprint(&self) -> Result<u128, Error> {
        let describe = |file: &PathBuf| {
            let found = fs::metadata(self.path.join(file))?;
            Ok(format!("{} {} {}.{}\n", file.display(), found.len(), found.mtime(), found.mtime_nsec()))
        };
        let lines = self.files().and_then(|files| files.iter().map(describe).collect::<io::Result<String>>());
        Ok(xxh3_128(lines.map_err(Error::unreadable(&self.path))?.as_bytes()))
    }

    /// Returns the files of the store, relative to the directory, in order.
    fn files(&self) -> io::Result<Vec<PathBuf>> {
        let mut files = vec![PathBuf::from(LOCK_FILE)];
        // The store says which part it cannot do without.
        for part in PARTS.into_iter().filter(|part| self.path.join(part).exists()) {
            for entry in fs::read_dir(self.path.join(part))? {
                let file = Path::new(part).join(entry?.file_name());
                files.extend(self.path.join(&file).is_file().then_some(file));
            }
        }
        files.sort();
        Ok(files)
    }

    /// Opens a copy of the store in the new directory `copy`. Blocks.
    pub(super) fn open_copy(&self, copy: &Path) -> Result<OldStore, Error> {
        for file in self.files().map_err(Error::unreadable(&self.path))? {
            let (from, to) = (self.path.join(&file), copy.join(&file));
            fs::create_dir_all(to.parent().unwrap_or(copy)).map_err(Error::unwritable(copy))?;
            let is_table = file.extension().is_some_and(|extension| extension == "sst");
            if !is_table || fs::hard_link(&from, &to).is_err() {
                let mut source = File::open(&from).map_err(Error::unreadable(&self.path))?;
                let copied = File::create_new(&to).and_then(|mut to| io::copy(&mut source, &mut to));
                copied.map_err(Error::unwritable(copy))?;
            }
        }
        let options =
            Options { block_cache_bytes: COPY_CACHE_BYTES, open_files: COPY_OPEN_FILES, ..Options::at(copy) };
        let store = Store::open(options).map_err(Error::unreadable(&self.path))?;
        Ok(OldStore { dir: self.path.clone(), store })
    }
}

/// The open copy of an old store.
pub(super) struct OldStore {
    /// The original, for messages.
    pub(super) dir: PathBuf,
    pub(super) store: Store,
}

impl OldStore {
    /// Returns one of the node's records.
    pub(super) fn record<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>, Error> {
        let bytes = self.store.meta(name).map_err(Error::unreadable(&self.dir))?;
        let decode = |bytes: Vec<u8>| formats::decode(&format!("the record `{name}`"), &bytes);
        bytes.map(decode).transpose().map_err(Error::unreadable(&self.dir))
    }
}
