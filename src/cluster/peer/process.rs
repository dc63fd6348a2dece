//! State shared by all connections to one process of a peer. A restarted peer is another process.

use std::sync::atomic::{AtomicU64, Ordering};

/// Counters of what a peer's process has sent. They only rise, and have no meaning beyond that.
#[derive(Debug, Default)]
pub struct PeerProcess {
    /// The highest durable sequence number that its store has reported (`super::rollback`).
    pub(super) durable_seq: AtomicU64,
    arriving: AtomicU64,
    answered: AtomicU64,
    connections: AtomicU64,
}

impl PeerProcess {
    pub(super) fn at(durable_seq: u64) -> Self {
        Self { durable_seq: AtomicU64::new(durable_seq), ..Self::default() }
    }

    /// Records what has come from the process: parts of a large frame, or proof that it receives what is sent
    /// to it.
    pub(crate) fn note(&self, arriving: bool, answers: bool) {
        if arriving {
            self.arriving.fetch_add(1, Ordering::Relaxed);
        }
        if answers {
            self.answered.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Counts a new connection of [`super::ConnectionClass::Main`].
    pub(super) fn connected(&self) {
        self.connections.fetch_add(1, Ordering::Relaxed);
    }

    /// Rises with every new connection for log entries: what was sent on the previous one may be lost.
    pub fn connections(&self) -> u64 {
        self.connections.load(Ordering::Relaxed)
    }

    /// Rises with every part of a large frame that comes from the process.
    pub fn arriving(&self) -> u64 {
        self.arriving.load(Ordering::Relaxed)
    }

    /// Rises whenever the process shows that it receives what is sent to it.
    pub fn answered(&self) -> u64 {
        self.answered.load(Ordering::Relaxed)
    }
}
