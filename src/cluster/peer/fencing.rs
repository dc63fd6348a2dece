//! Fencing of rolled-back stores: other nodes refuse such a store, and a node that learns of its own rollback
//! stops talking to its peers.

use std::sync::Arc;

use futures_util::{StreamExt, stream};
use tokio::{sync::watch, time::Instant};

use super::{
    ConnectionClass, Identity, Links, Peer, ReportedSeqs,
    hello::{Hello, Refusal},
    process::PeerProcess,
};

/// Maximum number of handshakes in progress at once.
const MAX_CONCURRENT_HANDSHAKES: usize = 64;

impl Links {
    /// Restores the durable sequence numbers that earlier runs of this node have received from others.
    pub fn restore_reported_seqs(&self, reported_seqs: impl IntoIterator<Item = ReportedSeqs>) {
        self.rollback_detector.restore(reported_seqs);
    }

    /// Returns the reported sequence numbers of all members, to be persisted.
    pub fn reported_seqs(&self) -> Vec<ReportedSeqs> {
        self.rollback_detector.of_members()
    }

    /// Returns the durable sequence number that this node's store had before it was rolled back, once a
    /// rollback is known.
    pub fn rolled_back_from(&self) -> Option<u64> {
        *self.rolled_back_from.borrow()
    }

    /// Returns a receiver that sees [`Links::rolled_back_from`] change.
    pub fn watch_rollback(&self) -> watch::Receiver<Option<u64>> {
        self.rolled_back_from.subscribe()
    }

    /// Fences this node: its store was rolled back from this durable sequence number. It has forgotten every
    /// vote and acknowledgement since, so it closes all connections and makes no more.
    pub fn fence(&self, durable_seq: u64) {
        // The first report is enough.
        self.rolled_back_from
            .send_if_modified(|known| known.is_none() && known.replace(durable_seq).is_none());
        self.close();
    }

    /// Connects to all of these peers and sends no call, so that a rolled-back node learns of it from any
    /// peer that can tell.
    pub async fn handshake_all(
        self: &Arc<Self>,
        peers: Vec<Peer>,
        class: ConnectionClass,
        deadline: Instant,
    ) {
        let handshake = |peer: Peer| async move {
            // A peer that cannot be reached gets a handshake with the next call to it.
            let _ = self.connection(&peer, class, deadline).await;
        };
        stream::iter(peers).map(handshake).buffer_unordered(MAX_CONCURRENT_HANDSHAKES).collect::<()>().await;
    }

    /// Checks the caller's store against what it has reported, and this node's store against what the caller
    /// knows.
    pub(super) fn check_rollback(&self, hello: &Hello, me: &Identity) -> Result<Arc<PeerProcess>, Refusal> {
        if let Some(durable_seq) = hello.rolled_back_from(me) {
            self.fence(durable_seq);
        }
        if self.rolled_back_from().is_some() {
            return Err(Refusal::Other("the directory of this node was rolled back".into()));
        }
        self.observe(&hello.from).map_err(Refusal::RolledBack)
    }

    pub(super) fn observe(&self, peer: &Identity) -> Result<Arc<PeerProcess>, u64> {
        let is_member = self.directory().values().any(|(_, store)| *store == peer.store);
        self.rollback_detector.observe(peer.store, peer.incarnation, is_member)
    }
}
