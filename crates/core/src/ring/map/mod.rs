//! The cluster map: which workers hold which arc of the ring. The coordinator group commits it and every
//! node caches it. [`ClusterMap::check`] validates a map on its own.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    ops::{Bound, Deref},
};

use quoring_api::{
    ids::{ClusterId, Epoch, GroupId, KeyRange, NodeId, Position, StoreId, WorkerId},
    partitioner::AnyPartitioner,
};
use serde::{Deserialize, Serialize};

use super::restore::Restore;
use crate::{
    auth::Auth,
    config::{ClusterOptions, ClusterSettings, Settings, WithOptions},
};

/// The committed metadata of a cluster.
///
/// Invariants ([`ClusterMap::check`]):
/// - the shards' arcs cover the ring without gap or overlap, the first starting at 0 (or there are
///   no shards yet);
/// - a shard has at least one replica, each on a different, existing worker, and so are its outgoing ones;
/// - a shard has no more than [`Settings::MAX_REPLICATION`] replicas (after `replication` was lowered, it
///   keeps its surplus until a plan removes it);
/// - a shard's group is its own, and not the coordinators';
/// - no two workers have the same id;
/// - a node that is a worker and a coordinator has one number and one store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterMap {
    /// The version of the map; every change increases it.
    pub epoch: Epoch,
    /// The cluster this map belongs to.
    pub cluster: ClusterId,
    /// The fixed part of the cluster's settings. [`IndexedMap::all_settings`] has all of them.
    pub settings: Settings,
    /// The restore that the cluster was bootstrapped for, if any.
    pub restore: Option<Restore>,
    /// Rises with each change of the settings, and is their `ETag`.
    pub settings_revision: u64,
    /// The coordinators that should be members of their group.
    pub coordinators: BTreeMap<NodeId, Coordinator>,
    /// The workers that have joined and were not removed.
    pub workers: BTreeMap<NodeId, Worker>,
    /// The shards, by the start of their arcs.
    pub shards: BTreeMap<Position, Shard>,
    /// The tokens of clients.
    pub auth: Auth,
    /// The stores that recoveries from a lost majority have abandoned. No node talks to them again.
    pub given_up: BTreeSet<StoreId>,
}

/// The first invariant of [`ClusterMap`] that a map violates.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidMap(String);

/// A member of the coordinator group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Coordinator {
    /// `host:port`.
    pub addr: String,
    /// Its store. A coordinator that lost its disk is a new coordinator.
    pub store: StoreId,
}

/// A worker that has joined.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Worker {
    pub id: WorkerId,
    /// `host:port`, as the worker advertises it.
    pub addr: String,
    pub store: StoreId,
    /// Its zone. Replicas of a shard prefer distinct zones; a worker without a zone shares none.
    pub zone: Option<String>,
    /// Whether all its replicas are to be moved to other workers.
    pub draining: bool,
}

/// The workers that hold an arc `[start, end)` of the ring.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shard {
    /// Its Raft group, which never changes.
    pub group: GroupId,
    /// The workers that should hold it, the primary first.
    pub replicas: Vec<NodeId>,
    /// Whether its Raft group was initialized, which happens exactly once.
    pub initialized: bool,
    /// The shard that it was split from, which never changes.
    pub parent: Option<GroupId>,
    /// Workers that held it before and may still have a copy. Until the change that replaces them has ended,
    /// they are members of its group, and one of them may have the only copy.
    pub outgoing: Vec<NodeId>,
}

impl Shard {
    /// The group of a shard that placement has created and the coordinators have not numbered yet. No
    /// committed map contains it.
    pub const UNASSIGNED: GroupId = GroupId::COORDINATOR;

    /// Returns a new shard, which the coordinators have not numbered yet.
    pub fn unassigned(replicas: Vec<NodeId>) -> Self {
        Self { group: Self::UNASSIGNED, replicas, initialized: false, parent: None, outgoing: Vec::new() }
    }
}

impl ClusterMap {
    /// Returns a map without shards and workers, as it is right after the bootstrap.
    pub fn initial(
        cluster: ClusterId,
        settings: Settings,
        coordinators: BTreeMap<NodeId, Coordinator>,
    ) -> Self {
        let (workers, shards) = (BTreeMap::new(), BTreeMap::new());
        let auth = Auth { enabled: settings.auth, ..Auth::default() };
        Self {
            epoch: Epoch(1),
            cluster,
            settings,
            restore: None,
            settings_revision: 1,
            coordinators,
            workers,
            shards,
            auth,
            given_up: BTreeSet::new(),
        }
    }

    /// Returns the settings, with `auth` as it is now.
    pub fn settings_in_force(&self) -> Settings {
        Settings { auth: self.auth.enabled, ..self.settings.clone() }
    }

    /// Returns the function that gives rows their positions.
    pub fn partitioner(&self) -> AnyPartitioner {
        self.settings.decode_partitioner()
    }

    /// Returns the address of every node, whatever its roles.
    pub fn members(&self) -> BTreeMap<NodeId, String> {
        let workers = self.workers.iter().map(|(id, worker)| (*id, worker.addr.clone()));
        workers.chain(self.coordinators.iter().map(|(id, other)| (*id, other.addr.clone()))).collect()
    }

    /// Validates the map on its own; the error names the first violation. Costs O(shards).
    pub fn check(&self) -> Result<(), InvalidMap> {
        let mut ids = BTreeSet::new();
        for (node, worker) in &self.workers {
            if !ids.insert(&worker.id) {
                return Err(InvalidMap(format!("two workers have the id {}", worker.id)));
            }
            let coordinator = self.coordinators.iter().find(|(_, known)| known.store == worker.store);
            let same_number = self.coordinators.get(node);
            if coordinator.is_some_and(|(number, _)| number != node)
                || same_number.is_some_and(|known| known.store != worker.store)
            {
                return Err(InvalidMap(format!(
                    "worker {} and a coordinator have the same number or the same store, but not both",
                    worker.id
                )));
            }
        }
        if let Some(first) = self.shards.keys().next()
            && *first != Position(0)
        {
            return Err(InvalidMap(format!("no shard covers the ring from its start to {first}")));
        }
        let mut groups = BTreeSet::new();
        for (start, shard) in &self.shards {
            self.check_shard(*start, shard)?;
            if !groups.insert(shard.group) {
                return Err(InvalidMap(format!("two shards have the group {}", shard.group)));
            }
        }
        Ok(())
    }

    /// Validates one shard, except that its group is unique.
    pub fn check_shard(&self, start: Position, shard: &Shard) -> Result<(), InvalidMap> {
        if shard.group == Shard::UNASSIGNED {
            return Err(InvalidMap(format!("the shard at {start} has no group")));
        }
        if shard.replicas.is_empty() {
            return Err(InvalidMap(format!("shard {} has no replicas", shard.group)));
        }
        if shard.replicas.len() > Settings::MAX_REPLICATION as usize {
            return Err(InvalidMap(format!(
                "shard {} has {} replicas, more than the maximum of {}",
                shard.group,
                shard.replicas.len(),
                Settings::MAX_REPLICATION
            )));
        }
        let known = shard.replicas.iter().chain(&shard.outgoing);
        for (index, replica) in known.clone().enumerate() {
            if !self.workers.contains_key(replica) {
                return Err(InvalidMap(format!(
                    "shard {} has a replica on node {replica}, which is not a worker",
                    shard.group
                )));
            }
            if known.clone().take(index).any(|other| other == replica) {
                return Err(InvalidMap(format!("shard {} has two replicas on node {replica}", shard.group)));
            }
        }
        Ok(())
    }

    /// Returns whether the cluster must serve no data yet.
    pub fn is_restoring(&self) -> bool {
        self.restore.is_some_and(|restore| !restore.is_done)
    }

    /// Returns whether all replicas of a shard are in distinct zones.
    pub fn is_spread(&self, shard: &Shard) -> bool {
        let mut zones = BTreeSet::new();
        let of = |node| self.workers.get(node).and_then(|worker| worker.zone.as_ref());
        shard.replicas.iter().filter_map(of).all(|zone| zones.insert(zone))
    }

    /// Returns the shard whose arc contains a position; `None` if there are no shards yet.
    pub fn shard_at(&self, position: Position) -> Option<(Position, &Shard)> {
        self.shards.range(..=position).next_back().map(|(start, shard)| (*start, shard))
    }

    /// Returns the end of the arc that begins at `start`; 0 is the end of the ring.
    pub fn end_of(&self, start: Position) -> Position {
        let behind = (Bound::Excluded(start), Bound::Unbounded);
        self.shards.range(behind).next().map_or(Position(0), |(next, _)| *next)
    }

    /// Returns the arc that begins at `start`.
    pub fn key_range(&self, start: Position) -> KeyRange {
        KeyRange { start, end: self.end_of(start) }
    }

    /// Returns all arcs and their shards, in ring order.
    pub fn arcs(&self) -> impl Iterator<Item = (KeyRange, &Shard)> {
        let ends = self.shards.keys().skip(1).copied().chain([Position(0)]);
        self.shards.iter().zip(ends).map(|((start, shard), end)| (KeyRange { start: *start, end }, shard))
    }

    /// Returns the shards that have a part of an arc, with their own arcs. Other shards cost nothing.
    pub fn arcs_in(&self, arc: KeyRange) -> impl Iterator<Item = (KeyRange, &Shard)> {
        let first = self.shard_at(arc.start).map_or(arc.start, |(start, _)| start);
        let shards = self.shards.range(first..).take_while(move |(start, _)| arc.is_before_end(**start));
        let ends = self.shards.range(first..).skip(1).map(|(end, _)| *end).chain([Position(0)]);
        shards.zip(ends).map(|((start, shard), end)| (KeyRange { start: *start, end }, shard))
    }

    /// Returns the shard that is being split off the one at `start`. Until it is initialized, it is the
    /// next shard on the ring.
    pub fn pending_split(&self, start: Position) -> Option<&Shard> {
        let parent = self.shards.get(&start)?.group;
        let behind = (Bound::Excluded(start), Bound::Unbounded);
        let (_, next) = self.shards.range(behind).next()?;
        (!next.initialized && next.parent == Some(parent)).then_some(next)
    }

    /// Finds a shard by its group. Costs O(shards): use an [`IndexedMap`] on hot paths.
    pub fn shard(&self, group: GroupId) -> Option<(Position, &Shard)> {
        self.shards.iter().find(|(_, shard)| shard.group == group).map(|(start, shard)| (*start, shard))
    }

    /// Returns whether this group is the only one that serves, now or later, the data it holds. False until
    /// the coordinators know that a new shard's group is initialized, as they may still create another
    /// group in its place, and false forever if they did. Groups are numbered in order, so a group that is
    /// missing here and lower than another one was removed.
    pub fn may_serve(&self, group: GroupId, shard: Option<&Shard>) -> bool {
        match shard {
            // A shard that was split off has its parent's members and data.
            Some(shard) => shard.initialized || shard.parent.is_some(),
            None => self.shards.values().all(|shard| shard.group < group),
        }
    }

    /// Finds a worker by its id. Costs O(workers).
    pub fn worker(&self, id: &WorkerId) -> Option<(NodeId, &Worker)> {
        self.workers.iter().find(|(_, worker)| worker.id == *id).map(|(node, worker)| (*node, worker))
    }

    /// Returns the shards that a worker should hold, in ring order.
    pub fn shards_of(&self, node: NodeId) -> impl Iterator<Item = (Position, &Shard)> {
        let held = move |(_, shard): &(&Position, &Shard)| shard.replicas.contains(&node);
        self.shards.iter().filter(held).map(|(start, shard)| (*start, shard))
    }

    /// Returns how many shards each worker should hold; workers without any are included.
    pub fn replica_counts(&self) -> BTreeMap<NodeId, u32> {
        let mut held: BTreeMap<_, _> = self.workers.keys().map(|node| (*node, 0)).collect();
        for replica in self.shards.values().flat_map(|shard| &shard.replicas) {
            *held.entry(*replica).or_default() += 1;
        }
        held
    }

    /// Returns the arcs `[start, end)` of which each worker is the primary, in ring order, with adjacent
    /// arcs merged; an end of 0 is the end of the ring. Workers that are the primary of no shard are
    /// omitted.
    pub fn primary_ranges(&self) -> BTreeMap<NodeId, Vec<(Position, Position)>> {
        let mut ranges: BTreeMap<NodeId, Vec<(Position, Position)>> = BTreeMap::new();
        for (KeyRange { start, end }, shard) in self.arcs() {
            let Some(primary) = shard.replicas.first() else { continue };
            let arcs = ranges.entry(*primary).or_default();
            match arcs.last_mut() {
                Some(last) if last.1 == start => last.1 = end,
                _ => arcs.push((start, end)),
            }
        }
        ranges
    }
}

/// Returns the starts of `count` arcs that cover the ring and whose lengths differ by one position at most.
pub fn equal_ranges(count: u32) -> impl Iterator<Item = Position> {
    (0..u128::from(count)).map(move |index| {
        let start = (index << 64) / u128::from(count);
        Position(u64::try_from(start).expect("index < count, so the quotient is below 2^64"))
    })
}

/// An immutable map with an index by group and with decoded settings, for lookups on every request.
#[derive(Debug, Clone)]
pub struct IndexedMap {
    map: ClusterMap,
    starts: HashMap<GroupId, Position>,
    options: ClusterOptions,
    all_settings: ClusterSettings,
}

impl From<WithOptions<ClusterMap>> for IndexedMap {
    fn from(WithOptions { value: map, options }: WithOptions<ClusterMap>) -> Self {
        let starts = map.shards.iter().map(|(start, shard)| (shard.group, *start)).collect();
        let all_settings = ClusterSettings::from_stored(&map.settings_in_force(), &options);
        Self { map, starts, options, all_settings }
    }
}

impl IndexedMap {
    /// Builds the index of a map without options.
    pub fn new(map: ClusterMap) -> Self {
        WithOptions::bare(map).into()
    }

    /// Returns the settings in force.
    pub fn all_settings(&self) -> &ClusterSettings {
        &self.all_settings
    }

    /// Returns the options of this epoch.
    pub fn options(&self) -> &ClusterOptions {
        &self.options
    }

    /// Returns whether the cluster is a standby that does not serve yet.
    #[doc(hidden)]
    pub fn is_standby(&self) -> bool {
        self.is_restoring() && self.options.has_standby()
    }

    /// Returns whether a schedule runs that needs the shards to log their changed keys.
    #[doc(hidden)]
    pub fn has_continuous_backups(&self) -> bool {
        let running = self.all_settings.backup_schedule.as_ref().filter(|schedule| schedule.since.is_some());
        running.is_some_and(|schedule| schedule.policy.is_continuous(self.settings.version))
    }

    /// Returns why the cluster serves no data, if it does not.
    #[doc(hidden)]
    pub fn why_closed(&self) -> Option<&'static str> {
        self.is_restoring()
            .then(|| if self.is_standby() { super::restore::STANDBY } else { super::restore::RESTORING })
    }

    /// Returns a copy to send or to store.
    pub fn with_options(&self) -> WithOptions<ClusterMap> {
        WithOptions::new(self.map.clone(), self.options.clone())
    }

    /// Finds a shard by its group.
    pub fn shard(&self, group: GroupId) -> Option<(Position, &Shard)> {
        let start = self.starts.get(&group)?;
        self.map.shards.get(start).map(|shard| (*start, shard))
    }

    /// Returns the map.
    pub fn into_map(self) -> ClusterMap {
        self.map
    }
}

impl Deref for IndexedMap {
    type Target = ClusterMap;

    fn deref(&self) -> &ClusterMap {
        &self.map
    }
}

#[cfg(any(test, feature = "samples"))]
pub mod sample;

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::{sample::MapBuilder, *};

    fn map(shards: &[(u64, &[u64])]) -> ClusterMap {
        MapBuilder::new(Settings::default()).workers("w", 1..=4).shards(shards.iter().copied()).build()
    }

    #[test]
    fn check_reports_the_violation() {
        let judge = |replicas: &[(u64, &[u64])]| map(replicas).check().map_err(|error| error.to_string());
        assert_eq!(judge(&[]), Ok(()));
        assert_eq!(judge(&[(0, &[1, 2, 3]), (9, &[4])]), Ok(()));
        assert_eq!(
            judge(&[(1, &[1])]).unwrap_err(),
            "no shard covers the ring from its start to 0000000000000001"
        );
        assert_eq!(judge(&[(0, &[])]).unwrap_err(), "shard 1 has no replicas");
        assert_eq!(judge(&[(0, &[1, 1])]).unwrap_err(), "shard 1 has two replicas on node 1");
        assert_eq!(
            judge(&[(0, &[1, 2, 3, 4, 5, 6, 7, 8])]).unwrap_err(),
            "shard 1 has 8 replicas, more than the maximum of 7"
        );
        assert_eq!(
            judge(&[(0, &[7])]).unwrap_err(),
            "shard 1 has a replica on node 7, which is not a worker"
        );
        let mut twice = map(&[(0, &[1]), (5, &[2])]);
        twice.shards.get_mut(&Position(5)).unwrap().group = GroupId(1);
        assert_eq!(twice.check().unwrap_err().to_string(), "two shards have the group 1");
        let mut unnumbered = map(&[(0, &[1])]);
        unnumbered.shards.get_mut(&Position(0)).unwrap().group = Shard::UNASSIGNED;
        assert_eq!(unnumbered.check().unwrap_err().to_string(), "the shard at 0000000000000000 has no group");
        let mut same_id = map(&[]);
        same_id.workers.get_mut(&NodeId(2)).unwrap().id = "w1".parse().unwrap();
        assert_eq!(same_id.check().unwrap_err().to_string(), "two workers have the id w1");
        let mut both = map(&[]);
        let store = |store: u128| Coordinator { addr: String::new(), store: StoreId(Uuid::from_u128(store)) };
        both.coordinators.insert(NodeId(3), store(3));
        assert_eq!(both.check(), Ok(()));
        for (node, store) in [(3, store(4)), (5, store(3))] {
            both.coordinators = BTreeMap::from([(NodeId(node), store)]);
            let error = both.check().unwrap_err().to_string();
            assert_eq!(
                error,
                "worker w3 and a coordinator have the same number or the same store, but not both"
            );
        }
    }

    #[test]
    fn arcs_cover_the_ring() {
        for count in [1, 2, 3, 16, 1000, 4096] {
            let starts: Vec<u64> = equal_ranges(count).map(|start| start.0).collect();
            assert_eq!((starts.len() as u32, starts[0]), (count, 0));
            let mut lengths: Vec<u128> =
                starts.windows(2).map(|pair| u128::from(pair[1]) - u128::from(pair[0])).collect();
            lengths.push((1 << 64) - u128::from(*starts.last().unwrap()));
            assert!(lengths.iter().max().unwrap() - lengths.iter().min().unwrap() <= 1, "{count}");
        }
    }

    #[test]
    fn lookups() {
        let map = map(&[(0, &[1, 2]), (10, &[1, 3]), (20, &[2]), (30, &[1])]);
        let at = |position| map.shard_at(Position(position)).unwrap().1.group.0;
        assert_eq!([at(0), at(9), at(10), at(29), at(u64::MAX)], [1, 1, 2, 3, 4]);
        assert_eq!(map.end_of(Position(10)), Position(20));
        assert_eq!(map.end_of(Position(30)), Position(0));
        assert_eq!(map.replica_counts().into_values().collect::<Vec<_>>(), [3, 2, 1, 0]);
        let ranges = map.primary_ranges();
        assert_eq!(
            ranges[&NodeId(1)],
            [(Position(0), Position(20)), (Position(30), Position(0))],
            "neighbours are joined"
        );
        assert_eq!(ranges[&NodeId(2)], [(Position(20), Position(30))]);
        assert_eq!(map.worker(&"w3".parse().unwrap()).unwrap().0, NodeId(3));
        assert_eq!(map.shards_of(NodeId(2)).map(|(start, _)| start.0).collect::<Vec<_>>(), [0, 20]);
        let indexed = IndexedMap::new(map.clone());
        for group in 0..6 {
            assert_eq!(indexed.shard(GroupId(group)), map.shard(GroupId(group)));
        }
    }
}
