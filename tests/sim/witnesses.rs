//! The invariant of repairs: no automatic step lowers the number of whole copies of an acknowledged cell to
//! zero.
//!
//! Witnesses are cells that are written once, each large enough for a block of its own. Their copies are
//! counted in the files, as a read would tell a node of damage that it has not noticed. Injected damage never
//! takes the last copy, so only a node can.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    os::unix::fs::{FileExt as _, MetadataExt as _},
    path::{Path, PathBuf},
};

use memchr::memmem;
use quoring::cluster::replica::ShardView;
use quoring_api::ids::{GroupId, Position};
use quoring_core::shard::{self, Shard};
use rand::RngExt as _;

use super::{
    net::NodeIndex,
    requests::{self, run_on},
    rng,
    scenario::{compact_all, violation, write},
    world::{Failure, World},
};

const WITNESSES: usize = 10;

/// Size of a witness, bytes: more than a block, and too little for a blob file.
const WITNESS_BYTES: usize = 12_000;

/// The byte of a witness that damage flips.
const MIDDLE: usize = WITNESS_BYTES / 2;

/// It sorts after the tables of the clients, so only the first witness in a file shares a block with their
/// cells.
const TABLE: &str = "witnesses";

/// The most bytes between two witnesses that have no other cell between them.
const SAME_RUN_BYTES: usize = 100;

/// Interval between two counts, ms.
const COUNT_INTERVAL_MS: u64 = 100;

/// Counts that must all find no copy: RocksDB replaces files while they are read.
const RECOUNTS: usize = 5;

/// Attempts to compact the logs beyond the witnesses.
const COMPACTIONS: usize = 10;

struct Witness {
    value: Vec<u8>,
    position: Position,
    /// The shard that it was written to.
    group: GroupId,
}

/// A witness in a file.
#[derive(Debug, Clone)]
pub(crate) struct Sighting {
    pub(crate) witness: usize,
    path: PathBuf,
    offset: usize,
    is_whole: bool,
}

pub(crate) struct Witnesses {
    all: Vec<Witness>,
    /// The witnesses in each file, in order, by its inode, its length and its time.
    files: BTreeMap<(u64, u64, i64, i64), Vec<Sighting>>,
    /// The witnesses that each node had a replica for when it last ran. A wipe leaves bytes in the files.
    hosted: BTreeMap<NodeIndex, BTreeSet<usize>>,
}

impl Witnesses {
    /// Writes the witnesses, and compacts the logs until only states have them.
    pub(crate) fn write(world: &mut World, seed: u64) -> Result<Self, Failure> {
        let (mut rng, mut all) = (rng(seed, "witnesses", 0), Vec::new());
        let map = world.map().expect("it is founded");
        for row in (0..WITNESSES).map(|number| format!("witness-{number}")) {
            let value: Vec<u8> = (0..WITNESS_BYTES).map(|_| rng.random()).collect();
            let mut command = requests::command(&row, value.clone());
            command.writes[0].ops[0].table = TABLE.into();
            run_on(world, 0, |node, deadline| async move { node.router().write(command, deadline).await })?
                .map_err(violation)?;
            let position = map.partitioner().position(&row);
            all.push(Witness {
                value,
                position,
                group: map.shard_at(position).expect("it has shards").1.group,
            });
        }
        world.ticks(500)?;
        let last = |group| world.leader(group).map(|(_, leader)| (group, leader.status().last));
        let written: BTreeMap<GroupId, u64> = all.iter().filter_map(|witness| last(witness.group)).collect();
        let has_entries = |world: &World, place: NodeIndex| {
            let groups = world.nodes[place].headless().into_iter().flat_map(|node| {
                node.host()
                    .all()
                    .into_iter()
                    .map(|group| (group.id(), node.host().store().min_snapshot_index(group.id().0)))
            });
            groups.into_iter().any(|(group, purged)| written.get(&group).is_some_and(|last| purged < *last))
        };
        for round in 0..COMPACTIONS as u64 {
            let long: Vec<NodeIndex> =
                world.workers().into_iter().filter(|at| has_entries(world, *at)).collect();
            if long.is_empty() {
                let mut witnesses = Self { all, files: BTreeMap::new(), hosted: BTreeMap::new() };
                // A node may be killed before the first count, which cannot ask it for its replicas then.
                for place in 0..world.nodes.len() {
                    witnesses.live(world, place);
                }
                return Ok(witnesses);
            }
            // A leader keeps its last entries until there is a later one.
            (0..WITNESSES).try_for_each(|number| write(world, 0, &format!("witness-{number}"), round))?;
            compact_all(world, &long)?;
        }
        Err(violation("the logs still have the witnesses"))
    }

    /// Checks the invariant, if that is due.
    pub(crate) fn step(&mut self, world: &World) -> Result<(), Failure> {
        if !world.now.is_multiple_of(COUNT_INTERVAL_MS) {
            return Ok(());
        }
        let mut missing: BTreeSet<usize> = (0..WITNESSES).collect();
        for _ in 0..RECOUNTS {
            for place in 0..world.nodes.len() {
                let copies = [self.live(world, place), self.set_aside(world, place)].concat();
                missing
                    .retain(|witness| !copies.iter().any(|copy| copy.witness == *witness && copy.is_whole));
            }
            if missing.is_empty() {
                return Ok(());
            }
        }
        Err(violation(format!("no disk has a whole copy of the witnesses {missing:?} any more")))
    }

    /// Returns the witnesses in a node's current state.
    fn live(&mut self, world: &World, place: NodeIndex) -> Vec<Sighting> {
        if let Some((node, map)) =
            world.nodes[place].headless().and_then(|node| Some((node, node.router().map()?)))
        {
            let (store, partitioner) = (node.host().store(), map.settings.partitioner);
            let arc = |group: GroupId| {
                store.applied_index(group.0).filter(|_| group != GroupId::COORDINATOR)?;
                let view = ShardView::of(&store.reader(group.0)).ok()?;
                Some((group, shard::key_range(&view, Shard { group, partitioner }).ok()?))
            };
            let arcs: Vec<_> = store.groups().into_iter().map(GroupId).filter_map(arc).collect();
            let is_hosted = |number: &usize| {
                let Witness { position, group: first, .. } = &self.all[*number];
                arcs.iter().any(|(group, arc)| arc.map_or(group == first, |arc| arc.contains(*position)))
            };
            self.hosted.insert(place, (0..WITNESSES).filter(is_hosted).collect());
        }
        let mut copies = self.find(&world.nodes[place].disk.dir().join("data"));
        copies.retain(|copy| self.hosted.get(&place).is_some_and(|hosted| hosted.contains(&copy.witness)));
        copies
    }

    /// Returns the witnesses in the states and stores that a node has set aside.
    fn set_aside(&mut self, world: &World, place: NodeIndex) -> Vec<Sighting> {
        let aside = entries(&world.nodes[place].disk.dir())
            .filter(|path| path.to_string_lossy().contains(".damaged-"));
        aside.flat_map(|path| [self.find(&path.join("data")), self.find(&path)].concat()).collect()
    }

    fn find(&mut self, dir: &Path) -> Vec<Sighting> {
        let mut found = Vec::new();
        for path in entries(dir).filter(|path| path.extension().is_some_and(|end| end == "sst")) {
            let Ok(file) = fs::metadata(&path) else { continue };
            let key = (file.ino(), file.len(), file.mtime(), file.mtime_nsec());
            if !self.files.contains_key(&key) {
                let Ok(bytes) = fs::read(&path) else { continue };
                let sight = |(witness, Witness { value, .. }): (usize, &Witness)| {
                    let offsets = memmem::find_iter(&bytes, &value[..MIDDLE]);
                    let at = |offset| Sighting {
                        witness,
                        path: path.clone(),
                        offset,
                        is_whole: bytes[offset..].starts_with(value),
                    };
                    offsets.map(at).collect::<Vec<_>>()
                };
                let mut inside: Vec<_> = self.all.iter().enumerate().flat_map(sight).collect();
                inside.sort_by_key(|copy| copy.offset);
                self.files.insert(key, inside);
            }
            found.extend(self.files[&key].iter().map(|copy| Sighting { path: path.clone(), ..copy.clone() }));
        }
        found
    }

    /// Returns the copies on a node that may be damaged: each has a block of its own, and a running replica
    /// of its shard has a whole one, too.
    pub(crate) fn expendable(&mut self, world: &World, place: NodeIndex) -> Vec<Sighting> {
        let Some(map) = world.map() else { return Vec::new() };
        let mut elsewhere = BTreeSet::new();
        for other in world.workers().into_iter().filter(|other| *other != place) {
            let Some(number) = world.nodes[other].headless().and_then(|node| node.links().identity().node)
            else {
                continue;
            };
            for copy in self.live(world, other).into_iter().filter(|copy| copy.is_whole) {
                let shard = map.shard_at(self.all[copy.witness].position);
                elsewhere.extend(
                    shard.filter(|(_, shard)| shard.replicas.contains(&number)).map(|_| copy.witness),
                );
            }
        }
        let mut copies = self.live(world, place);
        let counts = copies.iter().map(|copy| copy.witness).collect::<Vec<_>>();
        let is_single = |copy: &Sighting| counts.iter().filter(|other| **other == copy.witness).count() == 1;
        copies.retain(|copy| {
            copy.is_whole && is_single(copy) && self.has_own_block(copy) && elsewhere.contains(&copy.witness)
        });
        copies
    }

    /// Returns a copy on a node that has a block of its own, whatever the other nodes have.
    pub(crate) fn any_copy(&mut self, world: &World, place: NodeIndex) -> Option<Sighting> {
        self.live(world, place).into_iter().find(|copy| self.has_own_block(copy))
    }

    /// Returns a node's copy of the last witness on the ring.
    pub(crate) fn last_copy(&mut self, world: &World, place: NodeIndex) -> Option<Sighting> {
        self.live(world, place).into_iter().max_by_key(|copy| self.all[copy.witness].position)
    }

    fn has_own_block(&self, copy: &Sighting) -> bool {
        self.files.values().flat_map(|inside| inside.windows(2)).any(|pair| {
            (pair[1].witness, pair[1].offset) == (copy.witness, copy.offset)
                && pair[1].offset - pair[0].offset < WITNESS_BYTES + SAME_RUN_BYTES
        })
    }

    /// Damages a copy, or undoes that. A file that was deleted meanwhile needs neither.
    pub(crate) fn flip(&mut self, copy: &Sighting) {
        let byte = self.all[copy.witness].value[MIDDLE] ^ u8::from(copy.is_whole);
        if let Ok(file) = fs::File::options().write(true).open(&copy.path) {
            file.write_all_at(&[byte], (copy.offset + MIDDLE) as u64).unwrap();
        }
        self.files.clear();
    }

    /// Undoes all damage, as if the disks had recovered.
    pub(crate) fn mend(&mut self, world: &World) {
        for node in &world.nodes {
            let copies = self.find(&node.disk.dir().join("data"));
            copies.iter().filter(|copy| !copy.is_whole).for_each(|copy| self.flip(copy));
        }
    }

    /// Fails unless every replica in the map has whole copies of its witnesses.
    pub(crate) fn are_replicated(&mut self, world: &World) -> Result<(), String> {
        let map = world.map().ok_or("no node has a map")?;
        for place in world.workers() {
            let Some(number) = world.nodes[place].headless().and_then(|node| node.links().identity().node)
            else {
                continue;
            };
            let copies = self.live(world, place);
            for (witness, Witness { position, .. }) in self.all.iter().enumerate() {
                let is_due =
                    map.shard_at(*position).is_some_and(|(_, shard)| shard.replicas.contains(&number));
                if is_due && !copies.iter().any(|copy| copy.witness == witness && copy.is_whole) {
                    return Err(format!("{} lacks witness {witness}", world.nodes[place].name));
                }
            }
        }
        Ok(())
    }
}

fn entries(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path())
}
