//! Clones: two processes that run at once with copies of one store. A peer has one process for each store.
//! Before it accepts a new one it has its [handler](crate::cluster::peer::Handler::is_clone) look for the old
//! one, and when it has accepted the new one it closes the connections of the old one.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use quoring_api::ids::{Incarnation, StoreId};
use tokio::time::timeout;

use super::{
    super::{Conn, ConnectionClass, Identity, hello},
    Links,
    connect::Callee,
};

impl Links {
    /// What [`Links::rolled_back_from`] returns on a clone. Its store falls behind the original's, and is
    /// fenced like one that was rolled back.
    pub const CLONE: u64 = hello::CLONE;

    /// Sets whether this node keeps to itself: it then makes and accepts no connection but its own probes.
    pub fn set_held(&self, is_held: bool) {
        self.held.store(is_held, Ordering::Relaxed);
    }

    /// See [`Links::set_held`].
    pub fn is_held(&self) -> bool {
        self.held.load(Ordering::Relaxed)
    }

    /// Returns who answers at an address, in whichever cluster. With TLS, its certificate must be for `name`.
    /// The hello names nobody, so neither side judges or remembers the other.
    pub async fn probe(self: &Arc<Self>, addr: &str, name: &str, within: Duration) -> Option<Identity> {
        let addresses = self.resolve(addr).await.ok()?;
        let connect = self.connect_to(addr, &addresses, name, Callee::Probed, ConnectionClass::Control);
        let conn = timeout(within, Box::pin(connect)).await.ok()?.ok()?;
        conn.close();
        Some(conn.peer().clone())
    }

    /// Returns the open connections with other processes that have this store.
    pub fn other_processes(&self, store: StoreId, incarnation: Incarnation) -> Vec<Arc<Conn>> {
        let mut conns = self.conns();
        conns.retain(|conn| is_other_process(conn, store, incarnation));
        conns
    }

    /// Returns whether a process has an older state of its store than one that this node has heard from.
    pub fn is_outdated(&self, peer: &Identity) -> bool {
        let reported = self.rollback_detector.reported(peer.store);
        reported.is_some_and(|reported| reported.rolled_back_from(&peer.incarnation).is_some())
    }

    /// Returns whether this node has ever accepted a process with this store.
    pub fn has_met(&self, store: StoreId) -> bool {
        self.rollback_detector.reported(store).is_some()
    }

    /// Returns whether a process must be refused as a clone. `dialed` is where this node has reached it.
    pub(super) async fn is_clone(&self, peer: &Identity, dialed: Option<&str>) -> bool {
        let directory = self.directory();
        let Some((home, _)) = directory.values().find(|(_, store)| *store == peer.store) else {
            return false;
        };
        let reported = self.rollback_detector.reported(peer.store);
        let is_known = reported.is_some_and(|reported| reported.last.id == peer.incarnation.id);
        !is_known
            && peer.store != self.identity().store
            // That refusal needs no search, and says more.
            && !self.is_outdated(peer)
            && self.handler.is_clone(peer, dialed == Some(home)).await
    }

    /// Closes the connections of the processes that one has replaced, or of that one if it was replaced
    /// during its handshake.
    pub(super) fn close_replaced(&self, store: StoreId) {
        // The list comes first. A process that connects between the two reads would otherwise be in the list,
        // but not the last one, and so be closed.
        let mut conns = self.conns();
        if let Some(reported) = self.rollback_detector.reported(store) {
            conns.retain(|conn| is_other_process(conn, store, reported.last));
            conns.iter().for_each(|conn| conn.close());
        }
    }
}

fn is_other_process(conn: &Conn, store: StoreId, incarnation: Incarnation) -> bool {
    conn.peer().store == store && conn.peer().incarnation.id != incarnation.id && !conn.is_closed()
}
