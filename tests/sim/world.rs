//! The simulated cluster: its nodes, their network, and the one clock. In each ms everything that is due
//! arrives, every node runs until it is idle, and its disk works. All of it runs on one thread. A run ends
//! early with a [`Failure`], which says what went wrong.

use std::{
    collections::{BTreeSet, VecDeque},
    fmt, fs,
    ops::AddAssign,
    path::PathBuf,
    sync::Arc,
};

use quoring::cluster::consensus::group::Group;
use quoring_api::ids::{GroupId, NodeId};
use quoring_core::{
    config::{self, Address, CoordinatorRole, Settings, WorkerRole},
    ring::map::ClusterMap,
};
use raft_store::{Stats, random::Seeded};
use rand::{RngExt, rngs::StdRng, seq::SliceRandom};
use tempfile::TempDir;

pub(crate) use super::spec::Spec;
use super::{
    disk::{Crash, Disk},
    invariants::Invariants,
    net::{Net, NodeIndex},
    node::{ExitReason, Node},
    panics, rng,
    watchdog::Watchdog,
};

/// Number of events that a failure shows.
const EVENTS_SHOWN: usize = 60;

/// A memory file system, used if it exists: otherwise thousands of syncs would wait for a real disk.
const MEMORY: &str = "/dev/shm";

/// Events counted in a run. A run without them is worth less.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Tally {
    pub(crate) crashes: u64,
    pub(crate) stops: u64,
    pub(crate) snapshots: u64,
    pub(crate) splits: u64,
    pub(crate) lost: u64,
    pub(crate) corrupted: u64,
}

impl Tally {
    fn note(&mut self, store: &Stats) {
        self.snapshots += store.installs_total;
        self.splits += store.forks_total;
    }
}

impl AddAssign for Tally {
    fn add_assign(&mut self, other: Self) {
        self.crashes += other.crashes;
        self.stops += other.stops;
        self.snapshots += other.snapshots;
        self.splits += other.splits;
        self.lost += other.lost;
        self.corrupted += other.corrupted;
    }
}

/// The reason why a run fails.
#[derive(Debug, Clone)]
pub(crate) enum Failure {
    /// No register would have given these answers.
    NotLinearizable(String),
    /// An invariant was violated.
    InvariantViolated(String),
    /// A node ended by itself, or could not start.
    Node(String),
    /// An expected event did not happen in time.
    TimedOut(String),
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Failure::NotLinearizable(what) => write!(f, "not linearizable:\n{what}"),
            Failure::InvariantViolated(what) => write!(f, "an invariant is broken: {what}"),
            Failure::Node(what) => write!(f, "a node ended: {what}"),
            Failure::TimedOut(what) => write!(f, "not in time: {what}"),
        }
    }
}

pub(crate) struct World {
    pub(crate) now: u64,
    pub(crate) spec: Spec,
    pub(crate) net: Arc<Net>,
    pub(crate) nodes: Vec<Node>,
    pub(crate) invariants: Invariants,
    watchdog: Watchdog,
    order: StdRng,
    events: VecDeque<String>,
    /// Ids of the nodes whose directory was lost.
    pub(crate) lost: BTreeSet<NodeId>,
    /// Each removal of a worker that is under way holds a clone of this.
    pub(crate) removals: Arc<()>,
    /// Number of nodes whose state was corrupted.
    pub(crate) corrupted: u64,
    /// When nodes that are down start again.
    restarts: Vec<(u64, NodeIndex)>,
    /// Nodes that are stopping, and their downtime after that, ms.
    stopping: Vec<(NodeIndex, u64)>,
    /// Events of the incarnations that have ended.
    tally: Tally,
    _dir: TempDir,
}

fn address(name: &str) -> Address {
    format!("{name}:7000").parse().expect("a name and a port")
}

fn settings(spec: &Spec) -> Settings {
    let hasty = Settings {
        ping_interval_ms: 500,
        inactive_after_ms: 1_500,
        replace_after_ms: 4_000,
        request_timeout_ms: 3_000,
        ..Settings::default()
    };
    let mut settings = Settings {
        shards: spec.shards,
        auto_shards: spec.auto_shards,
        replication: spec.replication,
        ..if spec.has_default_timeouts { Settings::default() } else { hasty }
    };
    #[allow(deprecated)]
    settings.set_partitioner(spec.partitioner);
    settings
}

impl World {
    /// Creates a cluster, and starts every node but the spares.
    pub(crate) fn new(seed: u64, spec: Spec) -> Result<World, Failure> {
        panics::watch();
        let base = if fs::metadata(MEMORY).is_ok() { PathBuf::from(MEMORY) } else { std::env::temp_dir() };
        let dir = tempfile::Builder::new().prefix("quoring-sim-").tempdir_in(base);
        let dir = dir.map_err(|error| Failure::Node(error.to_string()))?;
        let coordinators: Vec<String> = (1..=spec.coordinators).map(|n| format!("c{n}")).collect();
        let workers: Vec<String> = (1..=spec.workers + spec.spares).map(|n| format!("w{n}")).collect();
        let names = [&coordinators[..], &workers[..]].concat();
        let addrs: Vec<String> = names.iter().map(|name| address(name).to_string()).collect();
        let net = Net::new(seed, &addrs);
        net.lay_out(|from, to| spec.delay_ms(from, to));
        let peers: Vec<Address> = coordinators.iter().map(|name| address(name)).collect();
        let node = |(place, name): (usize, &String)| {
            let is_coordinator = place < spec.coordinators;
            let coordinator = is_coordinator
                .then(|| CoordinatorRole { peers: spec.named(place).map(|at| peers[at].clone()).collect() });
            let join = if is_coordinator { Vec::new() } else { peers.clone() };
            let zone = spec.zones.get(place).map(ToString::to_string);
            let worker = (spec.both_roles || !is_coordinator).then(|| WorkerRole {
                join,
                zone,
                ..WorkerRole::default()
            });
            let config = config::Node {
                restore: spec.awaits_restore && is_coordinator,
                coordinator,
                worker,
                public_url: None,
                dns: None,
                listen: config::NodeArgs::DEFAULT_LISTEN,
                port: 7000,
                advertise: address(name),
                dir: None,
                memory: config::Memory::default(),
                tls: None,
                secret: None,
                audit: None,
                stop_delay: Default::default(),
                slow_request: Default::default(),
                settings: settings(&spec),
            };
            let mut disk = Disk::new(dir.path().join(name), rng(seed, "disk", place as u64), spec.lies_ms);
            disk.forgets_floors = spec.forgets_floors;
            let clock = super::clock::Clock::new(seed, place);
            let random = Seeded::new(rng(seed, "node", place as u64));
            Node::new(place, name.clone(), config, disk, net.clone(), clock, random)
        };
        let nodes: Vec<Node> = names.iter().enumerate().map(node).collect();
        let mut world = World {
            now: 0,
            net,
            nodes,
            invariants: Invariants::default(),
            watchdog: Watchdog::start(seed),
            order: rng(seed, "order", 0),
            events: VecDeque::new(),
            lost: BTreeSet::new(),
            removals: Arc::default(),
            corrupted: 0,
            restarts: Vec::new(),
            stopping: Vec::new(),
            tally: Tally::default(),
            _dir: dir,
            spec,
        };
        for place in 0..world.spec.coordinators + world.spec.workers {
            world.start(place)?;
        }
        Ok(world)
    }

    pub(crate) fn is_coordinator(&self, place: NodeIndex) -> bool {
        place < self.spec.coordinators
    }

    /// Returns all workers, spares included.
    pub(crate) fn workers(&self) -> Vec<NodeIndex> {
        let first = if self.spec.both_roles { 0 } else { self.spec.coordinators };
        (first..self.nodes.len()).collect()
    }

    /// Returns the address of a node.
    pub(crate) fn addr(&self, place: NodeIndex) -> String {
        address(&self.nodes[place].name).to_string()
    }

    /// Records an event for the reader of a failure.
    pub(crate) fn log_event(&mut self, event: impl Into<String>) {
        if self.events.len() == EVENTS_SHOWN {
            self.events.pop_front();
        }
        let event = format!("{:>7} ms  {}", self.now, event.into());
        tracing::info!(target: "sim", "{event}");
        self.net.transcribe(&event);
        self.events.push_back(event);
    }

    /// Returns the last events.
    pub(crate) fn events(&self) -> String {
        self.events.iter().map(|event| format!("  {event}\n")).collect()
    }

    pub(crate) fn start(&mut self, place: NodeIndex) -> Result<(), Failure> {
        self.restarts.retain(|(_, waiting)| *waiting != place);
        if self.nodes[place].is_up() {
            return Ok(());
        }
        let name = self.nodes[place].name.clone();
        self.log_event(format!("start {name}"));
        self.invariants.forget(place);
        let abandoned =
            self.nodes[place].start(self.now).map_err(|why| Failure::Node(format!("{name}: {why}")))?;
        if let Some(number) = abandoned {
            self.log_event(format!("{name} has set the store of node {number} aside"));
            self.lost.insert(number);
            self.invariants.check_majorities(&self.nodes, &self.lost).map_err(Failure::InvariantViolated)?;
        }
        Ok(())
    }

    /// Crashes a node, and restarts it after `down_ms`.
    pub(crate) fn crash(&mut self, place: NodeIndex, crash: Crash, down_ms: u64) -> Result<(), Failure> {
        if !self.nodes[place].is_up() {
            return Ok(());
        }
        self.check_invariants()?;
        self.log_event(format!("{} is {crash:?}", self.nodes[place].name));
        self.stopping.retain(|(stopping, _)| *stopping != place);
        if let Some(stats) = self.nodes[place].stats() {
            self.tally.note(&stats);
        }
        self.tally.crashes += 1;
        self.nodes[place].crash(self.now, crash).map_err(Failure::Node)?;
        self.restarts.push((self.now + down_ms, place));
        Ok(())
    }

    /// Ends a clone for good, and makes its machine a spare again.
    pub(crate) fn end_clone(&mut self, place: NodeIndex) -> Result<(), Failure> {
        self.crash(place, Crash::Killed, 0)?;
        self.restarts.retain(|(_, waiting)| *waiting != place);
        self.nodes[place].become_spare();
        Ok(())
    }

    /// Asks a node to stop, and restarts it `down_ms` after it has stopped.
    pub(crate) fn stop(&mut self, place: NodeIndex, down_ms: u64) {
        let idle = self.nodes[place].is_up() && self.stopping.iter().all(|(other, _)| *other != place);
        if idle {
            self.log_event(format!("{} is asked to stop", self.nodes[place].name));
            self.nodes[place].request_stop();
            self.stopping.push((place, down_ms));
        }
    }

    pub(crate) fn pause(&mut self, place: NodeIndex, ms: u64) {
        self.log_event(format!("{} is paused for {ms} ms", self.nodes[place].name));
        self.nodes[place].paused_until = self.now + ms;
    }

    /// Freezes a machine with all its clocks.
    pub(crate) fn freeze(&mut self, place: NodeIndex, ms: u64) {
        self.log_event(format!("{} stands still for {ms} ms", self.nodes[place].name));
        self.nodes[place].freeze(self.now, self.now + ms);
    }

    /// Returns the latest time that `moment` can stand for, which a node has computed from an age. A node
    /// frozen since then has not noticed, and cannot: the age of a stale answer is too low by the length of
    /// the freeze.
    pub(crate) fn latest_possible(&self, moment: u64) -> u64 {
        let mut freezes: Vec<(u64, u64)> = self.nodes.iter().flat_map(|node| node.freezes.clone()).collect();
        freezes.sort_unstable_by_key(|(_, until)| std::cmp::Reverse(*until));
        freezes.into_iter().fold(moment, |moment, (from, until)| {
            if moment <= until { moment.saturating_sub(until - from) } else { moment }
        })
    }

    /// Suspends a machine: only its monotonic clock stops.
    pub(crate) fn suspend(&mut self, place: NodeIndex, ms: u64) {
        self.log_event(format!("the machine of {} is suspended for {ms} ms", self.nodes[place].name));
        self.nodes[place].suspend(self.now, ms);
    }

    /// Ends every fault: the network and the disks are healthy, and every node runs.
    pub(crate) fn heal(&mut self) -> Result<(), Failure> {
        self.log_event("all faults end");
        self.net.heal();
        for (_, place) in std::mem::take(&mut self.restarts) {
            self.start(place)?;
        }
        for (_, down_ms) in &mut self.stopping {
            *down_ms = 0;
        }
        for node in &mut self.nodes {
            (node.paused_until, node.disk.slower_ms, node.disk.hung_until) = (0, 0, 0);
            node.gate().release_all();
        }
        Ok(())
    }

    /// Advances the simulation by 1 ms.
    pub(crate) fn tick(&mut self) -> Result<(), Failure> {
        self.now += 1;
        let now = self.now;
        for (_, place) in self.restarts.extract_if(.., |(at, _)| *at <= now).collect::<Vec<_>>() {
            self.start(place)?;
        }
        self.net.advance_to(self.now);
        let mut places: Vec<NodeIndex> = (0..self.nodes.len()).collect();
        places.shuffle(&mut self.order);
        for place in places {
            self.watchdog.runs(&self.nodes[place].name, self.now);
            match self.nodes[place].advance_to(self.now) {
                None => {}
                Some(ExitReason::Stopped) => {
                    let at = self.stopping.iter().position(|(stopping, _)| *stopping == place);
                    let down_ms = at.map_or(0, |at| self.stopping.remove(at).1);
                    self.tally.stops += 1;
                    self.crash(place, Crash::Killed, down_ms)?;
                }
                Some(ExitReason::Failed(why)) => {
                    return Err(Failure::Node(format!("{}: {why}", self.nodes[place].name)));
                }
            }
        }
        self.invariants.record_leaders(&self.nodes);
        if self.now.is_multiple_of(Invariants::CHECK_INTERVAL_MS) {
            self.check_invariants()?;
        }
        Ok(())
    }

    /// Advances the simulation by `ms`.
    pub(crate) fn ticks(&mut self, ms: u64) -> Result<(), Failure> {
        (0..ms).try_for_each(|_| self.tick())
    }

    /// Compares the entries that the replicas have applied.
    pub(crate) fn check_invariants(&mut self) -> Result<(), Failure> {
        self.invariants.check_applied(&self.nodes).map_err(Failure::InvariantViolated)
    }

    /// Returns the events counted so far.
    pub(crate) fn tally(&self) -> Tally {
        let mut tally = self.tally;
        self.nodes.iter().filter_map(Node::stats).for_each(|stats| tally.note(&stats));
        tally.lost = self.lost.len() as u64;
        tally.corrupted = self.corrupted;
        // A stop ends an incarnation as a crash does.
        tally.crashes -= tally.stops;
        tally
    }

    /// Returns the newest map of any node.
    pub(crate) fn map(&self) -> Option<ClusterMap> {
        let maps = self.nodes.iter().filter_map(|node| node.headless()?.router().map());
        maps.max_by_key(|map| map.epoch).map(|map| (**map).clone())
    }

    /// Fails with the reason if the cluster is not healthy: every node is up and ready, and every shard has a
    /// leader and the members of the map.
    pub(crate) fn is_healthy(&self) -> Result<(), String> {
        let map = self.map().ok_or("no node has a map")?;
        if map.shards.is_empty() {
            return Err("there are no shards".into());
        }
        for node in self.nodes.iter().filter(|node| !node.is_spare()) {
            let headless = node.headless().ok_or_else(|| format!("{} is down", node.name))?;
            headless.ready().map_err(|why| format!("{} is not ready: {why}", node.name))?;
            let epoch = *headless.router().epochs().borrow();
            if epoch != map.epoch {
                return Err(format!("{} is at epoch {epoch}, not {}", node.name, map.epoch));
            }
        }
        let (_, leader) = self.leader(GroupId::COORDINATOR).ok_or("the coordinators have no leader")?;
        let (status, wanted) = (leader.status(), map.coordinators.keys().copied().collect());
        if status.voters != wanted || !status.learners.is_empty() || status.joint {
            return Err(format!("coordinators: {:?}, but {status:?}", map.coordinators));
        }
        if map.coordinators.len() != self.spec.coordinators {
            return Err(format!("the coordinators are {:?}", map.coordinators));
        }
        for shard in map.shards.values() {
            let (_, leader) =
                self.leader(shard.group).ok_or(format!("shard {} has no leader", shard.group))?;
            let status = leader.status();
            let wanted = shard.replicas.iter().copied().collect();
            if !shard.initialized || status.voters != wanted || !status.learners.is_empty() || status.joint {
                return Err(format!("shard {}: {shard:?}, but {status:?}", shard.group));
            }
        }
        Ok(())
    }

    /// Returns a group's leader: the node that claims to lead, with a majority behind it.
    pub(crate) fn leader(&self, group: GroupId) -> Option<(NodeIndex, Arc<Group>)> {
        let replica = |node: &Node| Some((node.place, node.headless()?.host().get(group)?));
        let replicas = self.nodes.iter().filter_map(replica);
        replicas
            .filter(|(_, group)| group.status().committed_in_current_term)
            .max_by_key(|(_, group)| group.status().term)
    }

    /// Ticks until a condition holds; at the deadline, its last reason is the failure.
    pub(crate) fn until(
        &mut self,
        what: &str,
        within_ms: u64,
        mut step: impl FnMut(&mut World) -> Result<(), Failure>,
        mut holds: impl FnMut(&World) -> Result<(), String>,
    ) -> Result<(), Failure> {
        let deadline = self.now + within_ms;
        loop {
            self.tick()?;
            step(self)?;
            if !self.now.is_multiple_of(20) {
                continue;
            }
            match holds(self) {
                Ok(()) => return Ok(()),
                Err(why) if self.now >= deadline => {
                    return Err(Failure::TimedOut(format!("{what}: {why}")));
                }
                Err(_) => {}
            }
        }
    }

    /// Returns a random node that is up.
    pub(crate) fn any_up(&self, rng: &mut StdRng) -> Option<NodeIndex> {
        let up: Vec<NodeIndex> =
            self.nodes.iter().filter(|node| node.is_up()).map(|node| node.place).collect();
        (!up.is_empty()).then(|| up[rng.random_range(0..up.len())])
    }
}

impl Drop for World {
    fn drop(&mut self) {
        for node in &mut self.nodes {
            // The directory is deleted anyway, so a failed copy of it does not matter.
            let _ = node.crash(self.now, Crash::Killed);
        }
    }
}
