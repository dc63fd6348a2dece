//! Tracks whether the store may still write. A failed write or sync is final.
//!
//! After a failed fsync the kernel may have dropped the dirty pages, and a second, "successful" fsync would
//! prove nothing (Rebello et al., "Can Applications Recover from fsync Failures?", 2020). The first failure
//! is therefore kept and every later write rejected. The process is expected to give up its leaderships and
//! exit.

use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::watch;

use crate::{
    corruption::{Corruption, Damage},
    disk::markers::Markers,
    error::StoreError,
};

pub(crate) struct Health {
    failed: watch::Sender<Option<String>>,
    closed: AtomicBool,
    corruption: watch::Sender<Option<Corruption>>,
    /// Whether each kind of [`Damage`] was found. `corruption` has only the gravest, and needs a lock.
    found: [AtomicBool; 3],
    /// `None` in memory.
    markers: Option<Markers>,
}

impl Health {
    /// Creates the health of a store, with the corruption that earlier processes found.
    pub(crate) fn new(markers: Option<Markers>, corruption: Option<Corruption>) -> Health {
        let found: [AtomicBool; 3] = Default::default();
        for damage in [Damage::State, Damage::Diverged, Damage::Log] {
            let is_known = corruption.as_ref().is_some_and(|known| known.damage == damage)
                || markers.as_ref().is_some_and(|markers| markers.has(damage));
            found[damage as usize].store(is_known, Ordering::Release);
        }
        let (failed, corruption) = (watch::Sender::new(None), watch::Sender::new(corruption));
        Health { failed, closed: AtomicBool::new(false), corruption, found, markers }
    }

    /// Records a corruption, also for the next process. Returns true if it is the first of its kind.
    pub(crate) fn report_corruption(&self, corruption: &Corruption) -> bool {
        let first = !self.found[corruption.damage as usize].swap(true, Ordering::AcqRel);
        self.corruption.send_if_modified(|known| {
            let is_graver = known.as_ref().is_none_or(|known| known.damage < corruption.damage);
            if is_graver {
                *known = Some(corruption.clone());
            }
            is_graver
        });
        if first {
            tracing::error!(%corruption, "a part of this node's store is corrupt");
            if let Some(markers) = &self.markers
                && let Err(error) = markers.note(corruption)
            {
                // The next process will find the corruption again.
                tracing::error!(%error, "record the corruption");
            }
        }
        first
    }

    /// Records an error of the log if it is a corruption. Returns true if that is news.
    pub(crate) fn report_log_error(&self, error: &StoreError) -> bool {
        let StoreError::LogCorrupted { reason, .. } = error else { return false };
        self.report_corruption(&Corruption::new(Damage::Log, reason.clone()))
    }

    pub(crate) fn is_corrupted(&self) -> bool {
        self.found.iter().any(|found| found.load(Ordering::Acquire))
    }

    /// Returns whether a file of the state has a bad block. A compaction that reads it fails, and every later
    /// write with it.
    pub(crate) fn has_bad_state(&self) -> bool {
        self.found[Damage::State as usize].load(Ordering::Acquire)
    }

    pub(crate) fn is_diverged(&self) -> bool {
        self.found[Damage::Diverged as usize].load(Ordering::Acquire)
    }

    pub(crate) fn corruption(&self) -> watch::Receiver<Option<Corruption>> {
        self.corruption.subscribe()
    }

    pub(crate) fn markers(&self) -> Option<&Markers> {
        self.markers.as_ref()
    }

    /// Returns an error if the store is poisoned or closed. Called before every write.
    pub(crate) fn check(&self) -> Result<(), StoreError> {
        if let Some(reason) = &*self.failed.borrow() {
            return Err(StoreError::Poisoned(reason.clone()));
        }
        if self.closed.load(Ordering::Acquire) {
            return Err(StoreError::Closed);
        }
        Ok(())
    }

    /// Ends all writing. The first reason is kept.
    pub(crate) fn poison(&self, reason: &str) -> StoreError {
        let first = self.failed.send_if_modified(|failed| {
            if failed.is_none() {
                *failed = Some(reason.to_owned());
                return true;
            }
            false
        });
        if first {
            tracing::error!(reason, "the store accepts no more writes");
        }
        StoreError::Poisoned(self.failed.borrow().clone().unwrap_or_else(|| reason.to_owned()))
    }

    /// Poisons the store if `result`, that of a write, is an error.
    pub(crate) fn poison_on_error<T>(&self, result: Result<T, StoreError>) -> Result<T, StoreError> {
        result.map_err(|error| self.poison(&error.to_string()))
    }

    /// Closes the store: every later write is rejected.
    pub(crate) fn close(&self) {
        self.closed.store(true, Ordering::Release);
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Option<String>> {
        self.failed.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn graver_damage_does_not_hide_a_lesser_one() {
        let dir = tempfile::tempdir().unwrap();
        let (markers, of) = (Markers::at(dir.path()), |damage| Corruption::new(damage, "bad".into()));
        let health = Health::new(Some(markers.clone()), Some(of(Damage::Diverged)));
        for damage in [Damage::Log, Damage::State] {
            assert!(!markers.has(damage));
            assert!(health.report_corruption(&of(damage)) && markers.has(damage));
            assert!(!health.report_corruption(&of(damage)));
        }
        assert!(health.is_diverged());
        assert_eq!(*health.corruption().borrow(), Some(of(Damage::Diverged)));
        let restarted = Health::new(Some(markers), Some(of(Damage::Diverged)));
        assert!(restarted.has_bad_state() && restarted.is_diverged());
    }
}
