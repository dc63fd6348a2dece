//! Files in the store's directory that record corruption, so that neither database has to be read for it:
//! - `ROTTEN`, written at the first corruption: what and where. A store that is opened with it compacts
//!   nothing, since a compaction over a corrupted block fails and takes all writes with it.
//! - `ROTTEN_LOG` and `DIVERGED`: the same for the other kinds of [`Damage`].
//! - `REBUILD`: the next open begins with an empty state. With the word `aside`, the damaged state is kept
//!   beside it. If that open is interrupted, the next one repeats it; all these are deleted when the empty
//!   instance is complete.
//! - `ABANDONED`: the log is damaged, and this store is never opened again.
//! - `SUCCESSOR`: this store has replaced an abandoned one, and the program has yet to complete that.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use crate::corruption::{Corruption, Damage};
use crate::disk::dirs::sync_dir;
use crate::error::StoreError;

/// The file for each kind of damage, in the order in which they take precedence.
const DAMAGE_FILES: [(Damage, &str); 3] =
    [(Damage::Diverged, "DIVERGED"), (Damage::Log, "ROTTEN_LOG"), (Damage::State, "ROTTEN")];
pub(super) const ABANDONED_FILE: &str = "ABANDONED";
const SUCCESSOR_FILE: &str = "SUCCESSOR";
const REBUILD_FILE: &str = "REBUILD";
const ASIDE: &str = "aside";

/// Maximum number of damaged states that are kept beside the current one. Further ones are deleted.
const MAX_QUARANTINED: usize = 4;

/// The fate of the state that a rebuild replaces.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OldState {
    /// Delete it: the other replicas have it.
    Delete,
    /// Keep it in a directory of its own: nothing has shown that other replicas have it.
    Quarantine,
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

    pub(crate) fn rebuild(&self) -> Result<Option<OldState>, StoreError> {
        let order = self.read(REBUILD_FILE)?;
        Ok(order.map(|word| if word.trim_end() == ASIDE { OldState::Quarantine } else { OldState::Delete }))
    }

    /// Makes the next open begin with an empty state. Durable on return.
    pub(crate) fn request_rebuild(&self, old_state: OldState) -> Result<(), StoreError> {
        let word = if old_state == OldState::Quarantine { ASIDE } else { "remove" };
        self.write(REBUILD_FILE, word)
    }

    /// Moves the old state aside or deletes it, to make room for an empty one.
    pub(crate) fn displace_state(&self, data: &Path, old_state: OldState) -> Result<(), StoreError> {
        if !data.exists() {
            return Ok(());
        }
        let free = |number: &usize| !self.quarantine_dir(*number).exists();
        match (1..=MAX_QUARANTINED).find(free).filter(|_| old_state == OldState::Quarantine) {
            Some(number) => {
                let aside = self.quarantine_dir(number);
                tracing::error!(dir = %aside.display(), "damaged state moved aside");
                fs::rename(data, &aside).map_err(StoreError::file("move aside", data))
            }
            None => fs::remove_dir_all(data).map_err(StoreError::file("remove", data)),
        }
    }

    fn quarantine_dir(&self, number: usize) -> PathBuf {
        self.dir.join(format!("data.damaged-{number}"))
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
        assert_eq!((markers.corruption().unwrap(), markers.rebuild().unwrap()), (None, None));
        let corruption = Corruption {
            damage: Damage::State,
            file: Some("000012.sst".into()),
            what: "Corruption: in /d/000012.sst".into(),
        };
        markers.note(&corruption).unwrap();
        for old_state in [OldState::Quarantine, OldState::Delete] {
            markers.request_rebuild(old_state).unwrap();
            assert_eq!(
                (markers.corruption().unwrap(), markers.rebuild().unwrap()),
                (Some(corruption.clone()), Some(old_state))
            );
            let word = if old_state == OldState::Quarantine { "aside\n" } else { "remove\n" };
            assert_eq!(fs::read_to_string(dir.path().join("REBUILD")).unwrap(), word);
        }
        let noted = fs::read_to_string(dir.path().join("ROTTEN")).unwrap();
        assert_eq!(noted, "Corruption: in /d/000012.sst\n");
        markers.clear().unwrap();
        assert_eq!((markers.corruption().unwrap(), markers.rebuild().unwrap()), (None, None));
    }
}
