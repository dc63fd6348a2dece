//! Injects damage that makes nodes repair, replace and remove their copies, beside the other faults. It may
//! be more than the nodes can repair. They must lose nothing then, and heal once the disks have recovered.

use std::{collections::BTreeMap, fs, ops::RangeInclusive};

use quoring::cluster::consensus::rebuild::StateReport;
use quoring_api::ids::GroupId;
use rand::{RngExt as _, rngs::StdRng, seq::IndexedRandom as _};

use super::{
    disk::Crash,
    net::NodeIndex,
    operator::may_lose,
    replication, rng,
    witnesses::Witnesses,
    world::{Failure, World},
};

/// Interval between two injections, ms.
const PAUSE_MS: RangeInclusive<u64> = 300..=3_000;

/// Downtime of a damaged node, ms.
const DOWN_MS: RangeInclusive<u64> = 20..=1_500;

/// Time for which a disk is full, ms.
const FULL_MS: RangeInclusive<u64> = 500..=4_000;

/// `RottenLogWhileGrowing`, ms: time for which a new replica is paused, and until the log is damaged.
const SLOW_LEARNER_MS: u64 = 8_000;
const LEARNING_MS: u64 = 1_400;

/// The most damage to one node in a run. It keeps four states aside, and then waits for an operator.
const MAX_DAMAGE: u64 = 3;

/// The replication at the end of a run, at which every repair is possible.
const FINAL_REPLICATION: u32 = 3;

/// A kind of damage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Harm {
    /// Most workers get a bad block at once. Some restart and find it, and others run on unaware.
    BadBlocks,
    /// A state does not open.
    BrokenState,
    /// A log does not open.
    BrokenLog,
    /// A node learns that its log has a bad block, whether or not the others can do without it.
    RottenLog,
    /// The same on a voter, while its shard has many learners, and one of them is slow.
    RottenLogWhileGrowing,
    ChangeReplication,
    FullDisk,
}

/// Every kind, the usual ones more often.
pub(crate) const HARMS: [Harm; 10] = [
    Harm::BadBlocks,
    Harm::BadBlocks,
    Harm::BrokenState,
    Harm::BrokenLog,
    Harm::RottenLog,
    Harm::RottenLogWhileGrowing,
    Harm::ChangeReplication,
    Harm::ChangeReplication,
    Harm::ChangeReplication,
    Harm::FullDisk,
];

/// The second step of an injection.
enum Later {
    Room(NodeIndex),
    RottenLog(NodeIndex),
}

pub(crate) struct Damage {
    rng: StdRng,
    kinds: Vec<Harm>,
    next_at: u64,
    later: Vec<(u64, Later)>,
    replication: u32,
    /// How often each node was damaged.
    counts: BTreeMap<NodeIndex, u64>,
    pub(crate) witnesses: Witnesses,
}

impl Damage {
    pub(crate) fn new(world: &mut World, seed: u64, kinds: Vec<Harm>) -> Result<Self, Failure> {
        let (witnesses, replication) = (Witnesses::write(world, seed)?, world.spec.replication);
        let (later, counts) = Default::default();
        Ok(Self { rng: rng(seed, "damage", 0), kinds, next_at: 0, later, replication, counts, witnesses })
    }

    /// Does the work of this ms while there are faults.
    pub(crate) fn step(&mut self, world: &mut World) -> Result<(), Failure> {
        let now = world.now;
        for (_, due) in self.later.extract_if(.., |(at, _)| *at <= now).collect::<Vec<_>>() {
            match due {
                Later::Room(place) => world.nodes[place].gate().set_disk_full(false),
                Later::RottenLog(place) => self.rotten_log(world, place)?,
            }
        }
        if now >= self.next_at {
            self.next_at = now + self.rng.random_range(PAUSE_MS);
            let kind = *self.kinds.choose(&mut self.rng).expect("a plan has damage");
            self.inject(kind, world)?;
        }
        self.monitor(world)
    }

    /// Does the work of this ms that goes on after the faults.
    pub(crate) fn monitor(&mut self, world: &World) -> Result<(), Failure> {
        replication::request_replication(world, self.replication, &mut self.rng);
        self.witnesses.step(world)
    }

    /// Lets the disks recover.
    pub(crate) fn end(&mut self, world: &World) {
        self.replication = FINAL_REPLICATION;
        self.witnesses.mend(world);
        world.nodes.iter().for_each(|node| node.gate().set_disk_full(false));
    }

    /// Fails until every shard has whole copies on all its replicas, and no replaced state is left.
    pub(crate) fn is_repaired(&mut self, world: &World) -> Result<(), String> {
        replication::has_copies(world, FINAL_REPLICATION)?;
        let keeps_one = |node: &&super::node::Node| {
            node.headless().is_some_and(|up| up.host().store().has_replaced_states())
        };
        match world.nodes.iter().find(keeps_one) {
            Some(node) => Err(format!("{} keeps a replaced state", node.name)),
            None => self.witnesses.are_replicated(world),
        }
    }

    fn inject(&mut self, kind: Harm, world: &mut World) -> Result<(), Failure> {
        let mut workers = world.workers();
        workers.retain(|place| world.nodes[*place].is_up());
        let Some(&one) = workers.choose(&mut self.rng) else { return Ok(()) };
        match kind {
            Harm::BadBlocks => return workers.into_iter().try_for_each(|place| self.bad_block(world, place)),
            Harm::BrokenState => self.break_part(world, one, "data")?,
            Harm::BrokenLog => self.break_part(world, one, "log")?,
            Harm::RottenLog => self.rotten_log(world, one)?,
            Harm::RottenLogWhileGrowing => {
                let has_shard = |place: &NodeIndex| {
                    let groups =
                        world.nodes[*place].headless().map(|node| node.host().all()).unwrap_or_default();
                    groups.iter().any(|group| group.id() != GroupId::COORDINATOR)
                };
                let (voters, others): (Vec<NodeIndex>, Vec<NodeIndex>) =
                    workers.iter().partition(|at| has_shard(at));
                if let (Some(&voter), Some(&slow)) =
                    (voters.choose(&mut self.rng), others.choose(&mut self.rng))
                    && self.replication < workers.len() as u32
                {
                    self.set_replication(world, workers.len() as u32);
                    world.pause(slow, SLOW_LEARNER_MS);
                    self.later.push((world.now + LEARNING_MS, Later::RottenLog(voter)));
                }
            }
            Harm::ChangeReplication => {
                let replication = self.rng.random_range(1..=world.workers().len() as u32);
                self.set_replication(world, replication);
            }
            Harm::FullDisk => {
                world.log_event(format!("the disk of {} is full", world.nodes[one].name));
                world.nodes[one].gate().set_disk_full(true);
                self.later.push((world.now + self.rng.random_range(FULL_MS), Later::Room(one)));
            }
        }
        Ok(())
    }

    fn set_replication(&mut self, world: &mut World, replication: u32) {
        world.log_event(format!("replication is to be {replication}"));
        self.replication = replication;
    }

    /// Counts damage to a node, unless it has had enough.
    fn may_damage(&mut self, world: &mut World, place: NodeIndex) -> bool {
        let count = self.counts.entry(place).or_default();
        let may = *count < MAX_DAMAGE && world.nodes[place].is_up();
        *count += u64::from(may);
        world.corrupted += u64::from(may);
        may
    }

    fn bad_block(&mut self, world: &mut World, place: NodeIndex) -> Result<(), Failure> {
        let copies = self.witnesses.expendable(world, place);
        let Some(copy) = copies.choose(&mut self.rng).filter(|_| self.rng.random_bool(0.8)) else {
            return Ok(());
        };
        if !self.may_damage(world, place) {
            return Ok(());
        }
        world.log_event(format!("witness {} is damaged on {}", copy.witness, world.nodes[place].name));
        self.witnesses.flip(copy);
        // After a split, the search for orphans puts witnesses into the cache, which would hide the damage.
        let was_split = world.map().is_some_and(|map| map.shards.len() > world.spec.shards as usize);
        if was_split || self.rng.random_bool(0.4) {
            world.crash(place, Crash::Killed, *DOWN_MS.start())?;
        }
        Ok(())
    }

    /// Makes a part of a store unreadable, if the others can do without it. No rule could save the last copy
    /// from that.
    fn break_part(&mut self, world: &mut World, place: NodeIndex, part: &str) -> Result<(), Failure> {
        let is_complete = |node: &super::node::Node| {
            node.is_spare()
                || node.headless().is_some_and(|up| {
                    up.host().store().groups_needing_snapshot().is_empty()
                        && up.host().state_report(GroupId::COORDINATOR) != StateReport::Discarding
                })
        };
        let has_seeds =
            fs::read(world.nodes[place].disk.dir().join("seeds")).is_ok_and(|seeds| !seeds.is_empty());
        if !(world.nodes.iter().all(is_complete)
            && has_seeds
            && may_lose(place, world)
            && self.may_damage(world, place))
        {
            return Ok(());
        }
        world.crash(place, Crash::Killed, self.rng.random_range(DOWN_MS))?;
        world.log_event(format!("`{part}` of {} does not open", world.nodes[place].name));
        fs::write(world.nodes[place].disk.dir().join(part).join("CURRENT"), "rot").unwrap();
        Ok(())
    }

    fn rotten_log(&mut self, world: &mut World, place: NodeIndex) -> Result<(), Failure> {
        // Logs do not recover, and with several of them damaged a shard may wait for an operator.
        let is_in_repair = |node: &super::node::Node| {
            ["ROTTEN_LOG", "ABANDONED", "SUCCESSOR"].iter().any(|name| node.disk.dir().join(name).exists())
        };
        if !world.nodes.iter().any(is_in_repair) && self.may_damage(world, place) {
            world.crash(place, Crash::Killed, *DOWN_MS.start())?;
            world.log_event(format!("the log of {} has a bad block", world.nodes[place].name));
            fs::write(world.nodes[place].disk.dir().join("ROTTEN_LOG"), "Corruption: in 000009.sst").unwrap();
        }
        Ok(())
    }
}
