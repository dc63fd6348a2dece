//! Records the changes of the map, of backups and of verdicts, and the deaths of nodes, as events.
//!
//! One coordinator is the recorder: the leader or, while there is none, the lowest that runs. The others keep
//! the states of the last seconds, so a change shortly before the recorder's death is still recorded.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use quoring_api::{command::Timestamp, ids::Epoch, time::rfc3339};
use quoring_core::ring::map::ClusterMap;
use tokio::time::{Instant, sleep, timeout};

use super::{group::with_observed, state::Coordinator, verifier};
use crate::{
    cluster::events::{self, Kind},
    node::{
        events::{
            changes::{self, Change, Snapshot},
            deaths::Deaths,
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

/// A state that this coordinator has seen.
struct Look {
    at: Instant,
    state: Snapshot,
    /// The state includes the changes of all events before this time.
    known_until: String,
}

/// Runs as long as the node does. A node that `is_new` may be the first to see the cluster's members.
pub(in crate::node) async fn run(coordinator: Arc<Coordinator>, is_new: bool) {
    let node = &coordinator.node;
    let mut epochs = coordinator.shared.epochs();
    let mut recent: VecDeque<Look> = VecDeque::new();
    // A node that was away has yet to learn of the changes that were told after its last event.
    let last_event = node.events.newest(1, |event| !Kind::Start.is(event)).pop();
    let mut known_until = last_event.map(|event| event.time).unwrap_or_default();
    // It is there while this node is the recorder.
    let mut deaths: Option<Deaths> = None;
    let mut led_at = Instant::now();
    while !node.is_stopping() && !node.is_fenced() {
        sleep(CHRONICLE_PAUSE).await;
        // The sender lives as long as the group; a timeout is the ordinary case.
        let _ = timeout(CHRONICLE_INTERVAL - CHRONICLE_PAUSE, epochs.changed()).await;
        let Some(group) = node.coordinator_group().filter(|_| node.is_listed_coordinator()) else {
            (recent, deaths) = (VecDeque::new(), None);
            continue;
        };
        let hearing = Hearing::of(node);
        let leader = hearing.leader_of(&group);
        // A state that is still being replayed would tell old changes as new ones.
        if leader.is_some() && leader == node.id() && !group.leads_with_whole_state() {
            continue;
        }
        let Some(now) = snapshot(&coordinator, recent.back().map(|last| &last.state)) else { continue };
        if leader.is_some() {
            led_at = Instant::now();
        }
        let lowest =
            now.map.coordinators.keys().copied().find(|it| Some(*it) == node.id() || hearing.hears(*it));
        let recorder = leader.or(lowest.filter(|_| led_at.elapsed() >= TAKEOVER_WINDOW));
        if recorder == node.id() {
            let first = (is_new && recent.is_empty()).then(|| without_members(&now));
            let states: Vec<_> =
                first.iter().chain(recent.iter().map(|look| &look.state)).chain([&now]).collect();
            let changes = match deaths {
                Some(_) => changes::between(states[0], &now),
                None => untold(node, &states, recent.front().map_or(&known_until, |look| &look.known_until)),
            };
            record(node, changes);
            recent.clear();
            let deaths = deaths.get_or_insert_default();
            with_observed(&coordinator, |_, observed| {
                deaths.record(node, &now.map, &hearing, Some(observed))
            })
            .unwrap_or_else(|| deaths.record(node, &now.map, &hearing, None));
        } else if leader.is_some() {
            deaths = None;
            while recent.front().is_some_and(|look| look.at.elapsed() > TAKEOVER_WINDOW) {
                recent.pop_front();
            }
        } else {
            // Nothing changes without a leader, and the oldest state stays for the next one.
            continue;
        }
        // A follower lags a little behind the recorder.
        let lagging = node.host.clock().now().0.saturating_sub(CHRONICLE_INTERVAL.as_millis() as u64);
        let known_until = std::mem::replace(&mut known_until, rfc3339(Timestamp(lagging)));
        recent.push_back(Look { at: Instant::now(), state: now, known_until });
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

/// Returns what has changed from each state to the next, without what an earlier recorder has told meanwhile.
/// Older events do not count, as the same change may be made twice.
fn untold(node: &Node, states: &[&Snapshot], since: &str) -> Vec<Change> {
    let mut told = node.events.newest(usize::MAX, |event| *event.time >= *since);
    let mut changes: Vec<_> = states.windows(2).flat_map(|pair| changes::between(pair[0], pair[1])).collect();
    changes.retain(|change| {
        let text = events::shortened(change.text.clone());
        told.iter().position(|event| event.text == text).map(|at| told.swap_remove(at)).is_none()
    });
    changes
}
