//! State that a group shares with its senders. Clones share their value.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU64, Ordering},
};

use parking_lot::Mutex;
use quoring_api::ids::NodeId;

use super::{ahead::Outbox, pace::SentAppends, replicated_index::ReplicatedIndex, streams::Streams};
use crate::cluster::consensus::{snapshot::retention::Retention, types::LogId, wire::LeaderDownHint};

/// What a group shares with its senders.
#[derive(Clone, Default)]
pub(crate) struct Signals {
    pub(crate) leader_down: LeaderDown,
    pub(crate) replicated_index: ReplicatedIndex,
    pub(crate) sent_commit: SentCommit,
    pub(crate) retention: Retention,
    pub(crate) streams: Streams,
    /// Whether the disk of another member is full.
    pub(crate) has_full_peer: Arc<AtomicBool>,
    /// What this replica knew to be committed when it last saw such a disk.
    pub(crate) known_commit: Arc<Mutex<Option<LogId>>>,
    /// The index of the last purge that compaction has asked for.
    pub(crate) wanted_purge: Arc<AtomicU64>,
    /// Shared by all groups of the node.
    pub(crate) sent_appends: SentAppends,
    /// Shared by all groups of the node.
    pub(crate) outbox: Outbox,
}

/// The leader of the group that this replica knows to be down while it campaigns, if any; see
/// [`crate::cluster::consensus::election::failover`].
#[derive(Clone, Default)]
pub(crate) struct LeaderDown(Arc<AtomicU64>);

impl LeaderDown {
    pub(crate) fn set(&self, leader: NodeId) {
        self.0.store(leader.0, Ordering::Relaxed);
    }

    /// Clears the hint, unless it names another leader by now.
    pub(crate) fn clear(&self, leader: NodeId) {
        let _ = self.0.compare_exchange(leader.0, 0, Ordering::Relaxed, Ordering::Relaxed);
    }

    pub(crate) fn get(&self) -> LeaderDownHint {
        Some(self.0.load(Ordering::Relaxed)).filter(|&leader| leader != 0).map(NodeId)
    }
}

/// The highest commit index announced to any member, in any term in which this replica led.
///
/// Committed entries stay committed: the index only rises, and remains valid in later terms.
#[derive(Debug, Clone, Default)]
pub(crate) struct SentCommit(Arc<AtomicU64>);

impl SentCommit {
    /// Raises the index. Must be called before the message that announces it is sent.
    pub(super) fn raise(&self, committed: Option<&LogId>) {
        if let Some(id) = committed {
            self.0.fetch_max(id.index, Ordering::AcqRel);
        }
    }

    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Acquire)
    }
}
