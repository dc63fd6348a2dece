//! The sizes that recent answers have had, so that a read can ask for memory before it does any work.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The most questions whose size a table knows. One may push out another, which then only costs a read.
const KNOWN_SIZE_SLOTS: usize = 4_096;

/// Each slot has the upper half of a question's hash, and the size of its last answer.
pub(crate) struct KnownSizes(Box<[AtomicU64]>);

/// The place where the size of one question's answer is noted.
pub(crate) struct KnownSize<'a>(&'a AtomicU64, u64);

impl KnownSizes {
    pub(crate) fn new() -> Self {
        Self((0..KNOWN_SIZE_SLOTS).map(|_| AtomicU64::new(0)).collect())
    }

    /// Returns the place of the question with this hash.
    pub(crate) fn of(&self, hash: u64) -> KnownSize<'_> {
        KnownSize(&self.0[hash as usize % KNOWN_SIZE_SLOTS], hash >> u32::BITS)
    }
}

impl KnownSize<'_> {
    /// Returns the size that was noted last, or 0.
    pub(crate) fn get(&self) -> u64 {
        let slot = self.0.load(Relaxed);
        if slot >> u32::BITS == self.1 { slot & u64::from(u32::MAX) } else { 0 }
    }

    pub(crate) fn set(&self, bytes: u64) {
        if bytes != self.get() {
            self.0.store(self.1 << u32::BITS | bytes.min(u32::MAX.into()), Relaxed);
        }
    }
}
