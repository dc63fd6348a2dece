//! Tells the router whether this node is cut off, from the answers to the exchanges of clocks.

use std::collections::BTreeSet;

use quoring_api::ids::NodeId;
use quoring_core::ring::map::IndexedMap;

use crate::{
    cluster::{peer::ConnectionClass, router::reach::Reach},
    node::state::Node,
};

/// A peer that has not answered for this long is out of reach, milliseconds. It is asked every second.
const CUT_OFF_AFTER_MS: u64 = 4_000;
/// A peer that has not answered for this long on an open connection has fallen silent, milliseconds. This
/// node closes such a connection only later.
const SILENT_AFTER_MS: u64 = 2_000;

/// The peers that have fallen silent, and have not answered since.
///
/// A firewall that rejects packets refuses new connections, as a machine does whose process has ended. But a
/// process that ends also closes its connections at once, whereas the firewall only silences them.
#[derive(Default)]
pub(super) struct Silenced(BTreeSet<NodeId>);

impl Silenced {
    fn note(&mut self, peers: impl Iterator<Item = (NodeId, u64)>, is_connected: impl Fn(NodeId) -> bool) {
        let silent = peers.filter(|(_, silent_ms)| *silent_ms >= SILENT_AFTER_MS).map(|(peer, _)| peer);
        self.0 = silent.filter(|peer| self.0.contains(peer) || is_connected(*peer)).collect();
    }
}

/// The node must ask the replicas that its shards have in this map.
pub(super) fn update(node: &Node, map: Option<&IndexedMap>, silenced: &mut Silenced) {
    let Some((map, me)) = map.zip(node.id()) else { return };
    let silent_ms = node.contacts.lock().silent_ms();
    // The clocks travel on this connection.
    let is_connected = |other| node.links.is_connected(other, ConnectionClass::Control);
    silenced.note(silent_ms.iter().map(|(peer, silent_ms)| (*peer, *silent_ms)), is_connected);
    let hears = |other| match silent_ms.get(&other) {
        Some(silent_ms) => *silent_ms < CUT_OFF_AFTER_MS,
        None => other == me || node.links.is_connected(other, ConnectionClass::Main),
    };
    let has_ended = |other| node.links.is_down(other) && !is_connected(other) && !silenced.0.contains(&other);
    let reach = Reach::judge(map, me, &hears, &has_ended);
    if node.router.reach().send_if_modified(|known| std::mem::replace(known, reach) != reach)
        && reach == Reach::CutOff
    {
        tracing::warn!("this node is cut off from every majority, and sends its gRPC clients to other nodes");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_peer_that_fell_silent_on_an_open_connection_may_still_run() {
        let (behind_firewall, killed, mut silenced) = (NodeId(1), NodeId(2), Silenced::default());
        for (silent_ms, is_open, expected) in [
            (900, true, None),
            (2_400, true, Some(behind_firewall)),
            (60_000, false, Some(behind_firewall)),
            (0, true, None),
        ] {
            let peers = [behind_firewall, killed].map(|peer| (peer, silent_ms));
            silenced.note(peers.into_iter(), |peer| is_open && peer == behind_firewall);
            assert_eq!(silenced.0, expected.into_iter().collect(), "after {silent_ms} ms");
        }
    }
}
