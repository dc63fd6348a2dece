//! Records that members are down, or back. The coordinator that is the recorder does this.

use std::{collections::BTreeMap, time::Duration};

use quoring_api::{
    bodies::{
        diagnosis::Severity::{Notice, Warning},
        events::Event,
    },
    ids::NodeId,
};
use quoring_core::{coordinator::observed::Observed, ring::map::ClusterMap};
use tokio::time::Instant;

use super::{
    changes::Change,
    own::{last_start_or_end, record},
};
use crate::{
    cluster::{diagnosis::words, events::Kind},
    node::{monitoring::leaders::PeerContacts, peers::fitness::VOTER_AWAY_AFTER_MS, state::Node},
};

/// What the recorder knows to have been told.
#[derive(Default)]
pub(in crate::node) struct Deaths {
    /// The members that are down, and since when this node knows that.
    down: BTreeMap<NodeId, Instant>,
    /// The last arrival in the list of events that `down` reflects.
    seen: u64,
    has_begun: bool,
}

fn is_down_or_up(event: &Event) -> bool {
    Kind::Down.is(event) || Kind::Up.is(event)
}

impl Deaths {
    /// Records the members that have died or come back. Only the coordinators' leader has `observed`.
    pub(in crate::node) fn record(
        &mut self,
        node: &Node,
        map: &ClusterMap,
        contacts: &PeerContacts,
        observed: Option<&Observed>,
    ) {
        // Another coordinator has stood in, perhaps while this one was paused. A stand-in corrects no such
        // event later: it may be cut off from the leader, and the two would contradict each other for ever.
        let takes_over = !std::mem::replace(&mut self.has_begun, true) || observed.is_some();
        if takes_over && node.events.after(self.seen, usize::MAX).0.iter().any(is_down_or_up) {
            self.read_events(node, map);
        }
        let members = map.members();
        self.down.retain(|member, _| members.contains_key(member));
        let mut changes = Vec::new();
        for (member, addr) in members {
            let worker = observed.and_then(|observed| observed.workers.get(&member)).filter(|it| !it.unknown);
            let why = match worker {
                _ if contacts.hears(member) => None,
                _ if contacts.is_gone(member) => Some("its process has ended"),
                _ if contacts.misses(member) => Some("it does not answer"),
                Some(worker) => (!worker.alive).then_some("it sends no heartbeats"),
                None => continue,
            };
            // A node still counts as heard for that long, such as when a stranger has taken its port.
            let is_settled = |since: &Instant| since.elapsed() >= Duration::from_millis(VOTER_AWAY_AFTER_MS);
            let change = match (why, self.down.get(&member)) {
                (Some(why), None) => {
                    self.down.insert(member, Instant::now());
                    death(node, map, member, &addr, why)
                }
                (None, Some(since)) if is_settled(since) => {
                    self.down.remove(&member);
                    Change::new(Kind::Up, Notice, format!("{} is back", words::node(map, member)))
                }
                _ => continue,
            };
            changes.push(change.of_node(&addr));
        }
        record(node, changes);
        if takes_over {
            self.seen = *node.events.arrivals().borrow();
        }
    }

    /// Takes the members whose last event says that they are down.
    fn read_events(&mut self, node: &Node, map: &ClusterMap) {
        let events = node.events.newest(usize::MAX, is_down_or_up);
        let is_down = |addr: &String| {
            let is_about = |event: &&Event| event.node.as_ref() == Some(addr);
            events.iter().rfind(is_about).is_some_and(|event| Kind::Down.is(event))
        };
        let down = map.members().into_iter().filter(|(_, addr)| is_down(addr));
        self.down = down.map(|(member, _)| (member, Instant::now())).collect();
    }
}

fn death(node: &Node, map: &ClusterMap, member: NodeId, addr: &str, why: &str) -> Change {
    let name = match map.workers.get(&member) {
        Some(worker) => format!("worker {}", worker.id),
        None => format!("coordinator {member}"),
    };
    let is_intended =
        last_start_or_end(node, addr).is_some_and(|it| Kind::Stop.is(&it) && it.severity == Notice);
    Change::new(
        Kind::Down,
        if is_intended { Notice } else { Warning },
        format!("{name} is down at {addr}: {why}"),
    )
}
