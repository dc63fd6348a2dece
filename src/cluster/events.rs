//! The events of the cluster: their kinds, and how any node reads them.
//!
//! Events are not in a Raft log. Each node lists what it has seen, and passes it on to all coordinators
//! (`node::events`). The lists are sets, so their union needs no agreement: they can be written and read
//! without a majority, which is when an operator needs them, and no storm of events delays a change of the
//! map.

use std::sync::atomic::{AtomicU32, Ordering};

use futures_util::future::join_all;
use quoring_api::{
    bodies::{
        diagnosis::Severity,
        events::{Event, Events},
    },
    ids::Epoch,
    time::rfc3339,
};
use raft_store::random;
use rand::RngExt as _;
use tokio::time::{Instant, timeout_at};

use super::{
    diagnosis::{survey::report_call_time, words},
    peer::Peer,
    router::Router,
    rpc::monitoring::ListEvents,
};
use crate::runtime::clock::Clock;

/// The most characters of an event's text.
const MAX_EVENT_CHARS: usize = 500;

macro_rules! kinds {
    ($($variant:ident = $name:literal,)*) => {
        /// A kind of events (docs/operations/monitoring.md, "Events").
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub(crate) enum Kind {
            $($variant),*
        }

        impl Kind {
            /// The names of all kinds.
            pub(crate) const NAMES: &[&str] = &[$($name),*];
        }
    };
}

kinds! {
    Join = "join",
    Leave = "leave",
    Start = "start",
    Stop = "stop",
    Down = "down",
    Up = "up",
    Fault = "fault",
    Repair = "repair",
    Election = "election",
    Move = "move",
    Split = "split",
    Merge = "merge",
    Backup = "backup",
    Settings = "settings",
    Order = "order",
    Token = "token",
}

impl Kind {
    pub(crate) fn name(self) -> &'static str {
        Self::NAMES[self as usize]
    }

    pub(crate) fn is(self, event: &Event) -> bool {
        event.kind == self.name()
    }

    /// Returns an event of this kind that happens now.
    pub(crate) fn event(self, clock: &Clock, severity: Severity, text: String) -> Event {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let (count, unique) =
            (COUNT.fetch_add(1, Ordering::Relaxed), random::with(|rng| rng.random::<u32>()));
        let mut event = Event::default();
        (event.time, event.id) = (rfc3339(clock.now()), format!("{count:08x}{unique:08x}"));
        (event.kind, event.severity, event.text) = (self.name().to_owned(), severity, shortened(text));
        event
    }
}

/// Notes in its id in which epoch of the map an event's change was seen.
pub(crate) fn set_epoch(event: &mut Event, epoch: Epoch) {
    event.id += &format!("-{}", epoch.0);
}

pub(crate) fn epoch_of(event: &Event) -> Option<Epoch> {
    event.id.split_once('-')?.1.parse().ok().map(Epoch)
}

/// Returns a clause as the text of an event.
pub(crate) fn shortened(mut text: String) -> String {
    if let Some((end, _)) = text.char_indices().nth(MAX_EVENT_CHARS) {
        text.replace_range(end.., "…");
    }
    words::sentence(text)
}

/// Returns the newest events that this node and the coordinators know.
pub(crate) async fn list(router: &Router, request: &ListEvents) -> Events {
    let coordinators = router.map().map(|map| map.coordinators.clone()).unwrap_or_default();
    let mut nodes: Vec<_> = coordinators.into_iter().map(|(node, member)| (node, member.addr)).collect();
    if nodes.iter().all(|(node, _)| *node != router.me()) {
        nodes.push((router.me(), "this node".to_owned()));
    }
    let deadline = Instant::now() + report_call_time(router);
    let ask = async |node| timeout_at(deadline, router.call_node(&Peer::Node(node), request, deadline)).await;
    let answers = join_all(nodes.iter().map(|(node, _)| *node).map(&ask).collect::<Vec<_>>()).await;
    let mut all = Events::default();
    for ((_, addr), answer) in nodes.into_iter().zip(answers) {
        match answer {
            Ok(Ok(events)) => all.events.extend(events),
            _ => all.unreached.push(addr),
        }
    }
    all.events.sort_by(|one, other| (&one.time, &one.id).cmp(&(&other.time, &other.id)));
    all.events.dedup_by(|one, other| one.id == other.id);
    all.events.drain(..all.events.len().saturating_sub(request.limit));
    all
}
