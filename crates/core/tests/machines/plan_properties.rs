//! The plan over a cluster's life. Workers join, fall silent, come back, are drained and removed; after each
//! event the plan ends, within its limits and with every replica in place.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use proptest::{prelude::*, sample::Index};
use quoring_api::{
    command::Timestamp,
    ids::{ClusterId, GroupId, Incarnation, NodeId, Position, StoreId, WorkerId},
};
use quoring_core::{
    config::{Partitioner, Settings},
    coordinator::{
        command::{Command, Reply, SettingsChange},
        leave,
        observed::{Observed, ObservedShard, ObservedWorker},
        plan::{self, INITIAL_PLACEMENT_GRACE_MS, Policy, Step},
        settings::pending,
        state::State,
    },
    ring::{
        map::{ClusterMap, Coordinator},
        placement::{self, Workers},
    },
};
use uuid::Uuid;

#[derive(Debug, Clone)]
enum Event {
    Join(Option<u8>),
    /// Milliseconds of silence; 0 makes the worker active again.
    Silent(Index, u64),
    Drain(Index, bool),
    Remove(Index),
    /// The worker's disk is lost, and it comes back with an empty one.
    Replace(Index),
    /// A shard is split at a position, if that lies within it.
    Split(Index, u64),
    /// A shard has grown to this multiple of the limit.
    Grow(Index, u64),
    Replication(u32),
}

/// Shards are split from this size on.
const LIMIT_BYTES: u64 = 1 << 20;

/// The copies of a silent zone are replaced after this many milliseconds.
const GIVEN_UP_MS: u64 = 30 * 60_000;

struct Cluster {
    state: State,
    observed: Observed,
    policy: Policy,
    joined: u64,
}

impl Cluster {
    fn new(shards: u32, replication: u32, policy: Policy) -> Self {
        let settings = Settings {
            name: "test".to_owned(),
            replication,
            shards,
            auto_shards: false,
            partitioner: Partitioner::Xxh3,
            ping_interval_ms: 5_000,
            inactive_after_ms: 15_000,
            replace_after_ms: 60_000,
            request_timeout_ms: 5_000,
            max_value_bytes: 8 << 20,
            split_size_bytes: LIMIT_BYTES,
            ..Settings::default()
        };
        let coordinator = Coordinator { addr: "h:1".to_owned(), store: StoreId(Uuid::nil()) };
        let coordinators = BTreeMap::from([(NodeId(1), coordinator)]);
        let observed = Observed { first_worker_waited_ms: INITIAL_PLACEMENT_GRACE_MS, ..Observed::default() };
        let mut cluster = Self { state: State::default(), observed, policy, joined: 0 };
        let cluster_id = ClusterId(Uuid::nil());
        cluster.apply(&Command::Bootstrap { cluster: cluster_id, settings, coordinators, restore: false });
        cluster
    }

    fn map(&self) -> &ClusterMap {
        self.state.map().unwrap()
    }

    fn apply(&mut self, command: &Command) -> Reply {
        let (reply, _) = self.state.apply(command, Timestamp(0));
        self.observed.replicas.clear();
        assert_eq!(self.map().check(), Ok(()), "after {command:?}");
        assert_eq!(State::from_records(self.state.records()).unwrap(), self.state);
        reply
    }

    fn join(&mut self, id: WorkerId, zone: Option<u8>, replace: bool) {
        self.joined += 1;
        let store = StoreId(Uuid::from_u128(self.joined.into()));
        let zone = zone.map(|zone| zone.to_string());
        let incarnation = Incarnation { id: self.joined, durable_seq: 1 };
        let join = Command::Join {
            id,
            store,
            addr: format!("h:{}", self.joined),
            zone,
            node: None,
            replace: replace.then(|| self.map().epoch),
            incarnation,
        };
        if let Reply::Joined { node, .. } = self.apply(&join) {
            let seen =
                ObservedWorker { active: true, alive: true, silent_for_ms: 0, ..ObservedWorker::default() };
            self.observed.workers.insert(node, seen);
        }
    }

    fn apply_event(&mut self, event: &Event) {
        let workers: Vec<(NodeId, WorkerId)> =
            self.map().workers.iter().map(|(node, worker)| (*node, worker.id.clone())).collect();
        let pick = |index: &Index| (!workers.is_empty()).then(|| workers[index.index(workers.len())].clone());
        match event {
            Event::Join(zone) => self.join(format!("w{}", self.joined).parse().unwrap(), *zone, false),
            Event::Silent(worker_index, silent_for_ms) => {
                if let Some((node, _)) = pick(worker_index) {
                    let active = *silent_for_ms < 15_000;
                    let seen = ObservedWorker {
                        active,
                        alive: active,
                        silent_for_ms: *silent_for_ms,
                        ..ObservedWorker::default()
                    };
                    self.observed.workers.insert(node, seen);
                }
            }
            Event::Drain(worker_index, draining) => {
                if let Some((_, worker)) = pick(worker_index)
                    && (!draining || leave::may_drain(self.map(), &self.observed, &worker).is_ok())
                {
                    self.apply(&Command::Drain { worker, draining: *draining, epoch: self.map().epoch });
                }
            }
            Event::Remove(worker_index) => {
                if let Some((node, worker)) = pick(worker_index)
                    && leave::may_remove(self.map(), &self.observed, node).is_ok()
                {
                    self.apply(&Command::Remove { worker, epoch: self.map().epoch });
                }
            }
            Event::Split(shard_index, at) => {
                if let Some(group) = self.any_shard(shard_index) {
                    self.split(group, Position(*at));
                }
            }
            Event::Grow(shard_index, times) => {
                if let Some(group) = self.any_shard(shard_index) {
                    self.report(group, times * LIMIT_BYTES);
                }
            }
            Event::Replication(replication) => {
                let settings = Settings { replication: *replication, ..self.map().settings.clone() };
                let change = SettingsChange { revision: self.map().settings_revision, settings, auth: None };
                self.apply(&Command::ChangeSettings(change.into()));
                assert_eq!(self.map().settings.replication, *replication);
            }
            Event::Replace(worker_index) => {
                // Only if other replicas exist: no plan can repair the loss of the only copy.
                if let Some((node, worker)) = pick(worker_index)
                    && leave::may_remove(self.map(), &self.observed, node).is_ok()
                {
                    self.observed.workers.remove(&node);
                    self.join(worker, None, true);
                }
            }
        }
    }

    fn any_shard(&self, shard_index: &Index) -> Option<GroupId> {
        let groups: Vec<GroupId> = self.map().shards.values().map(|shard| shard.group).collect();
        (!groups.is_empty()).then(|| groups[shard_index.index(groups.len())])
    }

    /// Splits a shard, if possible, and halves its data.
    fn split(&mut self, group: GroupId, at: Position) {
        let bytes = self.observed.shards.get(&group).and_then(|seen| seen.bytes).unwrap_or(0);
        let epoch = self.map().epoch;
        if let Reply::Split { shard, .. } = self.apply(&Command::Split { epoch, group, at }) {
            let replicas = self.map().shard(group).unwrap().1.replicas.clone();
            assert_eq!(self.map().shard(shard).unwrap().1.replicas, replicas);
            self.report(group, bytes / 2);
            self.report(shard, bytes / 2);
            // The new group starts with the old group's members, whatever the map says.
            let voters = self.observed.shards[&group].voters.clone();
            self.observed.shards.entry(shard).or_default().voters = voters;
        }
    }

    /// Reports a shard's size, as its leader does, for its current arc.
    fn report(&mut self, group: GroupId, bytes: u64) {
        let (start, _) = self.map().shard(group).unwrap();
        let key_range = self.map().key_range(start);
        let seen = self.observed.shards.entry(group).or_default();
        (seen.bytes, seen.key_range) = (Some(bytes), Some(key_range));
    }

    fn is_active(&self, node: &NodeId) -> bool {
        self.observed.workers.get(node).is_some_and(|seen| seen.alive)
    }

    /// Simulates Raft: a shard with a live majority has a leader, and a shard with a leader adopts the
    /// members in the map.
    fn settle(&mut self) {
        for shard in self.map().shards.values().cloned().collect::<Vec<_>>() {
            let mut seen = self.observed.shards.remove(&shard.group).unwrap_or_default();
            if seen.voters.is_empty() {
                seen.voters.clone_from(&shard.replicas);
            }
            let alive = |nodes: &[NodeId]| nodes.iter().filter(|node| self.is_active(node)).count();
            let has_majority = |nodes: &[NodeId]| alive(nodes) > nodes.len() / 2;
            let added = |node: &&NodeId| !seen.voters.contains(node);
            let caught_up = shard.replicas.iter().filter(added).all(|node| self.is_active(node));
            if has_majority(&seen.voters) && has_majority(&shard.replicas) && caught_up {
                seen.voters.clone_from(&shard.replicas);
            }
            let keeps = |leader: &NodeId| seen.voters.contains(leader) && self.is_active(leader);
            let another = seen.voters.iter().find(|node| self.is_active(node)).copied();
            let leader = seen.leader.filter(keeps).or(another);
            seen.leader = if has_majority(&seen.voters) { leader } else { None };
            self.observed.shards.insert(shard.group, ObservedShard { term: 1, ..seen });
        }
        // Live workers wipe the replicas that their shards have dropped, and report the others.
        let voted = |node: NodeId| {
            let shards = self.observed.shards.iter().filter(move |(_, seen)| seen.voters.contains(&node));
            (node, Arc::new(shards.map(|(group, _)| *group).collect()))
        };
        let reports = self.map().workers.keys().copied().filter(|node| self.is_active(node));
        self.observed.replicas = reports.map(voted).collect();
    }

    /// Executes the plan until it is empty.
    fn run(&mut self) {
        assert!(self.run_for(2_000), "the plan does not end: {:?}", self.steps());
    }

    fn steps(&self) -> Vec<Step> {
        plan::next_steps(self.map(), &self.policy, &self.observed, &Default::default(), &Default::default())
    }

    /// Executes the plan for some rounds, the last of which takes no effect yet. Returns whether it ended.
    fn run_for(&mut self, rounds: usize) -> bool {
        for _ in 0..rounds {
            self.settle();
            let steps = self.steps();
            if steps.is_empty() {
                return true;
            }
            for step in &steps {
                match step {
                    Step::Propose(command) => {
                        if let Command::Place { shards, .. } = command
                            && !self.map().shards.is_empty()
                        {
                            self.check_moves(shards);
                        }
                        let reply = self.apply(command);
                        assert!(matches!(reply, Reply::Done { .. }), "{command:?}: {reply:?}");
                    }
                    Step::Split { group } => {
                        let (start, _) = self.map().shard(*group).unwrap();
                        self.split(*group, self.map().key_range(start).middle());
                    }
                    Step::TransferLeader { group, to } => {
                        let seen = self.observed.shards.get_mut(group).unwrap();
                        assert!(seen.voters.contains(to) && seen.leader != Some(*to));
                        seen.leader = Some(*to);
                    }
                }
            }
        }
        false
    }

    fn check_moves(&self, shards: &[(quoring_api::ids::Position, quoring_core::ring::map::Shard)]) {
        let mut moves_per_node: BTreeMap<NodeId, usize> = BTreeMap::new();
        let mut moves = 0;
        for (start, to) in shards {
            let from = &self.map().shards[start];
            assert!(self.map().pending_split(*start).is_none(), "{from:?} is just being split");
            let sets: [BTreeSet<NodeId>; 2] =
                [from, to].map(|shard| shard.replicas.iter().copied().collect());
            if to.group == quoring_core::ring::map::Shard::UNASSIGNED {
                // Created again, because a worker that it needs is lost; this moves nothing.
                let is_lost = |node: &NodeId| {
                    self.observed.workers.get(node).is_some_and(|seen| seen.silent_for_ms >= 60_000)
                };
                assert!(!from.initialized && from.parent.is_none() && from.replicas.iter().any(is_lost));
                assert!(to.replicas.iter().all(|node| self.is_active(node)), "{to:?}");
                continue;
            }
            if sets[0] == sets[1] {
                continue;
            }
            moves += 1;
            assert!(to.replicas.len() <= self.map().settings.replication as usize, "{to:?}");
            let leader = self.observed.shards[&from.group].leader.unwrap();
            assert!(from.initialized && self.is_active(&leader));
            assert!(sets[1].difference(&sets[0]).all(|added| self.is_active(added)), "{from:?} {to:?}");
            let alive = sets[1].iter().filter(|node| self.is_active(node)).count();
            assert!(alive > sets[1].len() / 2, "{from:?} {to:?}");
            let mut takes_part: BTreeSet<NodeId> = sets[0].symmetric_difference(&sets[1]).copied().collect();
            takes_part.insert(leader);
            for node in takes_part {
                *moves_per_node.entry(node).or_default() += 1;
            }
        }
        assert!(moves <= self.policy.moves_max);
        assert!(
            moves_per_node.values().all(|moves| *moves <= self.policy.moves_per_worker_max),
            "{moves_per_node:?}"
        );
    }

    /// Checks that, with enough workers, no lost or draining worker holds a replica of a shard that can
    /// change. This is not required while a worker is silent: the plan waits for it, and waiting moves may
    /// use up the limits. The plan also waits for a whole zone, if the others cannot give each copy its own.
    fn check_repaired(&self) {
        let map = self.map();
        let takes = |(node, worker): &(&NodeId, &quoring_core::ring::map::Worker)| {
            !worker.draining && self.is_active(node)
        };
        let waits = self.observed.workers.values().any(|seen| !seen.active && seen.silent_for_ms < 60_000);
        if waits || map.workers.iter().filter(takes).count() < map.settings.replication as usize {
            return;
        }
        let zone = |node: &NodeId| map.workers[node].zone.as_ref().ok_or(*node);
        let heard: BTreeSet<_> = map.workers.iter().filter(takes).map(|(node, _)| zone(node)).collect();
        let is_awaited = |(node, worker): (&NodeId, &quoring_core::ring::map::Worker)| {
            let is_early = self.observed.workers[node].silent_for_ms < GIVEN_UP_MS;
            !worker.draining && worker.zone.is_some() && !heard.contains(&zone(node)) && is_early
        };
        let has_few_zones = heard.len() < map.settings.replication as usize;
        let awaited: BTreeSet<_> = map
            .workers
            .iter()
            .filter(|it| has_few_zones && is_awaited(*it))
            .map(|(node, _)| zone(node))
            .collect();
        for shard in map.shards.values() {
            if self.observed.shards[&shard.group].leader.is_none() {
                continue;
            }
            for node in &shard.replicas {
                let is_lost =
                    self.observed.workers.get(node).is_some_and(|seen| seen.silent_for_ms >= 60_000);
                let may_stay = !is_lost || awaited.contains(&zone(node));
                assert!(may_stay && !map.workers[node].draining, "{shard:?}");
            }
        }
    }

    /// Checks that the final placement is reached if no worker is silent.
    fn check_in_place(&self) {
        let map = self.map();
        let active: BTreeSet<NodeId> =
            map.workers.iter().filter(|(_, worker)| !worker.draining).map(|(node, _)| *node).collect();
        let all_active = map.workers.keys().all(|node| self.is_active(node));
        let led = self.observed.shards.values().all(|seen| seen.leader.is_some());
        if !all_active || !led || active.is_empty() || map.shards.is_empty() {
            return;
        }
        let copies = active.len().min(map.settings.replication as usize);
        for shard in map.shards.values() {
            assert!(shard.initialized);
            assert_eq!(shard.replicas.len(), copies, "{shard:?}");
            assert!(shard.replicas.iter().all(|node| active.contains(node)), "{shard:?}");
            assert_eq!(self.observed.shards[&shard.group].leader, shard.replicas.first().copied());
        }
        assert_eq!(pending(map, &self.observed).shards, 0);
        assert_eq!(placement::next(map, &Workers::active(active), &self.policy.placement), *map);
    }
}

fn event() -> impl Strategy<Value = Event> {
    let silence = prop_oneof![2 => Just(0u64), 1 => Just(20_000), 2 => Just(60_000), 1 => Just(GIVEN_UP_MS)];
    prop_oneof![
        4 => prop::option::of(0u8..3).prop_map(Event::Join),
        4 => (any::<Index>(), silence).prop_map(|(worker_index, ms)| Event::Silent(worker_index, ms)),
        2 => (any::<Index>(), any::<bool>()).prop_map(|(worker_index, draining)| Event::Drain(worker_index, draining)),
        2 => any::<Index>().prop_map(Event::Remove),
        2 => (any::<Index>(), any::<u64>()).prop_map(|(shard_index, at)| Event::Split(shard_index, at)),
        2 => (any::<Index>(), 0u64..8).prop_map(|(shard_index, times)| Event::Grow(shard_index, times)),
        1 => any::<Index>().prop_map(Event::Replace),
        3 => (1u32..6).prop_map(Event::Replication),
    ]
}

/// Returns a cluster at rest with three replicas of each shard, whose `replication` has just become 1.
fn lowered(shards: u32, workers: usize) -> Cluster {
    let mut cluster = Cluster::new(shards, 3, Policy::default());
    (0..workers).for_each(|_| cluster.apply_event(&Event::Join(None)));
    cluster.run();
    cluster.apply_event(&Event::Replication(1));
    assert_eq!(pending(cluster.map(), &cluster.observed).shards, shards as usize);
    cluster
}

#[test]
fn the_last_replica_is_neither_silent_nor_corrupt_even_on_full_disks() {
    for (alive, room_bytes) in [(false, None), (true, None), (false, Some(0)), (true, Some(0))] {
        let mut cluster = lowered(1, 3);
        let primary = cluster.map().shards[&Position(0)].replicas[0];
        let seen = ObservedWorker { alive, incomplete: alive, ..ObservedWorker::default() };
        cluster.observed.workers.insert(primary, seen);
        cluster.observed.workers.values_mut().for_each(|seen| seen.room_bytes = room_bytes);
        cluster.run();
        let replicas = &cluster.map().shards[&Position(0)].replicas;
        assert!(replicas.len() == 1 && *replicas != [primary], "{replicas:?}");
    }
    let mut cluster = lowered(1, 3);
    cluster.observed.workers.values_mut().for_each(|seen| seen.incomplete = true);
    assert_eq!(cluster.steps(), [], "no copy is known to be whole");
}

proptest! {
    #[test]
    fn going_to_one_replica_copies_nothing(shards in 1u32..20, workers in 3usize..7) {
        let mut cluster = lowered(shards, workers);
        let before = cluster.map().clone();
        cluster.run();
        for (start, shard) in &cluster.map().shards {
            prop_assert_eq!(&shard.replicas[..], &before.shards[start].replicas[..1]);
        }
    }

    #[test]
    fn every_plan_ends_in_place(
        shards in 1u32..20, replication in 1u32..4, moves_max in 1usize..6, moves_per_worker_max in 1usize..3,
        events in prop::collection::vec((event(), prop::option::of(0usize..4)), 1..20),
    ) {
        let policy = Policy { moves_max, moves_per_worker_max, ..Policy::default() };
        let mut cluster = Cluster::new(shards, replication, policy);
        for (event, rounds) in &events {
            cluster.apply_event(event);
            if let Some(rounds) = rounds {
                // The next event happens before the plan for this one has ended.
                cluster.run_for(*rounds);
                continue;
            }
            cluster.run();
            cluster.check_repaired();
            cluster.check_in_place();
        }
        // In the end all workers are active again.
        for node in cluster.map().workers.keys().copied().collect::<Vec<_>>() {
            let seen = ObservedWorker { active: true, alive: true, silent_for_ms: 0, ..ObservedWorker::default() };
            cluster.observed.workers.insert(node, seen);
        }
        cluster.run();
        cluster.check_in_place();
        prop_assert!(cluster.map().workers.is_empty() || cluster.map().workers.values().all(|w| w.draining)
            || !cluster.map().shards.is_empty());
    }
}
