//! The policy on a cluster in memory, with the real state machine and planner. Its shards follow the map at
//! once, and its data is spread evenly over one arc.

mod one_shard;
mod under_load;

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use quoring_api::{
    command::Timestamp,
    ids::{GroupId, Incarnation, KeyRange, NodeId, Position},
};

use super::{
    Rest, Step,
    arcs::{RING, length},
    next,
};
use crate::{
    config::{Partitioner, Settings},
    coordinator::{
        backups::{self, Job},
        command::{Command, MergeEvent, Scaling, SettingsChange},
        observed::{Observed, ObservedShard, ObservedWorker},
        plan,
        state::State,
    },
    ring::map::{ClusterMap, equal_ranges, sample},
};

const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;

/// More rounds than any cluster here needs to come to rest.
const MAX_ROUNDS: usize = 1_000;

struct Cluster {
    state: State,
    /// What a coordinator would find after a restart.
    records: BTreeMap<Vec<u8>, Vec<u8>>,
    observed: Observed,
    rest: Rest,
    now_ms: u64,
    joined: u8,
    bytes: u64,
    filled: KeyRange,
    /// The zones that the workers join in turn; none if it is empty.
    zones: &'static [&'static str],
    home: Vec<String>,
}

impl Cluster {
    fn new(workers: u8, bytes: u64) -> Self {
        Self::with(Settings::default(), workers, bytes)
    }

    fn with(settings: Settings, workers: u8, bytes: u64) -> Self {
        let (state, records, observed, rest) = Default::default();
        let mut cluster = Self {
            state,
            records,
            observed,
            rest,
            now_ms: 0,
            joined: 0,
            bytes,
            filled: KeyRange::FULL,
            zones: &[],
            home: Vec::new(),
        };
        let (id, coordinators) = (sample::CLUSTER_ID, sample::coordinators());
        cluster.commit(Command::Bootstrap { cluster: id, settings, coordinators, restore: false });
        cluster.observed.first_worker_waited_ms = plan::INITIAL_PLACEMENT_GRACE_MS;
        cluster.join(workers);
        cluster.place();
        cluster
    }

    fn map(&self) -> &ClusterMap {
        self.state.map().unwrap()
    }

    fn starts(&self) -> Vec<Position> {
        self.map().shards.keys().copied().collect()
    }

    fn group(&self, index: usize) -> GroupId {
        self.map().shards.values().nth(index).unwrap().group
    }

    fn last_worker(&mut self) -> &mut ObservedWorker {
        self.observed.workers.values_mut().next_back().unwrap()
    }

    fn commit(&mut self, command: Command) {
        let (reply, changed) = self.state.apply(&command, Timestamp(1));
        reply.into_result().unwrap();
        for (key, value) in changed.iter().map(|record| self.state.write(record)) {
            match value {
                Some(value) => self.records.insert(key, value),
                None => self.records.remove(&key),
            };
        }
    }

    fn join(&mut self, count: u8) {
        for _ in 0..count {
            self.joined += 1;
            let worker = sample::worker("w", self.joined.into());
            let (id, store, addr) = (worker.id.clone(), worker.store, worker.addr);
            let incarnation = Incarnation { id: 1, durable_seq: 1 };
            self.commit(Command::Join {
                id,
                store,
                addr,
                zone: self.zones.iter().cycle().nth(self.joined.into()).map(|zone| (*zone).to_owned()),
                node: None,
                replace: None,
                incarnation,
            });
            self.observed.workers.entry(self.state.worker(&worker.id).unwrap().0).or_default().alive = true;
        }
    }

    fn drain_last(&mut self) {
        let worker = self.map().workers.values().next_back().unwrap().id.clone();
        self.commit(Command::Drain { worker, draining: true, epoch: self.map().epoch });
        self.place();
    }

    fn remove(&mut self, count: u8) {
        for _ in 0..count {
            self.drain_last();
            let worker = self.map().workers.values().next_back().unwrap().id.clone();
            self.commit(Command::Remove { worker, epoch: self.map().epoch });
            self.observed.workers.pop_last();
        }
    }

    fn set_auto_shards(&mut self, auto_shards: bool) {
        let settings = Settings { auto_shards, ..self.map().settings.clone() };
        let change = SettingsChange { revision: self.map().settings_revision, settings, auth: None };
        self.commit(Command::ChangeSettings(change.into()));
    }

    /// Returns the part of an arc that has data.
    fn data_of(&self, arc: KeyRange) -> Option<KeyRange> {
        let (start, last) = (arc.start.max(self.filled.start), arc.last().min(self.filled.last()));
        (start <= last).then_some(KeyRange { start, end: Position(last.0.wrapping_add(1)) })
    }

    fn split(&mut self, group: GroupId, at: Option<Position>) {
        let arc = self.map().key_range(self.state.shard(group).unwrap().0);
        let at = at.unwrap_or_else(|| self.data_of(arc).unwrap().middle());
        self.commit(Command::Scale(Scaling::Split { epoch: self.map().epoch, group, at }));
    }

    fn merge(&mut self, begin: Command) {
        self.commit(begin);
        self.commit(Command::Merge(MergeEvent::Commit(self.map().epoch)));
    }

    /// Runs the planner until it changes the map no more.
    fn place(&mut self) {
        for _ in 0..MAX_ROUNDS {
            let reports = self.map().arcs().map(|(arc, shard)| {
                let bytes =
                    self.data_of(arc).map_or(0, length) * u128::from(self.bytes) / length(self.filled);
                let report = ObservedShard {
                    leader: shard.replicas.iter().copied().find(|node| self.observed.workers[node].alive),
                    voters: shard.replicas.clone(),
                    bytes: Some(bytes as u64),
                    key_range: Some(arc),
                    ..ObservedShard::default()
                };
                (shard.group, report)
            });
            self.observed.shards = reports.collect();
            let epoch = self.map().epoch;
            for step in plan::next_steps_at_home(
                self.map(),
                &self.home,
                &plan::Policy::default(),
                &self.observed,
                &self.rest.heats,
                &Default::default(),
            ) {
                match step {
                    plan::Step::Propose(command) => self.commit(command),
                    plan::Step::Split { group } => self.split(group, None),
                    plan::Step::TransferLeader { .. } => {}
                }
            }
            if self.map().epoch == epoch {
                return;
            }
        }
        panic!("the planner does not come to rest");
    }

    /// Returns the step that is due after the cluster has stayed as it is for a time.
    fn next_after(&mut self, ms: u64) -> Option<Step> {
        for passed in [0, ms] {
            self.now_ms += passed;
            self.rest.observe(self.state.map().unwrap(), &self.observed, self.now_ms);
            self.rest.observe_starts(&self.state, self.now_ms);
        }
        next(&self.state, &self.observed, &self.rest)
    }

    /// Takes steps until none is due, and returns the numbers of splits and merges. No merge may be undone.
    fn settle(&mut self) -> (usize, usize) {
        let (mut splits, mut removed) = (0, BTreeSet::new());
        for _ in 0..MAX_ROUNDS {
            self.place();
            let before = self.starts();
            assert!(before.iter().all(|start| !removed.contains(start)), "a merge was undone");
            match self.next_after(self.map().settings.replace_after_ms) {
                Some(Step::Split { group, at }) => {
                    self.split(group, at);
                    splits += 1;
                }
                Some(Step::Merge { group }) => {
                    self.merge(Command::Scale(Scaling::BeginMerge { epoch: self.map().epoch, group }));
                    removed.extend(before.into_iter().filter(|start| !self.map().shards.contains_key(start)));
                }
                None => {
                    assert_eq!(State::from_records(&self.records).as_ref(), Ok(&self.state));
                    return (splits, removed.len());
                }
            }
        }
        panic!("the policy does not come to rest");
    }

    fn leaders(&self) -> usize {
        self.map().shards.values().map(|shard| shard.replicas[0]).collect::<BTreeSet<NodeId>>().len()
    }

    #[track_caller]
    fn has_equal_arcs(&self, count: u32) {
        assert_eq!(self.starts(), equal_ranges(count).collect::<Vec<_>>());
    }
}

/// Returns a small cluster that has six shards more than it needs.
fn shrunk() -> Cluster {
    let mut cluster = Cluster::new(9, MIB);
    cluster.settle();
    cluster.remove(6);
    cluster
}

#[test]
fn workers_that_join_together_lead_equal_arcs_without_a_merge() {
    for bytes in [0, GIB] {
        let mut cluster = Cluster::new(3, bytes);
        assert_eq!(cluster.settle(), (0, 0));
        for _ in 0..6 {
            cluster.join(1);
            assert_eq!(cluster.next_after(9_999), None, "more workers may follow");
        }
        assert!(matches!(cluster.next_after(1), Some(Step::Split { .. })));
        assert_eq!(cluster.settle(), (6, 0));
        cluster.has_equal_arcs(9);
        assert_eq!(cluster.leaders(), 9);
    }
}

#[test]
fn only_a_small_ring_is_cut_anew_for_each_worker() {
    let (mut small, mut large) = (Cluster::new(3, 10 * MIB), Cluster::new(3, GIB));
    for workers in 4..=9 {
        small.join(1);
        small.settle();
        small.has_equal_arcs(workers);
        large.join(1);
        assert_eq!(large.settle(), (1, 0));
    }
    assert_eq!((small.leaders(), large.leaders()), (9, 9));
}

#[test]
fn a_ring_that_is_too_heavy_for_merges_is_not_cut_anew() {
    let mut cluster = Cluster::new(3, MIB);
    cluster.join(1);
    cluster.rest.note_heavy_shards();
    cluster.place();
    let workers_are_settled = 2 * cluster.map().settings.ping_interval_ms;
    let Some(Step::Split { group, at }) = cluster.next_after(workers_are_settled) else { panic!("no split") };
    cluster.split(group, at);
    cluster.place();
    assert_eq!((cluster.starts().len(), cluster.next_after(60_000)), (4, None));
}

#[test]
fn the_size_of_a_split_rises_in_phases_unless_it_is_set() {
    let shards = |settings: &Settings, bytes| Cluster::with(settings.clone(), 3, bytes).starts().len();
    let phased = Settings::default();
    let counts = [5, 16, 59, 61, 1_000].map(|size| shards(&phased, size * GIB));
    assert_eq!(counts, [3, 6, 6, 12, 72]);
    assert_eq!(shards(&Settings { split_size_bytes: 512 * MIB, ..phased.clone() }, 16 * GIB), 48);
    assert_eq!(shards(&Settings { split_size_bytes: 8 * GIB, ..phased.clone() }, 16 * GIB), 3);
    assert_eq!(shards(&Settings { auto_shards: false, ..phased }, 16 * GIB), 3);
}

#[test]
fn nothing_happens_if_the_setting_is_off_or_shards_never_split() {
    let on = Settings::default();
    for settings in [Settings { auto_shards: false, ..on.clone() }, Settings { split_size_bytes: 0, ..on }] {
        assert_eq!(Cluster::with(settings, 9, MIB).settle(), (0, 0));
    }
}

#[test]
fn small_shards_merge_back_but_not_below_the_initial_number() {
    let mut cluster = shrunk();
    assert_eq!(cluster.settle(), (0, 6));
    cluster.has_equal_arcs(3);
    assert_eq!(Cluster::with(Settings { shards: 16, ..Settings::default() }, 3, 0).settle(), (0, 0));
    let mut large = Cluster { bytes: 40 * MIB, ..shrunk() };
    assert_eq!(large.settle(), (0, 0));
}

#[test]
fn a_worker_that_is_away_or_draining_triggers_nothing() {
    let mut cluster = Cluster::new(5, MIB);
    cluster.settle();
    for (alive, silent_for_ms) in [(false, 20_000), (true, 0), (false, 60_000), (true, 0)] {
        *cluster.last_worker() = ObservedWorker { alive, silent_for_ms, ..ObservedWorker::default() };
        assert_eq!(cluster.settle(), (0, 0));
        cluster.rest = Rest::default();
    }
    cluster.drain_last();
    assert_eq!(cluster.settle(), (0, 0));
}

#[test]
fn splits_wait_for_a_silent_worker_until_it_has_failed() {
    let mut cluster = Cluster::new(7, GIB);
    cluster.last_worker().alive = false;
    assert_eq!(cluster.settle(), (0, 0));
    cluster.last_worker().silent_for_ms = 60_000;
    assert_eq!(cluster.settle(), (3, 0));
}

#[test]
fn a_merge_waits_for_a_healthy_cluster_at_rest() {
    let mut cluster = shrunk();
    cluster.place();
    assert_eq!(cluster.next_after(59_999), None);
    let Some(Step::Merge { group }) = cluster.next_after(1) else { panic!("a merge is due") };

    cluster.last_worker().unfit_to_lead = true;
    assert_eq!(cluster.next_after(600_000), None);
    cluster.last_worker().unfit_to_lead = false;
    assert_eq!(cluster.next_after(59_999), None);

    cluster.observed.shards.values_mut().next_back().unwrap().changing = true;
    assert_eq!(cluster.next_after(600_000), None);
    cluster.place();

    cluster.rest.postpone(group, &Settings::default(), cluster.now_ms);
    assert_eq!(cluster.next_after(59_999), None);
    assert!(matches!(cluster.next_after(1), Some(Step::Merge { group: other }) if other != group));
    assert_eq!(cluster.next_after(60_000), Some(Step::Merge { group }));

    cluster.commit(Command::Scale(Scaling::BeginMerge { epoch: cluster.map().epoch, group }));
    assert_eq!(cluster.next_after(600_000), None, "one merge runs at a time");
}

#[test]
fn merges_pause_while_a_backup_runs() {
    let (mut cluster, job) = (shrunk(), Job { id: "job".into(), ..Job::default() });
    cluster.commit(Command::Backup(backups::Change::Begin(job.into())));
    assert_eq!(cluster.settle(), (0, 0));
    cluster.commit(Command::Backup(backups::Change::Cancel("job".into())));
    assert_eq!(cluster.settle(), (0, 6));
}

#[test]
fn the_changes_of_an_operator_stay_until_the_setting_is_turned_off() {
    let mut cluster = Cluster::new(3, MIB);
    cluster.commit(Command::Split { epoch: cluster.map().epoch, group: cluster.group(0), at: Position(99) });
    assert_eq!(cluster.settle(), (0, 0));
    cluster.set_auto_shards(false);
    cluster.set_auto_shards(true);
    assert_eq!(cluster.settle(), (0, 1));

    cluster.merge(Command::Merge(MergeEvent::Begin { epoch: cluster.map().epoch, group: cluster.group(0) }));
    assert_eq!(cluster.settle(), (0, 0));
    cluster.join(1);
    cluster.settle();
    cluster.has_equal_arcs(4);
}

#[test]
fn no_half_of_a_manual_split_is_merged_with_its_other_neighbor() {
    let mut cluster = Cluster::with(Settings { shards: 1, ..Settings::default() }, 3, 16 * MIB);
    cluster.work(100, 61);
    cluster.settle();
    cluster.remove(1);
    let at = Position(cluster.starts()[1].0 - 1);
    cluster.commit(Command::Split { epoch: cluster.map().epoch, group: cluster.group(0), at });
    assert_eq!(cluster.settle(), (0, 0));
}

#[test]
fn ordered_rows_are_split_by_their_data() {
    let mut cluster =
        Cluster::with(Settings { partitioner: Partitioner::Ordered, ..Settings::default() }, 4, 0);
    cluster.filled = KeyRange { start: Position(0x61 << 56), end: Position(0x7b << 56) };
    cluster.bytes = 63 * MIB;
    assert_eq!(cluster.settle(), (0, 0));
    cluster.bytes = GIB;
    assert_eq!(cluster.settle(), (3, 0));
    let filled = cluster.observed.shards.values().filter(|report| report.bytes == Some(GIB / 4));
    assert_eq!(filled.count(), 4);
    cluster.bytes = 0;
    assert_eq!(cluster.settle(), (0, 2));
}

#[derive(Debug, Clone)]
enum Event {
    Join(u8),
    Remove(u8),
    Resize(u64),
    Split(u64),
    Merge(usize),
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        3 => (1..=4_u8).prop_map(Event::Join),
        2 => (1..=3_u8).prop_map(Event::Remove),
        2 => (18..=32_u32).prop_map(|bits| Event::Resize(1 << bits)),
        1 => any::<u64>().prop_map(Event::Split),
        1 => (0..3_usize).prop_map(Event::Merge),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    /// `settle` fails if the steps do not end, or if one undoes another.
    #[test]
    fn the_shards_come_to_rest_after_any_history(
        shards in 1..=5_u32, is_ordered: bool, is_phased: bool, events in prop::collection::vec(event(), 1..6),
    ) {
        let partitioner = if is_ordered { Partitioner::Ordered } else { Partitioner::Xxh3 };
        let split_size_bytes = if is_phased { Settings::PHASED_SPLIT_SIZE_BYTES } else { GIB };
        let settings = Settings { shards, partitioner, split_size_bytes, ..Settings::default() };
        let mut cluster = Cluster::with(settings, 3, 0);
        let (mut chosen, mut was_merged) = (BTreeSet::new(), false);
        cluster.settle();
        for event in events {
            let (epoch, starts) = (cluster.map().epoch, cluster.starts());
            match event {
                Event::Join(count) => cluster.join(count),
                Event::Remove(count) => cluster.remove(count.min(cluster.map().workers.len() as u8 - 1)),
                Event::Resize(bytes) => cluster.bytes = bytes,
                Event::Split(at) if !starts.contains(&Position(at)) => {
                    let (at, group) = (Position(at), cluster.map().shard_at(Position(at)).unwrap().1.group);
                    cluster.commit(Command::Split { epoch, group, at });
                    chosen.insert(at);
                    prop_assert_eq!(cluster.settle().1, 0, "a merge makes up for the split");
                }
                Event::Merge(index) if index + 1 < starts.len() => {
                    cluster.merge(Command::Merge(MergeEvent::Begin { epoch, group: cluster.group(index) }));
                    chosen.remove(&starts[index + 1]);
                    was_merged = true;
                    prop_assert_eq!(cluster.settle().0, 0, "a split makes up for the merge");
                }
                Event::Split(_) | Event::Merge(_) => {}
            }
            cluster.settle();
            cluster.rest = Rest::default();
            prop_assert_eq!(cluster.settle(), (0, 0), "a new leader finds nothing to do");

            let (count, workers) = (cluster.starts().len(), cluster.map().workers.len());
            let goal = workers.max(shards as usize);
            prop_assert!(chosen.iter().all(|at| cluster.map().shards.contains_key(at)));
            let keeps_one = shards == 1 && count == 1 && workers <= 3;
            if !is_ordered && !was_merged && !keeps_one {
                prop_assert!(count >= goal, "{count} shards for a goal of {goal}");
                prop_assert!(count != workers || cluster.leaders() == workers);
                if chosen.is_empty() && cluster.bytes <= 4 * MIB {
                    let longest = cluster.map().arcs().map(|(arc, _)| length(arc)).max().unwrap();
                    prop_assert!(count == goal && longest * goal as u128 * 10 <= RING * 11);
                }
            }
        }
    }
}
