//! Files in the store's directory that record corruption, so that neither database has to be read for it:
//! - `ROTTEN`, written at the first corruption: what and where. A store that is opened with it compacts
//!   nothing, since a compaction over a corrupted block fails and takes all writes with it.
//! - `ROTTEN_LOG` and `DIVERGED`: the same for the other kinds of [`Damage`].
//! - `REBUILD`: the next open sets the state aside, and begins with an empty one. If that open is
//!   interrupted, the next one repeats it; all these are deleted when the empty instance is complete.
//! - `STORE_BEGUN`: a store is being created, in a directory that had nothing under its names.
//! - `ABANDONED`: the log is damaged, and this store is never opened again.
//! - `SUCCESSOR`: this store has replaced an abandoned one, and the program has yet to complete that.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use crate::{
    corruption::{Corruption, Damage},
    disk::{dirs::sync_dir, lock::LOCK_FILE, quarantine},
    error::StoreError,
};

/// The file for each kind of damage, in the order in which they take precedence.
const DAMAGE_FILES: [(Damage, &str); 3] =
    [(Damage::Diverged, "DIVERGED"), (Damage::Log, "ROTTEN_LOG"), (Damage::State, "ROTTEN")];
pub(super) const ABANDONED_FILE: &str = "ABANDONED";
const SUCCESSOR_FILE: &str = "SUCCESSOR";
const REBUILD_FILE: &str = "REBUILD";
/// The content of `REBUILD`. An earlier program deletes the state unless it reads this word.
const ASIDE: &str = "aside";
const BEGUN_FILE: &str = "STORE_BEGUN";

/// Returns the names of all markers.
pub(super) fn names() -> impl Iterator<Item = &'static str> {
    DAMAGE_FILES.map(|(_, name)| name).into_iter().chain([ABANDONED_FILE, SUCCESSOR_FILE, REBUILD_FILE])
}

/// The marker files of a directory.
#[derive(Debug, Clone)]
pub(crate) struct Markers {
    dir: PathBuf,
}

impl Markers {
    pub(crate) fn at(dir: &Path) -> Markers {
        Markers { dir: dir.to_owned() }
    }

    /// Returns the corruption that an earlier process has recorded.
    pub(crate) fn corruption(&self) -> Result<Option<Corruption>, StoreError> {
        for (damage, name) in DAMAGE_FILES {
            if let Some(what) = self.read(name)? {
                return Ok(Some(Corruption::new(damage, what.trim_end().to_owned())));
            }
        }
        Ok(None)
    }

    /// Returns whether a kind of damage is recorded, even beside a graver one.
    pub(crate) fn has(&self, damage: Damage) -> bool {
        DAMAGE_FILES.iter().any(|(kind, name)| *kind == damage && self.dir.join(name).exists())
    }

    /// Records a corruption. Durable on return.
    pub(crate) fn note(&self, corruption: &Corruption) -> Result<(), StoreError> {
        let mut files = DAMAGE_FILES.iter().filter(|(damage, _)| *damage == corruption.damage);
        files.try_for_each(|(_, name)| self.write(name, &corruption.what))
    }

    /// Keeps the store from being opened again. Durable on return.
    pub(crate) fn abandon(&self, reason: &str) -> Result<(), StoreError> {
        self.write(ABANDONED_FILE, reason)
    }

    /// Fails if the store was abandoned.
    pub(crate) fn check_not_abandoned(&self) -> Result<(), StoreError> {
        let Some(reason) = self.read(ABANDONED_FILE)? else { return Ok(()) };
        Err(StoreError::LogCorrupted { verb: "open the store", reason: reason.trim_end().to_owned() })
    }

    pub(crate) fn is_successor(&self) -> Result<bool, StoreError> {
        Ok(self.read(SUCCESSOR_FILE)?.is_some())
    }

    /// Durable on return.
    pub(crate) fn set_successor(&self, is_successor: bool) -> Result<(), StoreError> {
        if is_successor { self.write(SUCCESSOR_FILE, "") } else { self.remove([SUCCESSOR_FILE]) }
    }

    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns whether a store is being created here: the first one, or a successor.
    pub(crate) fn is_begun(&self) -> bool {
        let has = |name| self.dir.join(name).exists();
        has(BEGUN_FILE) || (has(LOCK_FILE) && (has(ABANDONED_FILE) || has(SUCCESSOR_FILE)))
    }

    /// Durable on return.
    pub(crate) fn set_begun(&self, is_begun: bool) -> Result<(), StoreError> {
        match is_begun {
            true => self.write(BEGUN_FILE, ""),
            false if self.dir.join(BEGUN_FILE).exists() => self.remove([BEGUN_FILE]),
            false => Ok(()),
        }
    }

    /// Makes the next open begin with an empty state. Durable on return.
    pub(crate) fn request_rebuild(&self) -> Result<(), StoreError> {
        quarantine::free_place(&self.dir)?;
        self.write(REBUILD_FILE, ASIDE)
    }

    /// Makes room for an empty state, if that was requested. Returns whether it was.
    pub(crate) fn displace_state(&self) -> Result<bool, StoreError> {
        let is_requested = self.read(REBUILD_FILE)?.is_some();
        if is_requested {
            quarantine::set_aside(&self.dir)?;
        }
        Ok(is_requested)
    }

    /// Deletes the records of damage, and then the request for a rebuild: the state is sound again.
    pub(crate) fn clear(&self) -> Result<(), StoreError> {
        self.remove(DAMAGE_FILES.map(|(_, name)| name).into_iter().chain([REBUILD_FILE]))
    }

    fn remove(&self, names: impl IntoIterator<Item = &'static str>) -> Result<(), StoreError> {
        for name in names {
            let path = self.dir.join(name);
            match fs::remove_file(&path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    return Err(StoreError::file("remove", &path)(error));
                }
                _ => {}
            }
        }
        self.sync()
    }

    fn read(&self, name: &str) -> Result<Option<String>, StoreError> {
        let path = self.dir.join(name);
        match fs::read(&path) {
            Ok(bytes) => Ok(Some(String::from_utf8_lossy(&bytes).into_owned())),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(StoreError::file("read", &path)(error)),
        }
    }

    fn write(&self, name: &str, text: &str) -> Result<(), StoreError> {
        let path = self.dir.join(name);
        let written = File::create(&path).and_then(|mut file| {
            writeln!(file, "{text}")?;
            file.sync_all()
        });
        written.map_err(StoreError::file("write", &path))?;
        self.sync()
    }

    fn sync(&self) -> Result<(), StoreError> {
        sync_dir(&self.dir).map_err(StoreError::file("sync", &self.dir))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn markers_outlive_the_process_until_they_are_cleared() {
        let dir = tempfile::tempdir().unwrap();
        let markers = Markers::at(dir.path());
        assert_eq!((markers.corruption().unwrap(), markers.displace_state().unwrap()), (None, false));
        let corruption = Corruption {
            damage: Damage::State,
            file: Some("000012.sst".into()),
            what: "Corruption: in /d/000012.sst".into(),
        };
        markers.note(&corruption).unwrap();
        markers.request_rebuild().unwrap();
        assert_eq!(
            (markers.corruption().unwrap(), markers.displace_state().unwrap()),
            (Some(corruption), true)
        );
        assert_eq!(fs::read_to_string(dir.path().join("REBUILD")).unwrap(), "aside\n");
        let noted = fs::read_to_string(dir.path().join("ROTTEN")).unwrap();
        assert_eq!(noted, "Corruption: in /d/000012.sst\n");
        markers.clear().unwrap();
        assert_eq!((markers.corruption().unwrap(), markers.displace_state().unwrap()), (None, false));
    }
}
