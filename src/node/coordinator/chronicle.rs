//! Records the changes of the map, of backups and of verdicts, and the deaths of nodes, as events.
//!
//! One coordinator is the recorder: the leader or, while there is none, the lowest that runs. The others keep
//! the states of the last seconds, so a change shortly before the recorder's death is still recorded.

use std::{
    collections::{BTreeSet, VecDeque},
    sync::Arc,
    time::Duration,
};

use quoring_api::{
    bodies::{
        diagnosis::Severity::{Notice, Warning},
        events::Event,
    },
    ids::{Epoch, NodeId},
};
use quoring_core::{coordinator::observed::Observed, ring::map::ClusterMap};
use tokio::time::{Instant, sleep, timeout};

use super::{group::with_observed, state::Coordinator, verifier};
use crate::{
    cluster::{
        diagnosis::words,
        events::{self, Kind},
    },
    node::{
        events::{
            changes::{self, Change, Snapshot},
            own::record,
        },
        monitoring::leaders::Hearing,
        state::Node,
    },
};

/// The longest and the shortest time between two looks.
const CHRONICLE_INTERVAL: Duration = Duration::from_secs(1);
const CHRONICLE_PAUSE: Duration = Duration::from_millis(100);

/// How far a new recorder looks back: longer than it takes to replace a silent leader. A coordinator also
/// waits this long for a leader before it records without one.
const TAKEOVER_WINDOW: Duration = Duration::from_secs(5);

/// The newest events, among which a new recorder looks for those that it would repeat.
const MAX_COMPARED_EVENTS: usize = 100;

/// Runs as long as the node does. A node that `is_new` may be the first to see the cluster's members.
pub(in crate::node) async fn run(coordinator: Arc<Coordinator>, is_new: bool) {
    let node = &coordinator.node;
    let mut epochs = coordinator.shared.epochs();
    let mut recent: VecDeque<(Instant, Snapshot)> = VecDeque::new();
    // The nodes that are known to be down, while this one is the recorder.
    let mut down = None;
    let mut led_at = Instant::now();
    while !node.is_stopping() && !node.is_fenced() {
        sleep(CHRONICLE_PAUSE).await;
        // The sender lives as long as the group; a timeout is the ordinary case.
        let _ = timeout(CHRONICLE_INTERVAL - CHRONICLE_PAUSE, epochs.changed()).await;
        let Some(group) = node.coordinator_group().filter(|_| node.is_listed_coordinator()) else {
            (recent, down) = (VecDeque::new(), None);
            continue;
        };
        let hearing = Hearing::of(node);
        let leader = hearing.leader_of(&group);
        // A state that is still being replayed would tell old changes as new ones.
        if leader.is_some() && leader == node.id() && !group.leads_with_whole_state() {
            continue;
        }
        let Some(now) = snapshot(&coordinator, recent.back().map(|(_, last)| last)) else { continue };
        if leader.is_some() {
            led_at = Instant::now();
        }
        let lowest =
            now.map.coordinators.keys().copied().find(|it| Some(*it) == node.id() || hearing.hears(*it));
        let recorder = leader.or(lowest.filter(|_| led_at.elapsed() >= TAKEOVER_WINDOW));
        if recorder == node.id() {
            let first = is_new.then(|| without_members(&now));
            let before = recent.drain(..).next().map(|(_, oldest)| oldest).or(first);
            let mut changes = before.map(|before| changes::between(&before, &now)).unwrap_or_default();
            if down.is_none() {
                let told = node.events.newest(MAX_COMPARED_EVENTS, |_| true);
                changes.retain(|it| told.iter().all(|told| told.text != events::shortened(it.text.clone())));
            }
            let down = down.get_or_insert_with(|| known_down(node, &now.map));
            let deaths =
                with_observed(&coordinator, |_, observed| deaths(&now.map, &hearing, Some(observed), down));
            changes.extend(deaths.unwrap_or_else(|| self::deaths(&now.map, &hearing, None, down)));
            record(node, changes);
        } else if leader.is_some() {
            down = None;
            while recent.front().is_some_and(|(at, _)| at.elapsed() > TAKEOVER_WINDOW) {
                recent.pop_front();
            }
        } else {
            // Nothing changes without a leader, and the oldest state stays for the next one.
            continue;
        }
        recent.push_back((Instant::now(), now));
    }
}

/// Returns the present state. It shares the map with the `last` one if that has not changed.
fn snapshot(coordinator: &Coordinator, last: Option<&Snapshot>) -> Option<Snapshot> {
    let verdicts = verifier::report(coordinator).ok()?.findings;
    let state = coordinator.shared.state();
    let map = state.map()?;
    let same = last.filter(|last| last.map.epoch == map.epoch).map(|last| last.map.clone());
    let backups = state.backups().all().cloned().collect();
    Some(Snapshot { map: same.unwrap_or_else(|| map.clone().into()), backups, verdicts })
}

/// Returns the state before the cluster began.
fn without_members(now: &Snapshot) -> Snapshot {
    let map = ClusterMap::initial(now.map.cluster, now.map.settings_in_force(), Default::default());
    Snapshot { map: ClusterMap { epoch: Epoch(0), ..map }.into(), ..now.clone() }
}

/// Returns the members whose last event says that they are down.
fn known_down(node: &Node, map: &ClusterMap) -> BTreeSet<NodeId> {
    let events = node.events.newest(usize::MAX, |event| Kind::Down.is(event) || Kind::Up.is(event));
    let is_down = |addr: &String| {
        let is_about = |event: &&Event| event.node.as_ref() == Some(addr);
        events.iter().rfind(is_about).is_some_and(|event| Kind::Down.is(event))
    };
    map.members().into_iter().filter(|(_, addr)| is_down(addr)).map(|(member, _)| member).collect()
}

/// Returns the members that have died or come back, and notes them in `down`.
fn deaths(
    map: &ClusterMap,
    hearing: &Hearing,
    observed: Option<&Observed>,
    down: &mut BTreeSet<NodeId>,
) -> Vec<Change> {
    let (members, mut changes) = (map.members(), Vec::new());
    down.retain(|node| members.contains_key(node));
    for (node, addr) in members {
        let worker = observed.and_then(|observed| observed.workers.get(&node)).filter(|it| !it.unknown);
        let why = match worker {
            _ if hearing.hears(node) => None,
            _ if hearing.is_gone(node) => Some("its process has ended"),
            _ if hearing.misses(node) => Some("it does not answer"),
            Some(worker) => (!worker.alive).then_some("it sends no heartbeats"),
            None => continue,
        };
        let name = || match map.workers.get(&node) {
            Some(worker) => format!("worker {}", worker.id),
            None => format!("coordinator {node}"),
        };
        let change = match why {
            Some(why) if down.insert(node) => {
                Change::new(Kind::Down, Warning, format!("{} is down at {addr}: {why}", name()))
            }
            None if down.remove(&node) => {
                Change::new(Kind::Up, Notice, format!("{} is back", words::node(map, node)))
            }
            _ => continue,
        };
        changes.push(change.of_node(&addr));
    }
    changes
}
