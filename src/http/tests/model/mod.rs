//! A cluster in memory, one step at a time: the real shard machine on a `BTreeMap` for each shard, behind the
//! router's methods. It has no replicas and no log, and can be told to fail.

mod cluster;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;
use parking_lot::Mutex;
use quoring_api::{
    command::{Command, Query, QueryResult, Reply, Split, Timestamp},
    error::Error,
    ids::{GroupId, KeyRange, Position, WorkerId},
};
use quoring_core::{
    config::{Partitioner, Settings},
    ring::{
        map::{ClusterMap, IndexedMap, Shard, sample::MapBuilder},
        partitioner,
    },
    shard::{
        self, machine, query,
        view::{Overlay, Writes},
    },
};
use tokio::time::Instant;

use crate::{
    cluster::router::{Consistency, QueryResponse, RowLocation, Target},
    runtime::clock::Clock,
};

/// The initial time of the model's clock: 2026-01-01T00:00:00Z.
pub(crate) const START: Timestamp = Timestamp(1_767_225_600_000);

/// The age that the model gives for its stale responses, in milliseconds.
pub(crate) const STALENESS_MS: u64 = 42;

/// The state of a shard's machine.
type Keys = BTreeMap<Vec<u8>, Bytes>;

struct State {
    /// The map as the gateway sees it.
    seen: Option<Arc<ClusterMap>>,
    /// The current map; the gateway sees it once a shard has told it that its own is old.
    real: Option<Arc<ClusterMap>>,
    groups: BTreeMap<GroupId, Keys>,
    faults: BTreeMap<GroupId, Error>,
    coordinators: Result<(), Error>,
    pings: BTreeMap<WorkerId, String>,
    draining: BTreeSet<WorkerId>,
    now: Timestamp,
    silent: bool,
    proposals: usize,
}

/// The model of a cluster; its clock says how old stale responses are.
pub(crate) struct Model(Mutex<State>, Arc<Clock>);

impl Model {
    /// Creates a cluster of shards that begin at these positions, and three workers.
    pub(crate) fn new(partitioner: Partitioner, starts: &[u64]) -> Arc<Self> {
        let settings = Settings {
            name: "model".into(),
            replication: 3,
            shards: starts.len() as u32,
            partitioner,
            request_timeout_ms: 5_000,
            max_value_bytes: 64 << 10,
            split_size_bytes: 0,
            ..Settings::default()
        };
        let shards = starts.iter().map(|start| (*start, &[4_u64, 5, 6][..]));
        let map = Arc::new(MapBuilder::new(settings).workers("worker", 4..=6).shards(shards).build());
        let groups = map.shards.values().map(|shard| (shard.group, Keys::new())).collect();
        let state = Mutex::new(State {
            seen: Some(Arc::clone(&map)),
            real: Some(map),
            groups,
            faults: BTreeMap::new(),
            coordinators: Ok(()),
            pings: BTreeMap::new(),
            draining: BTreeSet::new(),
            now: START,
            silent: false,
            proposals: 0,
        });
        Arc::new(Self(state, Clock::system()))
    }

    /// Makes a shard answer everything with an error.
    pub(crate) fn fail(&self, group: u64, error: Error) {
        self.0.lock().faults.insert(GroupId(group), error);
    }

    /// Makes every shard answer again.
    pub(crate) fn heal(&self) {
        self.0.lock().faults.clear();
    }

    /// Makes the coordinator group answer everything with an error.
    pub(crate) fn fail_coordinators(&self, error: Error) {
        self.0.lock().coordinators = Err(error);
    }

    /// Makes every call wait forever.
    pub(crate) fn fall_silent(&self) {
        self.0.lock().silent = true;
    }

    /// Lets time pass.
    pub(crate) fn advance_ms(&self, ms: u64) {
        self.0.lock().now.0 += ms;
    }

    /// Removes the map, as on a node that has not joined.
    pub(crate) fn forget_map(&self) {
        self.0.lock().seen = None;
    }

    /// Returns the number of commands that were proposed.
    pub(crate) fn proposals(&self) -> usize {
        self.0.lock().proposals
    }

    /// Changes a setting that the gateway uses.
    pub(crate) fn set(&self, change: impl FnOnce(&mut Settings)) {
        let mut state = self.0.lock();
        let mut map = state.real.as_deref().unwrap().clone();
        change(&mut map.settings);
        state.real = Some(Arc::new(map));
        state.seen = state.real.clone();
    }

    /// Splits a shard in two without telling the gateway.
    pub(crate) fn part(&self, at: u64) {
        let mut state = self.0.lock();
        let mut map = state.real.as_deref().unwrap().clone();
        map.epoch.0 += 1;
        let (start, parent) = map.shard_at(Position(at)).unwrap();
        let (parent, child) = (parent.clone(), GroupId(100 + map.shards.len() as u64));
        let split = Split { child, at: Position(at), key_range: map.key_range(start) };
        let mut changed = Overlay::new(&state.groups[&parent.group]);
        assert!(shard::split(&mut changed, state.shard(parent.group), &split, state.now).unwrap());
        let writes = changed.into_writes();
        // Both halves go on from the same keys, and each ignores those outside its key range.
        let keys = state.commit(parent.group, writes).clone();
        state.groups.insert(child, keys);
        map.shards.insert(Position(at), Shard { group: child, ..parent });
        state.real = Some(Arc::new(map));
    }

    async fn begin(&self) {
        if self.0.lock().silent {
            std::future::pending::<()>().await;
        }
    }

    pub(crate) fn clock(&self) -> &Clock {
        &self.1
    }

    pub(crate) async fn write(&self, command: Command, _: Instant) -> Result<Reply, Error> {
        self.begin().await;
        let mut state = self.0.lock();
        state.proposals += 1;
        let rows: Vec<_> = command.writes.iter().map(|write| write.row.as_str()).collect();
        let (group, _) = state.shard_of_rows(&rows)?;
        state.check_fault(group)?;
        let (reply, writes) =
            machine::apply(&state.groups[&group], state.shard(group), &command, state.now).unwrap();
        state.commit(group, writes);
        Ok(reply)
    }

    pub(crate) async fn query(
        &self,
        target: Target<'_>,
        query: Query,
        consistency: Consistency,
        _: Instant,
    ) -> Result<QueryResponse, Error> {
        self.begin().await;
        let mut state = self.0.lock();
        let (group, key_range) = match target {
            Target::Row(row) => state.shard_of_rows(&[row])?,
            Target::Shard(group, key_range) => (group, key_range),
        };
        state.check_fault(group)?;
        let Some(result) = state.evaluate(group, key_range, &query) else { return Err(state.wrong_shard()) };
        let as_of = self.1.moment().before(STALENESS_MS).filter(|_| consistency == Consistency::Stale);
        Ok(QueryResponse { result, as_of })
    }

    pub(crate) async fn table_exists(&self, table: &str, _: Instant) -> Result<bool, Error> {
        let state = self.0.lock();
        if let Some(error) = state.faults.values().next() {
            return Err(error.clone());
        }
        let query = Query::HasTable { table: table.into() };
        let mut results =
            state.real.as_ref().unwrap().arcs().map(|(arc, shard)| state.evaluate(shard.group, arc, &query));
        Ok(results.any(|result| result == Some(QueryResult::HasTable(true))))
    }

    pub(crate) async fn reset_time(&self, shard: GroupId, _: Instant) -> Result<u64, Error> {
        match shard.0 {
            1 => Ok(5_000),
            _ => Err(Error::NotFound(format!("there is no shard {shard}"))),
        }
    }

    pub(crate) fn locate(&self, row: &str) -> Option<RowLocation> {
        let state = self.0.lock();
        let map = state.seen.as_ref()?;
        let position = partitioner::position(map.settings.partitioner, row);
        let (_, shard) = map.shard_at(position)?;
        Some(RowLocation {
            position,
            group: shard.group,
            leader: shard.replicas.first().copied(),
            replicas: shard.replicas.clone(),
        })
    }

    pub(crate) fn map(&self) -> Option<Arc<IndexedMap>> {
        self.0.lock().seen.as_ref().map(|map| Arc::new(IndexedMap::new(ClusterMap::clone(map))))
    }
}

impl State {
    fn shard(&self, group: GroupId) -> shard::Shard {
        shard::Shard { group, partitioner: self.real.as_ref().unwrap().settings.partitioner }
    }

    /// Returns the one shard of these rows.
    fn shard_of_rows(&mut self, rows: &[&str]) -> Result<(GroupId, KeyRange), Error> {
        if self.seen.is_none() {
            return Err(Error::Unavailable("no map".into()));
        }
        let map = self.real.clone().unwrap();
        let position = |row: &str| partitioner::position(map.settings.partitioner, row);
        let (start, shard) = map.shard_at(position(rows[0])).unwrap();
        let key_range = map.key_range(start);
        if !rows.iter().all(|row| key_range.contains(position(row))) {
            return Err(self.wrong_shard());
        }
        Ok((shard.group, key_range))
    }

    /// Returns the error of a request that was made with an old map, and gives the gateway the current one.
    fn wrong_shard(&mut self) -> Error {
        self.seen = self.real.clone();
        Error::WrongShard { epoch: self.real.as_ref().unwrap().epoch }
    }

    fn check_fault(&self, group: GroupId) -> Result<(), Error> {
        self.faults.get(&group).cloned().map_or(Ok(()), Err)
    }

    /// Returns `None` if the shard does not have all of the key range.
    fn evaluate(&self, group: GroupId, key_range: KeyRange, query: &Query) -> Option<QueryResult> {
        query::evaluate(&self.groups[&group], self.shard(group), key_range, query, self.now).unwrap()
    }

    fn commit(&mut self, group: GroupId, Writes(writes): Writes) -> &Keys {
        let keys = self.groups.get_mut(&group).unwrap();
        for (key, value) in writes {
            match value {
                Some(value) => keys.insert(key, value),
                None => keys.remove(&key),
            };
        }
        keys
    }
}
