//! Injects faults: drawn from the seed, one after the other, many of them active at the same time.

use std::ops::RangeInclusive;

use quoring::cluster::{
    consensus::log_compaction::LogLimits,
    rpc::coordinator::{DrainWorker, LeaderRpc, RemoveCoordinator, RemoveWorker, SplitShard},
};
use quoring_api::ids::GroupId;
use raft_store::Stage;
use rand::{RngExt, rngs::StdRng, seq::SliceRandom};
use tokio::time::{Duration, Instant};

use super::{
    disk::Crash,
    fault_kinds::Fault,
    net::NodeIndex,
    operator::{self, OPERATION_TIMEOUT, Operator},
    regions::RegionCut,
    rng,
    world::{Failure, World},
};

/// Interval between two faults, ms. In most runs they overlap; in others the cluster has time to do its work.
const PAUSES_MS: [RangeInclusive<u64>; 3] = [50..=900, 50..=900, 400..=3_000];

/// Duration of a fault, ms.
const DURATION_MS: RangeInclusive<u64> = 50..=3_000;

/// Time for which a node is down, ms: now and then long enough that its replicas are rebuilt elsewhere.
const DOWN_MS: RangeInclusive<u64> = 20..=2_500;
const DOWN_LONG_MS: RangeInclusive<u64> = 4_500..=8_000;

/// `MoveAwayAndBack`, ms: time until the moved replica is wanted back, time for which no other worker then
/// reaches it, and time for which the other member is down.
const MOVED_MS: RangeInclusive<u64> = 1_500..=3_000;
const APART_MS: RangeInclusive<u64> = 3_000..=6_000;
const AWAY_MS: RangeInclusive<u64> = 2_500..=5_000;

/// Duration of `MuteToLeader`, ms: longer than a row stays locked before its leader settles it.
const MUTE_MS: RangeInclusive<u64> = 2_200..=3_500;

/// Duration of a cut between regions, ms: often long enough that connections close and workers count as lost.
const REGION_CUT_MS: RangeInclusive<u64> = 500..=7_000;

/// Time for which work inside a node is blocked, ms.
const STALL_MS: RangeInclusive<u64> = 50..=2_000;

/// Downtime of a quick restart, ms: it ends before any replica would campaign.
const QUICK_MS: RangeInclusive<u64> = 1..=100;

/// Wrong clocks: small and large offsets, and how long they last, ms.
const LITTLE_MS: RangeInclusive<i64> = 1_000..=50_000;
const MUCH_MS: RangeInclusive<i64> = 120_000..=FAR_MS;
const FAR_MS: i64 = 400 * 24 * 3_600_000;
const WRONG_FOR_MS: RangeInclusive<u64> = 100..=10_000;
const FAR_FOR_MS: u64 = 2_000;

/// The rate of the links to a slow follower, bytes per ms.
const SLOW_FOLLOWER_RATE: RangeInclusive<u64> = 20..=250;

/// Time until the rows behind a compacted log are in a table, ms.
const FLUSHED_MS: u64 = 500;

/// A fault to be undone.
enum Undo {
    Cut(Vec<(NodeIndex, NodeIndex)>),
    Delay(Vec<(NodeIndex, NodeIndex)>),
    Refused(Vec<(NodeIndex, NodeIndex)>),
    Disk(NodeIndex),
    Rate(NodeIndex),
    Room(NodeIndex),
    Drain(String),
    Stall(NodeIndex, Stage, GroupId),
    Clock(NodeIndex),
    /// The next step of `CorruptState`: the node's applied state is on its disk by now.
    Rot(NodeIndex),
    /// The next step of `MoveAwayAndBack`: isolates the nodes in `apart`, and drains the worker.
    MoveBack {
        apart: Vec<NodeIndex>,
        worker: NodeIndex,
        until: u64,
    },
}

pub(crate) struct Faults {
    rng: StdRng,
    kinds: Vec<Fault>,
    pause_ms: RangeInclusive<u64>,
    pub(crate) next_at: u64,
    undo: Vec<(u64, Undo)>,
    operator: Operator,
}

impl Faults {
    pub(crate) fn new(seed: u64, kinds: Vec<Fault>) -> Self {
        let mut rng = rng(seed, "faults", 0);
        let pause_ms = PAUSES_MS[rng.random_range(0..PAUSES_MS.len())].clone();
        Self { rng, kinds, pause_ms, next_at: 0, undo: Vec::new(), operator: Operator::default() }
    }

    /// Undoes expired faults and injects the next one.
    pub(crate) fn step(&mut self, world: &mut World) -> Result<(), Failure> {
        let now = world.now;
        for (_, due) in self.undo.extract_if(.., |(at, _)| *at <= now).collect::<Vec<_>>() {
            match due {
                Undo::MoveBack { apart, worker, until } => self.move_back(&apart, worker, until, world),
                Undo::Rot(place) => self.rot(place, world)?,
                other => undo(other, world),
            }
        }
        self.operator.step(world)?;
        if now < self.next_at {
            return Ok(());
        }
        self.next_at = now + self.rng.random_range(self.pause_ms.clone());
        let kind = self.kinds[self.rng.random_range(0..self.kinds.len())];
        self.inject(kind, world)
    }

    /// Ends all faults.
    pub(crate) fn end(&mut self, world: &mut World) -> Result<(), Failure> {
        for (_, due) in std::mem::take(&mut self.undo) {
            if matches!(due, Undo::Drain(_) | Undo::Clock(_) | Undo::Rate(_) | Undo::Room(_)) {
                undo(due, world);
            }
        }
        world.heal()
    }

    /// Does an operator's work for this ms after all faults have ended, until the cluster is healthy.
    pub(crate) fn repair(&mut self, world: &mut World) -> Result<(), Failure> {
        if world.now.is_multiple_of(500) {
            let workers = world.map().into_iter().flat_map(|map| map.workers.into_values());
            for worker in workers.filter(|worker| worker.draining) {
                undrain(worker.id.as_str(), world);
            }
        }
        self.operator.step(world)
    }

    fn inject(&mut self, kind: Fault, world: &mut World) -> Result<(), Failure> {
        let places: Vec<NodeIndex> =
            (0..world.nodes.len()).filter(|place| world.nodes[*place].is_up()).collect();
        if places.len() < 2 {
            return Ok(());
        }
        let one = self.rng.random_range(0..places.len());
        let one = places[one];
        let mut two = places.clone();
        two.shuffle(&mut self.rng);
        let (a, b) = (two[0], two[1]);
        let duration_ms = self.rng.random_range(DURATION_MS);
        let until = world.now + duration_ms;
        match kind {
            Fault::Crash(crash) => {
                let down = self.down();
                world.crash(one, crash, down)?;
            }
            Fault::CrashMany(crash) => {
                let count = self.rng.random_range(2..=places.len());
                for place in two.into_iter().take(count) {
                    let down = self.rng.random_range(DOWN_MS);
                    world.crash(place, crash, down)?;
                }
            }
            Fault::Stop => {
                let down = self.down();
                world.stop(one, down);
            }
            Fault::Pause => world.pause(one, duration_ms),
            Fault::PauseLeader => {
                let leader = self.leader(world).unwrap_or(one);
                world.pause(leader, duration_ms);
            }
            Fault::Isolate | Fault::IsolateLeader => {
                let leader = if kind == Fault::IsolateLeader { self.leader(world) } else { None };
                let one = leader.unwrap_or(one);
                let all = 0..world.nodes.len();
                let others = all.filter(|other| *other != one);
                let links = others.flat_map(|other| [(one, other), (other, one)]).collect();
                world.log_event(format!("{} is cut off for {duration_ms} ms", world.nodes[one].name));
                self.cut(links, until, world);
            }
            Fault::CutLink => {
                let both = self.rng.random_bool(0.5);
                let links = if both { vec![(a, b), (b, a)] } else { vec![(a, b)] };
                world.log_event(format!(
                    "{} to {} is cut for {duration_ms} ms, both ways: {both}",
                    name(world, a),
                    name(world, b)
                ));
                self.cut(links, until, world);
            }
            Fault::MuteToLeader => {
                if let Some(leader) = self.leader(world) {
                    let (from, ms) = (if a == leader { b } else { a }, self.rng.random_range(MUTE_MS));
                    world.log_event(format!(
                        "{} to {} is cut for {ms} ms",
                        name(world, from),
                        name(world, leader)
                    ));
                    self.cut(vec![(from, leader)], world.now + ms, world);
                }
            }
            Fault::Partition => {
                let (left, right) = two.split_at(self.rng.random_range(1..two.len()));
                let links = left.iter().flat_map(|l| right.iter().flat_map(move |r| [(*l, *r), (*r, *l)]));
                let links: Vec<_> = links.collect();
                let names: Vec<_> = left.iter().map(|place| name(world, *place)).collect();
                world.log_event(format!(
                    "{} are apart from the others for {duration_ms} ms",
                    names.join(", ")
                ));
                self.cut(links, until, world);
            }
            Fault::CutRegion => self.cut_regions(|region, _| RegionCut::Whole(region), world),
            Fault::CutRegionPair => self.cut_regions(RegionCut::Pair, world),
            Fault::CutRegionOneWay => self.cut_regions(RegionCut::OneWay, world),
            Fault::ChangeHome => {
                let names = self.shuffled_regions(world);
                world.request_home(one, &names[..self.rng.random_range(0..=names.len())]);
            }
            Fault::SlowLink => {
                let most = self.rng.random_range(10..=400);
                world.log_event(format!(
                    "{} to {} is slow: up to {most} ms, for {duration_ms} ms",
                    name(world, a),
                    name(world, b)
                ));
                let least = *world.net.usual_delay(a, b).start();
                world.net.set_delay(a, b, least..=least + most - 1);
                self.undo.push((until, Undo::Delay(vec![(a, b)])));
            }
            Fault::Reset => {
                world.log_event(format!("{} and {} are reset", name(world, a), name(world, b)));
                world.net.reset(a, b);
            }
            Fault::Refuse => {
                world.log_event(format!(
                    "{} refuses {} for {duration_ms} ms",
                    name(world, b),
                    name(world, a)
                ));
                world.net.set_refused(a, b, true);
                world.net.reset(a, b);
                self.undo.push((until, Undo::Refused(vec![(a, b)])));
            }
            Fault::SlowDisk => {
                let slower = self.rng.random_range(5..=300);
                world.log_event(format!(
                    "the disk of {} takes {slower} ms more, for {duration_ms} ms",
                    name(world, one)
                ));
                world.nodes[one].disk.slower_ms = slower;
                self.undo.push((until, Undo::Disk(one)));
            }
            Fault::SlowFollower => {
                let rate = self.rng.random_range(SLOW_FOLLOWER_RATE);
                world
                    .log_event(format!("{} takes {rate} bytes a ms, for {duration_ms} ms", name(world, one)));
                (0..world.nodes.len()).for_each(|from| world.net.set_rate(from, one, Some(rate)));
                self.undo.push((until, Undo::Rate(one)));
            }
            Fault::SmallDisk | Fault::FullDisk => {
                let is_long = kind == Fault::FullDisk;
                let duration_ms = if is_long { self.rng.random_range(DOWN_LONG_MS) } else { duration_ms };
                world.nodes[one].gate().set_reserve_used(is_long && self.rng.random_bool(0.3));
                world.log_event(format!("the disk of {} is full for {duration_ms} ms", name(world, one)));
                world.nodes[one].gate().set_disk_full(true);
                self.undo.push((world.now + duration_ms, Undo::Room(one)));
            }
            Fault::CompactLogs => self.compact_logs(one, world),
            Fault::SplitShard => self.split_shard(world),
            Fault::Drain => self.drain(until, world),
            Fault::MoveAwayAndBack => self.move_away_and_back(world)?,
            Fault::Stall => self.stall(one, world),
            Fault::QuickRestart => {
                let crash = if self.rng.random_bool(0.5) { Crash::Killed } else { Crash::Unpowered };
                let down = self.rng.random_range(QUICK_MS);
                world.crash(one, crash, down)?;
            }
            Fault::RemoveWorker => self.remove_worker(world),
            Fault::RemoveCoordinator => self.remove_coordinator(world),
            Fault::LoseDirectory => {
                let down = self.rng.random_range(DOWN_MS);
                let may_lose = !world.is_coordinator(one) || world.spec.coordinators > 2;
                if may_lose && operator::may_lose(one, world) {
                    operator::lose(one, down, world)?;
                }
            }
            Fault::SkewClock => {
                let by_ms = if self.rng.random_bool(0.5) { LITTLE_MS } else { MUCH_MS };
                let by_ms = self.rng.random_range(by_ms);
                let by_ms = if self.rng.random_bool(0.5) { by_ms } else { -by_ms };
                let until = world.now + self.rng.random_range(WRONG_FOR_MS);
                if self.clocks_are_right() {
                    self.set_clock(one, by_ms, until, world);
                }
            }
            Fault::SkewLeaderClock => {
                if let Some(leader) = self.leader(world).filter(|_| self.clocks_are_right()) {
                    self.set_clock(leader, FAR_MS, world.now + FAR_FOR_MS, world);
                }
            }
            Fault::Suspend => {
                if self.clocks_are_right() {
                    world.freeze(one, duration_ms);
                    self.undo.push((until + duration_ms, Undo::Clock(one)));
                }
            }
            Fault::CorruptState => {
                self.compact_logs(one, world);
                self.undo.push((world.now + FLUSHED_MS, Undo::Rot(one)));
            }
            Fault::Join => {
                let spare = (0..world.nodes.len()).find(|place| world.nodes[*place].is_spare());
                if let Some(place) = spare {
                    world.start(place)?;
                }
            }
        }
        Ok(())
    }

    fn down(&mut self) -> u64 {
        let long = self.rng.random_bool(0.1);
        self.rng.random_range(if long { DOWN_LONG_MS } else { DOWN_MS })
    }

    /// Returns the leader of a random shard.
    fn leader(&mut self, world: &World) -> Option<NodeIndex> {
        let map = world.map()?;
        let shards: Vec<GroupId> = map.shards.values().map(|shard| shard.group).collect();
        if shards.is_empty() {
            return None;
        }
        world.leader(shards[self.rng.random_range(0..shards.len())]).map(|(place, _)| place)
    }

    /// Flips a bit while a node is down, if the others can do without its data: data corrupted everywhere is
    /// lost.
    fn rot(&mut self, place: NodeIndex, world: &mut World) -> Result<(), Failure> {
        if world.corrupted > 0 || !operator::may_lose(place, world) {
            return Ok(());
        }
        let down = self.down();
        world.crash(place, Crash::Killed, down)?;
        if world.nodes[place].disk.rot().is_ok() {
            world.log_event(format!("a table of {} is rotten", name(world, place)));
            world.corrupted += 1;
        }
        Ok(())
    }

    /// Only one clock is wrong at a time, as the time is that of most clocks.
    fn clocks_are_right(&self) -> bool {
        !self.undo.iter().any(|(_, undo)| matches!(undo, Undo::Clock(_)))
    }

    fn set_clock(&mut self, place: NodeIndex, by_ms: i64, until: u64, world: &mut World) {
        world.log_event(format!(
            "the wall clock of {} is off by {by_ms} ms until {until}",
            name(world, place)
        ));
        world.nodes[place].clock.step(by_ms);
        self.undo.push((until, Undo::Clock(place)));
    }

    fn cut(&mut self, links: Vec<(NodeIndex, NodeIndex)>, until: u64, world: &World) {
        links.iter().for_each(|(from, to)| world.net.set_cut(*from, *to, true));
        self.undo.push((until, Undo::Cut(links)));
    }

    fn shuffled_regions(&mut self, world: &World) -> Vec<&'static str> {
        let mut names = world.spec.regions.expect("the plan has regions").names.to_vec();
        names.shuffle(&mut self.rng);
        names
    }

    /// Makes a cut of two random regions.
    fn cut_regions(&mut self, cut: fn(&'static str, &'static str) -> RegionCut, world: &mut World) {
        let names = self.shuffled_regions(world);
        let (cut, duration_ms) = (cut(names[0], names[1]), self.rng.random_range(REGION_CUT_MS));
        world.log_event(format!("{cut:?} is cut for {duration_ms} ms"));
        self.cut(cut.links(world), world.now + duration_ms, world);
    }

    /// Compacts a node's logs to a few entries, so that a lagging replica needs a snapshot.
    fn compact_logs(&mut self, place: NodeIndex, world: &mut World) {
        let keep = self.rng.random_range(0..=20);
        world.log_event(format!("{} shortens its logs to {keep} entries", name(world, place)));
        let (Some(headless), Some(handle)) = (world.nodes[place].headless(), world.nodes[place].handle())
        else {
            return;
        };
        // In half of the cases entries are retained for lagging members.
        let retain_for_lagging = if self.rng.random_bool(0.5) { 0 } else { 1_000 };
        let limits =
            LogLimits { reclaimable_bytes: 1, retain_for_lagging, keep, ..LogLimits::within(u64::MAX) };
        let host = headless.host().clone();
        handle.spawn(async move {
            // The first call records a snapshot; the next ones drop the entries behind it.
            for _ in 0..3 {
                // Fails only with the node.
                let _ = host.compact(&limits).await;
                tokio::time::sleep_until(Instant::now() + Duration::from_millis(100)).await;
            }
        });
    }

    fn split_shard(&mut self, world: &mut World) {
        let Some(map) = world.map() else { return };
        let shards: Vec<GroupId> = map.shards.values().map(|shard| shard.group).collect();
        if shards.is_empty() || shards.len() >= 8 {
            return;
        }
        let group = shards[self.rng.random_range(0..shards.len())];
        world.log_event(format!("shard {group} is to be split"));
        // Refused while the shard is moving.
        self.submit(world, SplitShard { group, at: None });
    }

    fn drain(&mut self, until: u64, world: &mut World) {
        let workers = world.workers();
        let worker = workers[self.rng.random_range(0..workers.len())];
        self.drain_worker(worker, until + 2_000, world);
    }

    fn drain_worker(&mut self, worker: NodeIndex, until: u64, world: &mut World) {
        let worker = world.nodes[worker].name.clone();
        world.log_event(format!("{worker} is to be drained"));
        let Ok(id) = worker.parse() else { return };
        self.undo.push((until, Undo::Drain(worker)));
        // Refused if too few others are left.
        self.submit(world, DrainWorker { id, draining: true });
    }

    fn stall(&mut self, place: NodeIndex, world: &mut World) {
        let map = world.map().into_iter().flat_map(|map| map.shards.into_values());
        let mut groups: Vec<GroupId> = map.map(|shard| shard.group).collect();
        groups.push(GroupId::COORDINATOR);
        let group = groups[self.rng.random_range(0..groups.len())];
        let stages = [Stage::Apply, Stage::Apply, Stage::Receive, Stage::Install, Stage::Flush];
        let stage = stages[self.rng.random_range(0..stages.len())];
        let duration_ms = self.rng.random_range(STALL_MS);
        world.log_event(format!(
            "{}: {stage:?} of group {group} is held up for {duration_ms} ms",
            name(world, place)
        ));
        world.nodes[place].gate().hold(stage, group.0);
        self.undo.push((world.now + duration_ms, Undo::Stall(place, stage, group)));
    }

    fn remove_worker(&mut self, world: &mut World) {
        let workers = world.workers();
        let worker = name(world, workers[self.rng.random_range(0..workers.len())]);
        world.log_event(format!("{worker} is to be removed"));
        let Ok(id) = worker.parse() else { return };
        // Refused if a shard needs the worker, or if that is unknown.
        self.submit_holding(world, RemoveWorker { id }, world.removals.clone());
    }

    fn remove_coordinator(&mut self, world: &mut World) {
        if world.spec.coordinators < 3 {
            return;
        }
        let place = self.rng.random_range(0..world.spec.coordinators);
        let addr = world.addr(place);
        world.log_event(format!("coordinator {addr} is to be removed"));
        // Refused if too few others are alive.
        self.submit(world, RemoveCoordinator { which: addr });
    }

    fn move_away_and_back(&mut self, world: &mut World) -> Result<(), Failure> {
        let Some(map) = world.map() else { return Ok(()) };
        let shards: Vec<_> = map.shards.values().collect();
        let workers = world.workers();
        let Some(shard) = shards.get(self.rng.random_range(0..shards.len().max(1))) else { return Ok(()) };
        let number = |place: &NodeIndex| {
            world.nodes[*place].headless().and_then(|headless| headless.links().identity().node)
        };
        let keeps = |place: &NodeIndex| number(place).is_some_and(|number| shard.replicas.contains(&number));
        let (mut keepers, others): (Vec<NodeIndex>, Vec<NodeIndex>) = workers.into_iter().partition(keeps);
        keepers.shuffle(&mut self.rng);
        let &[away, moved, ref rest @ ..] = &keepers[..] else { return Ok(()) };
        let Some(&next) = others.first().or(rest.first()) else { return Ok(()) };
        let back_at = world.now + self.rng.random_range(MOVED_MS);
        let until = back_at + self.rng.random_range(APART_MS);
        self.drain_worker(moved, back_at, world);
        self.undo.push((back_at, Undo::MoveBack { apart: vec![away, moved], worker: next, until }));
        let away_ms = self.rng.random_range(AWAY_MS);
        world.crash(away, Crash::Killed, away_ms)
    }

    fn move_back(&mut self, apart: &[NodeIndex], worker: NodeIndex, until: u64, world: &mut World) {
        let others = world.workers().into_iter().filter(|place| !apart.contains(place));
        let links = others.flat_map(|o| apart.iter().flat_map(move |a| [(*a, o), (o, *a)])).collect();
        let names: Vec<_> = apart.iter().map(|place| name(world, *place)).collect();
        world.log_event(format!("{} are apart from the other workers", names.join(", ")));
        self.cut(links, until, world);
        self.drain_worker(worker, until, world);
    }

    /// Sends an operation to the coordinators through any node. They may refuse it.
    fn submit(&mut self, world: &World, operation: impl LeaderRpc + Send + Sync + 'static) {
        self.submit_holding(world, operation, ());
    }

    /// Does the same, and drops `held` when the operation has ended.
    fn submit_holding(
        &mut self,
        world: &World,
        operation: impl LeaderRpc + Send + Sync + 'static,
        held: impl Send + 'static,
    ) {
        let Some(place) = world.any_up(&mut self.rng) else { return };
        let (Some(headless), Some(handle)) = (world.nodes[place].headless(), world.nodes[place].handle())
        else {
            return;
        };
        let router = headless.router().clone();
        handle.spawn(async move {
            let _ = router.coordinate(operation, Instant::now() + OPERATION_TIMEOUT).await;
            drop(held);
        });
    }
}

fn name(world: &World, place: NodeIndex) -> String {
    world.nodes[place].name.clone()
}

fn undo(undo: Undo, world: &mut World) {
    match undo {
        Undo::Cut(links) => links.iter().for_each(|(from, to)| world.net.set_cut(*from, *to, false)),
        Undo::Delay(links) => {
            links
                .iter()
                .for_each(|(from, to)| world.net.set_delay(*from, *to, world.net.usual_delay(*from, *to)));
        }
        Undo::Refused(links) => {
            links.iter().for_each(|(from, to)| world.net.set_refused(*from, *to, false));
        }
        Undo::Disk(place) => world.nodes[place].disk.slower_ms = 0,
        Undo::Rate(place) => (0..world.nodes.len()).for_each(|from| world.net.set_rate(from, place, None)),
        Undo::Room(place) => world.nodes[place].gate().set_disk_full(false),
        Undo::Drain(worker) => undrain(&worker, world),
        Undo::Stall(place, stage, group) => world.nodes[place].gate().release(stage, group.0),
        Undo::Clock(place) => world.nodes[place].clock.correct(),
        // No further step begins once all faults have ended.
        Undo::MoveBack { .. } | Undo::Rot(_) => {}
    }
}

/// Asks a worker to keep its data. The operation arrives only if enough nodes are up.
pub(crate) fn undrain(worker: &str, world: &World) {
    let Some(node) = world.nodes.iter().find(|node| node.is_up()) else { return };
    let (Some(headless), Some(handle), Ok(id)) = (node.headless(), node.handle(), worker.parse()) else {
        return;
    };
    let router = headless.router().clone();
    handle.spawn(async move {
        let _ =
            router.coordinate(DrainWorker { id, draining: false }, Instant::now() + OPERATION_TIMEOUT).await;
    });
}
