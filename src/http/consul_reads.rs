//! What a node remembers about the reads of Consul datacenters: those under way, and the size of large ones.

use std::sync::Arc;

use bytes::Bytes;
use quoring_api::command::Version;
use xxhash_rust::xxh3::xxh3_64;

use super::{
    known_sizes::{KnownSize, KnownSizes},
    single_flight::SingleFlight,
};
use crate::runtime::memory::Reservation;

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
    /// The room that each question's answer has last needed.
    sizes: KnownSizes,
}

impl ConsulReads {
    pub(crate) fn new() -> Self {
        Self { shared: SingleFlight::new(), sizes: KnownSizes::new() }
    }

    pub(crate) fn size_of(&self, question: &[u8]) -> KnownSize<'_> {
        self.sizes.of(xxh3_64(question))
    }
}
