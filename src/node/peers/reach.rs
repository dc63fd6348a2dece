//! Tells the router whether this node is cut off, from the answers to the exchanges of clocks.

use std::time::Duration;

use quoring_core::ring::map::IndexedMap;

use crate::{
    cluster::{peer::ConnectionClass, router::reach::Reach},
    node::state::Node,
};

/// A peer that has not answered for this long is out of reach, milliseconds. It is asked every second.
const CUT_OFF_AFTER_MS: u64 = 4_000;

/// The node must ask the replicas that its shards have in this map.
pub(super) fn update(node: &Node, map: Option<&IndexedMap>) {
    let Some((map, me)) = map.zip(node.id()) else { return };
    let silent_ms = node.contacts.lock().silent_ms();
    let hears = |other| match silent_ms.get(&other) {
        Some(silent_ms) => *silent_ms < CUT_OFF_AFTER_MS,
        None => other == me || node.links.is_connected(other, ConnectionClass::Main),
    };
    // A restarted peer connects before it answers. Its silence so far says nothing about the network.
    let has_ended = |other| node.links.has_ended(other);
    let lately_ended = node.contacts.lock().lately_ended(has_ended, Duration::from_millis(CUT_OFF_AFTER_MS));
    let is_down = |other| has_ended(other) || (lately_ended.contains(&other) && !hears(other));
    let reach = Reach::judge(map, me, &hears, &is_down);
    if node.router.reach().send_if_modified(|known| std::mem::replace(known, reach) != reach)
        && reach == Reach::CutOff
    {
        tracing::warn!("this node is cut off from every majority, and sends its gRPC clients to other nodes");
    }
}
