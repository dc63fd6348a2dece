//! Tests of the conclusions drawn from workers' reports and from their silence.

use std::collections::BTreeSet;

use quoring_api::ids::{ClusterId, Position, StoreId};
use quoring_core::{
    config::Settings,
    coordinator::{
        command::{Command, Reply},
        state::MAX_PINGED,
    },
    ring::map::{Coordinator, Shard, Worker},
};

use super::*;
use crate::cluster::rpc::heartbeat::LeaderReport;

const WORKER: NodeId = NodeId(4);

const SECOND: Duration = Duration::from_secs(1);

fn map() -> ClusterMap {
    let worker = Worker {
        id: "w".parse().unwrap(),
        addr: "127.0.0.1:1".into(),
        store: StoreId::default(),
        zone: None,
        draining: false,
    };
    ClusterMap {
        workers: BTreeMap::from([(WORKER, worker)]),
        ..quoring_core::ring::map::sample::MapBuilder::new(Settings::default()).build()
    }
}

fn report(term: u64, commit: u64, voters: &[u64]) -> Vec<ReplicaReport> {
    let voters: BTreeSet<NodeId> = voters.iter().copied().map(NodeId).collect();
    let leads = LeaderReport {
        term,
        commit,
        applied: commit,
        bytes: 7,
        key_range: None,
        voters,
        learners: BTreeSet::new(),
        behind: 0,
        changing: false,
    };
    vec![ReplicaReport { group: GroupId(1), leader: Some(leads) }]
}

/// Runs the leader's loop for this long.
fn tick_for(observations: &mut Observations, map: &ClusterMap, from: Instant, time: Duration) {
    for second in 0..=time.as_secs() {
        observations.tick(Some(map), from + SECOND * u32::try_from(second).unwrap());
    }
}

/// Six workers, and one shard on each three consecutive ones.
fn six() -> ClusterMap {
    let mut map = map();
    let worker = map.workers[&WORKER].clone();
    map.workers = (4..10).map(|node| (NodeId(node), worker.clone())).collect();
    for first in 0..6 {
        let replicas = (0..3).map(|next| NodeId(4 + (first + next) % 6)).collect();
        let shard = Shard {
            group: GroupId(first + 1),
            replicas,
            initialized: true,
            parent: None,
            outgoing: Vec::new(),
        };
        map.shards.insert(Position(first << 60), shard);
    }
    map
}

/// Sends a heartbeat of a worker that hears all others except these, which have been silent for this
/// long.
fn send_heartbeat(
    observations: &mut Observations,
    node: u64,
    silent: &[u64],
    seen_age: Duration,
    now: Instant,
) {
    let silent_ms = |other| if silent.contains(&other) { millis(seen_age) } else { 0 };
    let contacts = (4..10).filter(|other| *other != node).map(|other| (NodeId(other), silent_ms(other)));
    let report = WorkerReport { contacts: contacts.collect(), ..WorkerReport::default() };
    observations.record_heartbeat(NodeId(node), &[], report, now, Timestamp(0));
}

/// Returns the workers whose replicas are to be replaced.
fn lost(observations: &Observations, map: &ClusterMap, now: Instant) -> Vec<u64> {
    let observed = observations.observed(map, std::iter::empty(), NodeId(1), 1, now);
    let is_lost = |(node, worker): (&NodeId, &ObservedWorker)| {
        (!worker.alive && worker.silent_for_ms >= map.settings.replace_after_ms).then_some(node.0)
    };
    observed.workers.iter().filter_map(is_lost).collect()
}

/// For two minutes the leader hears only some of the workers, each second, and they report which others
/// they hear. Returns the workers that count as lost then.
fn after_two_minutes(
    observations: &mut Observations,
    map: &ClusterMap,
    start: Instant,
    speak: &[u64],
    silent: &[u64],
) -> Vec<u64> {
    for second in 1..=120 {
        let now = start + SECOND * second;
        speak.iter().for_each(|node| send_heartbeat(observations, *node, silent, SECOND * second, now));
        observations.tick(Some(map), now);
    }
    lost(observations, map, start + SECOND * 120)
}

fn observations_of(map: &ClusterMap, start: Instant) -> Observations {
    let mut observations = Observations::default();
    observations.become_leader(start);
    (4..10).for_each(|node| send_heartbeat(&mut observations, node, &[], Duration::ZERO, start));
    observations.tick(Some(map), start);
    observations
}

#[test]
fn worker_is_lost_only_if_its_peers_suspect_it_too() {
    let map = six();
    let start = Instant::now();
    let others = [4, 5, 6, 7, 8];
    let mut observations = observations_of(&map, start);
    assert_eq!(after_two_minutes(&mut observations, &map, start, &others, &[9]), [9]);
    // Only the path from it to the coordinators' leader is cut.
    let mut observations = observations_of(&map, start);
    assert_eq!(after_two_minutes(&mut observations, &map, start, &others, &[]), [0; 0]);
    // It is dead, and a stranger pings for it.
    let mut observations = observations_of(&map, start);
    after_two_minutes(&mut observations, &map, start, &others, &[9]);
    observations.record_ping_for(NodeId(9), start + SECOND * 120, Timestamp(0));
    assert_eq!(lost(&observations, &map, start + SECOND * 120), [9]);
}

/// Most of the workers that a shard was to move to have died on the way. Those that still have it are
/// heard.
#[test]
fn future_replicas_do_not_count_towards_the_quorum() {
    let mut map = six();
    let start = Instant::now();
    map.shards.retain(|_, shard| shard.group == GroupId(1));
    map.shards.values_mut().for_each(|shard| shard.replicas = vec![NodeId(4), NodeId(8), NodeId(9)]);
    let mut observations = observations_of(&map, start);
    observations.record_heartbeat(
        NodeId(5),
        &report(1, 1, &[4, 5, 6]),
        WorkerReport::default(),
        start,
        Timestamp(0),
    );
    assert_eq!(after_two_minutes(&mut observations, &map, start, &[5, 6, 8], &[4, 7, 9]), [4, 7, 9]);
}

/// One of three voters was removed, and another one died before the shard had dropped it.
#[test]
fn removed_voters_do_not_count_towards_the_quorum() {
    let mut map = six();
    let start = Instant::now();
    map.shards.retain(|_, shard| shard.group == GroupId(1));
    map.shards.values_mut().for_each(|shard| shard.replicas = vec![NodeId(4), NodeId(5)]);
    map.workers.remove(&NodeId(6));
    let mut observations = observations_of(&map, start);
    let held = report(1, 1, &[4, 5, 6]);
    observations.record_heartbeat(NodeId(4), &held, WorkerReport::default(), start, Timestamp(0));
    assert_eq!(after_two_minutes(&mut observations, &map, start, &[4, 7, 8, 9], &[5]), [5]);
}

#[test]
fn the_workers_of_a_zone_have_time_to_return_one_by_one() {
    let mut map = six();
    let start = Instant::now();
    [8, 9].iter().for_each(|node| map.workers.get_mut(&NodeId(*node)).unwrap().zone = Some("far".into()));
    let mut observations = observations_of(&map, start);
    assert_eq!(after_two_minutes(&mut observations, &map, start, &[4, 5, 6, 7], &[8, 9]), [8, 9]);
    let back = start + SECOND * 120;
    send_heartbeat(&mut observations, 8, &[9], SECOND * 120, back);
    assert_eq!(lost(&observations, &map, back), [0; 0]);
    assert_eq!(after_two_minutes(&mut observations, &map, back, &[4, 5, 6, 7, 8], &[9]), [9]);
}

#[test]
fn a_leader_that_has_declined_is_not_deposed() {
    let map = six();
    let now = Instant::now();
    let mut observations = observations_of(&map, now);
    let mut leads = |node, term, unfit_to_lead| {
        let own = WorkerReport { unfit_to_lead, ..WorkerReport::default() };
        observations.record_heartbeat(NodeId(node), &report(term, 1, &[4, 5, 6]), own, now, Timestamp(0));
        observations.take_deposed()
    };
    assert_eq!(leads(4, 1, true), []);
    assert_eq!(leads(5, 2, false), []);
    assert_eq!(leads(6, 3, false), [(GroupId(1), NodeId(5), NodeId(6))]);
}

#[test]
fn an_ordered_transfer_deposes_nobody() {
    let now = Instant::now();
    let mut observations = observations_of(&six(), now);
    let leads = |observations: &mut Observations, node, term| {
        let held = report(term, 1, &[4, 5, 6]);
        observations.record_heartbeat(NodeId(node), &held, WorkerReport::default(), now, Timestamp(0));
        observations.take_deposed().len()
    };
    leads(&mut observations, 4, 1);
    assert_eq!(observations.shards.start_transfer(GroupId(1), NodeId(5), SECOND, now), Some(NodeId(4)));
    assert_eq!([(5, 2), (4, 3), (5, 4)].map(|(node, term)| leads(&mut observations, node, term)), [0, 1, 1]);
}

#[test]
fn leader_without_quorum_suspects_nobody() {
    let map = six();
    let start = Instant::now();
    let mut observations = observations_of(&map, start);
    assert_eq!(after_two_minutes(&mut observations, &map, start, &[], &[]), [0; 0]);
    // They come back one after the other, the last one just in time.
    let back = start + SECOND * 120;
    for (second, node) in (4..10).enumerate() {
        let now = back + SECOND * 5 * u32::try_from(second).unwrap();
        (4..=node).for_each(|node| send_heartbeat(&mut observations, node, &[], Duration::ZERO, now));
        tick_for(&mut observations, &map, now, SECOND * 4);
        assert_eq!(lost(&observations, &map, now + SECOND * 4), [0; 0]);
    }
    // Half of them are lost for good.
    let mut observations = observations_of(&map, start);
    assert_eq!(after_two_minutes(&mut observations, &map, start, &[4, 5, 6], &[7, 8, 9]), [7, 8, 9]);
}

#[test]
fn plan_digest_changes_only_with_the_inputs_of_plans() {
    let map = map();
    let start = Instant::now();
    let mut observations = Observations::default();
    observations.become_leader(start);
    observations.record_heartbeat(WORKER, &report(1, 1, &[4]), WorkerReport::default(), start, Timestamp(0));
    let quiet = observations.plan_digest(&map, start);
    // The same report again, later and further in its log: no plan would differ.
    let later = start + Duration::from_secs(5);
    observations.record_heartbeat(
        WORKER,
        &report(1, 9, &[4]),
        WorkerReport::default(),
        later,
        Timestamp(5_000),
    );
    assert_eq!(observations.plan_digest(&map, later), quiet);
    let mut differ = vec![quiet];
    for held in
        [report(2, 9, &[4]), report(2, 9, &[4, 5]), vec![ReplicaReport { group: GroupId(1), leader: None }]]
    {
        observations.record_heartbeat(WORKER, &held, WorkerReport::default(), later, Timestamp(5_000));
        let plan_digest = observations.plan_digest(&map, later);
        assert!(!differ.contains(&plan_digest), "{held:?}");
        differ.push(plan_digest);
    }
    // Silence, without any report.
    let settings = &map.settings;
    for silent_ms in [settings.inactive_after_ms, settings.replace_after_ms] {
        let silent = Duration::from_millis(silent_ms);
        tick_for(&mut observations, &map, later, silent);
        let plan_digest = observations.plan_digest(&map, later + silent);
        assert!(!differ.contains(&plan_digest), "{silent_ms}");
        differ.push(plan_digest);
    }
}

#[test]
fn ping_by_others_is_no_heartbeat() {
    let map = map();
    let start = Instant::now();
    let mut observations = Observations::default();
    observations.become_leader(start);
    let observed =
        |observations: &Observations, now| observations.observed(&map, std::iter::empty(), NodeId(1), 1, now);
    let of = |observations: &Observations, now| {
        let worker = observed(observations, now).workers[&WORKER];
        (worker.active, worker.alive, worker.unknown)
    };
    observations.record_ping_for(WORKER, start, Timestamp(0));
    assert_eq!(of(&observations, start), (true, false, true), "it may speak yet");
    observations.record_heartbeat(WORKER, &report(1, 1, &[4]), WorkerReport::default(), start, Timestamp(0));
    let quiet = observations.plan_digest(&map, start);
    observations.record_ping_for(WORKER, start, Timestamp(0));
    assert_eq!(observations.plan_digest(&map, start), quiet, "what it told stays");
    assert_eq!(observations.shards.get(GroupId(1)).unwrap().leader, Some(WORKER));
    assert_eq!(of(&observations, start), (true, true, false));
    // Its process is gone, and a client pings for it.
    let later = start + Duration::from_millis(map.settings.inactive_after_ms);
    observations.record_ping_for(WORKER, later, Timestamp(1));
    assert_eq!(of(&observations, later), (true, false, false));
    assert_eq!(observed(&observations, later).shards[&GroupId(1)].leader, None);
    assert_ne!(observations.plan_digest(&map, later), quiet);
}

#[test]
fn leader_silent_about_a_shard_loses_it() {
    let map = map();
    let start = Instant::now();
    let mut observations = Observations::default();
    observations.become_leader(start);
    observations.record_heartbeat(WORKER, &report(1, 1, &[4]), WorkerReport::default(), start, Timestamp(0));
    assert_eq!(observations.shards.get(GroupId(1)).unwrap().leader, Some(WORKER));
    let quiet = observations.plan_digest(&map, start);
    // It was restarted, and its shards are not open yet.
    observations.record_heartbeat(WORKER, &[], WorkerReport::default(), start, Timestamp(0));
    assert_eq!(observations.shards.get(GroupId(1)).unwrap().leader, None);
    assert_ne!(observations.plan_digest(&map, start), quiet);
    // A shard that another worker leads since then keeps its leader.
    let other = NodeId(5);
    observations.record_heartbeat(
        WORKER,
        &report(2, 1, &[4, 5]),
        WorkerReport::default(),
        start,
        Timestamp(0),
    );
    observations.record_heartbeat(
        other,
        &report(3, 1, &[4, 5]),
        WorkerReport::default(),
        start,
        Timestamp(0),
    );
    observations.record_heartbeat(WORKER, &[], WorkerReport::default(), start, Timestamp(0));
    assert_eq!(observations.shards.get(GroupId(1)).unwrap().leader, Some(other));
}

/// Otherwise no new id could be registered once pings had filled the list.
#[test]
fn inactive_pinged_ids_are_evicted() {
    let mut state = State::default();
    let mut observations = Observations::default();
    let start = Instant::now();
    let founder = Coordinator { addr: "h:1".into(), store: StoreId::default() };
    let found = Command::Bootstrap {
        restore: false,
        cluster: ClusterId(uuid::Uuid::nil()),
        settings: Settings::default(),
        coordinators: BTreeMap::from([(NodeId(1), founder)]),
    };
    state.apply(&found, Timestamp(0));
    observations.become_leader(start);
    let id = |number: usize| format!("p{number}").parse::<WorkerId>().unwrap();
    let ping = |state: &mut State, number, forget| {
        let command = Command::Ping { id: id(number), addr: "h:2".into(), forget };
        matches!(state.apply(&command, Timestamp(0)).0, Reply::Done { .. })
    };
    for number in 0..MAX_PINGED {
        assert!(ping(&mut state, number, Vec::new()));
        observations.record_ping(id(number), start + Duration::from_millis(number as u64), Timestamp(0));
    }
    assert!(!ping(&mut state, MAX_PINGED, Vec::new()));
    assert_eq!(observations.inactive_pingers(&state, 2, start), []);
    let later = start + Duration::from_millis(Settings::default().inactive_after_ms + 5);
    observations.record_ping(id(0), later, Timestamp(0));
    let forget = observations.inactive_pingers(&state, 2, later);
    assert_eq!(forget, [id(1), id(2)]);
    assert!(ping(&mut state, MAX_PINGED, forget));
    assert_eq!(state.pinged().len(), MAX_PINGED - 1);
    assert!(state.pinged().contains_key(&id(0)) && !state.pinged().contains_key(&id(1)));
}
