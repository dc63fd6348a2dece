//! Records what happens at this node: its start and its end, the elections that it wins, the moves that it
//! completes, and its faults.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use quoring_api::{
    bodies::{
        diagnosis::Severity::{Critical, Notice, Warning},
        events::Event,
    },
    ids::{Epoch, GroupId},
};
use tokio::time::{Instant, sleep};

use super::changes::{self, Change};
use crate::{
    cluster::{
        diagnosis::{
            kinds::{NODE_NOT_READY, REPLICA_DIVERGED, STORE_DAMAGED},
            words,
        },
        events::{self, Kind},
        rpc::monitoring::ReplicaView,
    },
    node::{
        monitoring::{
            faults,
            leaders::{self, PeerContacts},
        },
        roles::Roles,
        state::Node,
        storage::corruption::RestartRequired,
    },
    runtime::build::BUILD,
};

/// Interval between looks at the node's groups and faults.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);

/// A node records its elections at most this often, however many groups elect it.
const ELECTION_EVENT_INTERVAL: Duration = Duration::from_secs(3);

/// The most shards that an event lists.
const MAX_EVENT_SHARDS: usize = 32;

/// Records changes as events that happen now.
pub(super) fn record(node: &Node, changes: impl IntoIterator<Item = Change>) {
    record_in(node, None, changes);
}

/// Works as `record`, for changes that were seen in this epoch of the map.
pub(in crate::node) fn record_in(
    node: &Node,
    epoch: Option<Epoch>,
    changes: impl IntoIterator<Item = Change>,
) {
    let event = |Change { kind, severity, text, node: addr, mut shards }| {
        let mut event = kind.event(node.host.clock(), severity, text);
        if let Some(epoch) = epoch {
            events::set_epoch(&mut event, epoch);
        }
        shards.truncate(MAX_EVENT_SHARDS);
        (event.node, event.shards) = (addr, shards);
        event
    };
    node.events.add(changes.into_iter().map(event).collect::<Vec<_>>());
}

/// Returns the last start or end of the process at an address.
pub(super) fn last_start_or_end(node: &Node, addr: &str) -> Option<Event> {
    let is_its = |event: &Event| {
        event.node.as_deref() == Some(addr) && (Kind::Start.is(event) || Kind::Stop.is(event))
    };
    node.events.newest(1, is_its).pop()
}

/// Records a start, and whether the process before it was killed.
pub(in crate::node) fn record_start(node: &Node, name: &str) {
    let addr = node.advertise.as_str();
    let (severity, after) = match last_start_or_end(node, addr) {
        Some(last) if Kind::Start.is(&last) => (Warning, " after a crash or a kill"),
        Some(last) if last.severity == Critical => (Warning, " after a failure"),
        _ => (Notice, ""),
    };
    let text = format!("node {name} at {addr} started{after}, with version {BUILD}");
    record(node, [Change::new(Kind::Start, severity, text).of_node(addr)]);
    if node.host.store().is_successor().unwrap_or(false) {
        let text =
            format!("node {name} at {addr} has set its damaged log aside, and returns as a new member");
        record(node, [Change::new(Kind::Repair, Warning, text).of_node(addr)]);
    }
}

/// Records that the node is about to end, and why if it has failed.
pub(in crate::node) fn record_end(node: &Node, name: &str, failure: Option<&anyhow::Error>) {
    // The next look would come too late for these.
    record(node, completed_moves(node));
    let subject = format!("node {name} at {}", node.advertise);
    let end = |severity, what: &str| Change::new(Kind::Stop, severity, format!("{subject} {what}"));
    let changes = match failure {
        None => vec![end(Notice, "was told to stop")],
        Some(error) if error.is::<RestartRequired>() => {
            let text = format!("the store of {subject} is damaged, and is rebuilt from the other replicas");
            vec![Change::new(Kind::Repair, Warning, text), end(Notice, "restarts for the repair")]
        }
        Some(error) => vec![end(Critical, &format!("failed: {error:#}"))],
    };
    record(node, changes.into_iter().map(|change| change.of_node(node.advertise.as_str())));
}

/// Looks at the node as long as it runs.
pub(in crate::node) async fn watch(roles: Arc<Roles>) {
    let node = &roles.node;
    let (mut led_terms, mut known_faults) = (BTreeMap::new(), BTreeSet::new());
    let (mut won, mut next_election_event) = (BTreeSet::new(), Instant::now());
    while !node.is_stopping() {
        sleep(LOOK_INTERVAL).await;
        record(node, completed_moves(node));
        look_at_leaders(node, &mut led_terms, &mut won);
        if !won.is_empty() && Instant::now() >= next_election_event {
            record(node, [election(node, &std::mem::take(&mut won))]);
            next_election_event = Instant::now() + ELECTION_EVENT_INTERVAL;
        }
        record(node, look_at_faults(&roles, &mut known_faults));
    }
}

/// Returns the moves that this node has completed since the last call.
fn completed_moves(node: &Node) -> Vec<Change> {
    let Some(map) = node.router.map() else { return Vec::new() };
    let shards = node.host.all().into_iter().filter(|group| group.id() != GroupId::COORDINATOR);
    let moves = shards.filter_map(|group| {
        let (id, voters) = (group.id(), group.take_completed_change()?);
        let text = format!("shard {id} is now on {}", changes::workers(&map, &voters));
        Some(Change::new(Kind::Move, Notice, text).of_shards([id]))
    });
    changes::condensed(moves.collect())
}

/// Adds the groups that have elected this node to `won`. `led_terms` has the last term in which this node has
/// led each group.
fn look_at_leaders(node: &Node, led_terms: &mut BTreeMap<GroupId, u64>, won: &mut BTreeSet<GroupId>) {
    if node.router.map().is_none() {
        return;
    }
    led_terms.retain(|id, _| node.host.get(*id).is_some());
    for ReplicaView { group: id, leader, .. } in leaders::views(node, &PeerContacts::of(node)) {
        let term = node.host.get(id).filter(|_| leader == node.id()).and_then(|group| group.leader_term());
        if term.is_some_and(|term| led_terms.insert(id, term) != Some(term)) {
            won.insert(id);
        }
    }
}

fn election(node: &Node, won: &BTreeSet<GroupId>) -> Change {
    let shards: Vec<_> = won.iter().copied().filter(|group| *group != GroupId::COORDINATOR).collect();
    let coordinators = won.contains(&GroupId::COORDINATOR).then(|| "the coordinators".to_owned());
    let groups: Vec<_> =
        coordinators.into_iter().chain((!shards.is_empty()).then(|| words::shards(&shards))).collect();
    let text = format!("{} was elected leader of {}", node.name(), groups.join(", and of "));
    Change::new(Kind::Election, Notice, text).of_node(node.advertise.as_str()).of_shards(shards)
}

/// Returns the faults that have begun or ended. Every start is unready at first, which is no news.
fn look_at_faults(roles: &Roles, known: &mut BTreeSet<String>) -> Vec<Change> {
    let node = &roles.node;
    let is_damage = |fault: &str| fault == STORE_DAMAGED.name || fault == REPLICA_DIVERGED.name;
    let kind_of = |fault: &str| if is_damage(fault) { Kind::Repair } else { Kind::Fault };
    let mut present = faults::present(roles);
    present.retain(|fault| !NODE_NOT_READY.is(fault));
    let before = std::mem::replace(known, present.iter().map(|fault| fault.kind.clone()).collect());
    let ended = before.difference(known).filter(|_| !node.is_stopping()).map(|fault| {
        Change::new(kind_of(fault), Notice, format!("{} has recovered from the fault {fault}", node.name()))
    });
    let begun = present.into_iter().filter(|fault| !before.contains(&fault.kind));
    let begun = begun.map(|fault| Change::new(kind_of(&fault.kind), fault.severity, fault.detail));
    ended.chain(begun).map(|change| change.of_node(node.advertise.as_str())).collect()
}
