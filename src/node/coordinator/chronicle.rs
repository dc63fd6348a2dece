//! Records the changes of the map, of backups and of verdicts, and the deaths of nodes, as events.
//!
//! One coordinator is the recorder: the leader or, while there is none, the lowest that runs. The others keep
//! the states of the last seconds, so a change shortly before the recorder's death is still recorded.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use quoring_api::ids::Epoch;
use quoring_core::{config::WithOptions, ring::map::ClusterMap};
use tokio::time::{Instant, sleep, timeout};

use super::{group::with_observed, state::Coordinator, verifier};
use crate::{
    cluster::events::{self, Kind},
    node::{
        events::{
            changes::{self, Change, Snapshot},
            deaths::Deaths,
            own::record_in,
        },
        monitoring::leaders::PeerContacts,
        state::Node,
    },
};

/// The longest and the shortest time between two looks.
const CHRONICLE_INTERVAL: Duration = Duration::from_secs(1);
const CHRONICLE_PAUSE: Duration = Duration::from_millis(100);

/// How far a new recorder looks back: longer than it takes to replace a silent leader. A coordinator also
/// waits this long for a leader before it records without one.
const TAKEOVER_WINDOW: Duration = Duration::from_secs(5);

/// The most states that a coordinator keeps for that, apart from its last look.
const MAX_KEPT_STATES: usize = 100;

/// Runs as long as the node does. A node that `is_new` may be the first to see the cluster's members.
pub(in crate::node) async fn run(coordinator: Arc<Coordinator>, is_new: bool) {
    let node = &coordinator.node;
    let mut epochs = coordinator.shared.epochs();
    let mut recent: VecDeque<(Instant, Snapshot)> = VecDeque::new();
    // It is there while this node is the recorder.
    let mut deaths: Option<Deaths> = None;
    let mut led_at = Instant::now();
    loop {
        sleep(CHRONICLE_PAUSE).await;
        if !recent.is_empty() || !node.is_listed_coordinator() {
            // The sender lives as long as the group; a timeout is the ordinary case.
            let _ = timeout(CHRONICLE_INTERVAL - CHRONICLE_PAUSE, epochs.changed()).await;
        }
        if node.is_stopping() || node.is_fenced() {
            return;
        }
        let Some(group) = node.coordinator_group().filter(|_| node.is_listed_coordinator()) else {
            (recent, deaths) = (VecDeque::new(), None);
            continue;
        };
        let Some(now) = snapshot(&coordinator, recent.back().map(|(_, last)| last)) else { continue };
        // A node that has restarted gets changes before it hears the leader, and may be the recorder at once.
        // It keeps each map, as two changes may undo each other.
        if recent.back().map_or(!is_new, |(_, last)| last.map.epoch != now.map.epoch) {
            recent.drain(..recent.len().saturating_sub(MAX_KEPT_STATES));
            recent.push_back((Instant::now(), now.clone()));
        }
        let contacts = PeerContacts::of(node);
        let leader = contacts.leader_of(&group);
        // A state that is still being replayed would tell old changes as new ones.
        if leader.is_some() && leader == node.id() && !group.leads_with_whole_state() {
            continue;
        }
        if leader.is_some() {
            led_at = Instant::now();
        }
        let lowest =
            now.map.coordinators.keys().copied().find(|it| Some(*it) == node.id() || contacts.hears(*it));
        let recorder = leader.or(lowest.filter(|_| led_at.elapsed() >= TAKEOVER_WINDOW));
        if recorder == node.id() {
            let first = (is_new && recent.is_empty()).then(|| without_members(&now));
            let states: Vec<_> =
                first.iter().chain(recent.iter().map(|(_, state)| state)).chain([&now]).collect();
            let changes = match deaths {
                Some(_) => changes::between(states[0], &now),
                None => untold(node, &states),
            };
            record_in(node, Some(now.map.epoch), changes);
            recent.clear();
            let deaths = deaths.get_or_insert_default();
            with_observed(&coordinator, |_, observed| {
                deaths.record(node, &now.map, &contacts, Some(observed))
            })
            .unwrap_or_else(|| deaths.record(node, &now.map, &contacts, None));
        } else if leader.is_some() {
            deaths = None;
            while recent.front().is_some_and(|(at, _)| at.elapsed() > TAKEOVER_WINDOW) {
                recent.pop_front();
            }
        } else {
            // The oldest state stays for the next leader.
            deaths = None;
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
    let map = same.or_else(|| Some(Arc::new(state.with_options(ClusterMap::clone).ok()?.into())))?;
    Some(Snapshot { map, backups, verdicts })
}

/// Returns the state before the cluster began.
fn without_members(now: &Snapshot) -> Snapshot {
    let map = ClusterMap::initial(now.map.cluster, now.map.settings_in_force(), Default::default());
    let map = WithOptions::new(ClusterMap { epoch: Epoch(0), ..map }, now.map.options().clone());
    Snapshot { map: Arc::new(map.into()), ..now.clone() }
}

/// Returns what has changed from each state to the next, without what an earlier recorder has told. The same
/// change may be made twice, so only an event of a later epoch than the older state can be about it. For
/// example, an event of epoch 7 that a setting was raised says nothing about a raise between epochs 8 and 9.
fn untold(node: &Node, states: &[&Snapshot]) -> Vec<Change> {
    let mut told = node.events.newest(usize::MAX, |event| events::epoch_of(event).is_some());
    let (last_told, mut changes) = (told.iter().filter_map(events::epoch_of).max(), Vec::new());
    for pair in states.windows(2) {
        for change in changes::between(pair[0], pair[1]) {
            // Backups and verdicts change without the map.
            let is_of_map = !matches!(change.kind, Kind::Backup | Kind::Repair);
            if is_of_map && Some(pair[1].map.epoch) <= last_told {
                continue;
            }
            let earliest = Epoch(pair[0].map.epoch.0 + u64::from(is_of_map));
            let text = events::shortened(change.text.clone());
            match told
                .iter()
                .position(|event| event.text == text && events::epoch_of(event) >= Some(earliest))
            {
                Some(at) => drop(told.remove(at)),
                None => changes.push(change),
            }
        }
    }
    changes
}
