//! What a node remembers about the reads of Consul datacenters: those under way, and the size of large ones.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use bytes::Bytes;
use quoring_api::command::Version;
use xxhash_rust::xxh3::xxh3_64;

use super::single_flight::SingleFlight;
use crate::runtime::memory::Reservation;

/// The most questions whose size a node knows. One may push out another, which then only costs a read.
const LARGE_ANSWER_SLOTS: usize = 4_096;

/// The answer to a read, as its readers share it.
#[derive(Clone)]
pub(crate) struct Rendered {
    pub(crate) index: Version,
    /// `None` if nothing was found.
    pub(crate) body: Option<Bytes>,
    pub(crate) memory: Option<Arc<Reservation>>,
}

/// The result of one read.
#[derive(Clone)]
pub(crate) enum Fetched {
    Answer(Rendered),
    /// The index is not higher than the known one.
    Unchanged,
    /// The list does not fit into one answer.
    TooLong,
}

pub(crate) struct ConsulReads {
    /// By encoded question and known index.
    pub(crate) shared: SingleFlight<(Vec<u8>, Version), Fetched>,
    /// The upper half of a question's hash, and the room that its answer has last needed.
    sizes: Box<[AtomicU64]>,
}

/// The place where the size of one question's answer is noted.
pub(crate) struct KnownSize<'a>(&'a AtomicU64, u64);

impl ConsulReads {
    pub(crate) fn new() -> Self {
        Self {
            shared: SingleFlight::new(),
            sizes: (0..LARGE_ANSWER_SLOTS).map(|_| AtomicU64::new(0)).collect(),
        }
    }

    pub(crate) fn size_of(&self, question: &[u8]) -> KnownSize<'_> {
        let hash = xxh3_64(question);
        KnownSize(&self.sizes[hash as usize % LARGE_ANSWER_SLOTS], hash >> u32::BITS)
    }
}

impl KnownSize<'_> {
    /// Returns the room that was noted last, or 0.
    pub(crate) fn get(&self) -> u64 {
        let slot = self.0.load(Relaxed);
        if slot >> u32::BITS == self.1 { slot & u64::from(u32::MAX) } else { 0 }
    }

    pub(crate) fn set(&self, room: u64) {
        if room != self.get() {
            self.0.store(self.1 << u32::BITS | room.min(u32::MAX.into()), Relaxed);
        }
    }
}
