//! A cluster in memory, one step at a time: shards with versions, conditions, expiry and idempotency
//! records, behind the router's methods. It responds as the contract says, and can be told to fail.

mod cluster;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use parking_lot::Mutex;
use quoring_api::{
    command::{
        Action, Cell, Command, Condition, Missing, OpResult, Query, QueryResult, Reply, Scan, ScannedRow,
        Timestamp, Version, Write, WriteResult,
    },
    error::Error,
    ids::{ClusterId, Epoch, GroupId, NodeId, Position, StoreId, WorkerId},
};
use quoring_core::{
    config::{Partitioner, Settings},
    ring::map::{ClusterMap, IndexedMap, Shard, Worker},
};
use tokio::time::Instant;
use uuid::Uuid;
use xxhash_rust::xxh3::xxh3_64;

use crate::{
    cluster::router::{Consistency, QueryResponse, RowLocation, Target},
    runtime::clock::Clock,
};

/// The initial time of the model's clock: 2026-01-01T00:00:00Z.
pub(crate) const START: Timestamp = Timestamp(1_767_225_600_000);

/// The age that the model gives for its stale responses, in milliseconds.
pub(crate) const STALENESS_MS: u64 = 42;

/// A larger row is too large to be read at once.
const MAX_ROW_BYTES: usize = 256 << 10;

type RowKey = (u64, String);

#[derive(Default)]
struct Group {
    version: Version,
    /// Cells by table, position and name of the row, and column.
    cells: BTreeMap<String, BTreeMap<RowKey, BTreeMap<String, Cell>>>,
    idempotency_records: BTreeMap<u128, (u128, Reply)>,
}

struct State {
    /// The map as the gateway sees it.
    seen: Option<Arc<ClusterMap>>,
    /// The current map; the gateway sees it once a shard has told it that its own is old.
    real: Option<Arc<ClusterMap>>,
    groups: BTreeMap<GroupId, Group>,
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
        let map = Arc::new(map(partitioner, starts, 1));
        let groups = map.shards.values().map(|shard| (shard.group, Group::default())).collect();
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
        let old = map.shards.range(..Position(at)).next_back().unwrap().1.clone();
        let group = GroupId(100 + map.shards.len() as u64);
        map.shards.insert(Position(at), Shard { group, ..old.clone() });
        let from = state.groups.get_mut(&old.group).unwrap();
        let mut upper = Group {
            version: from.version,
            idempotency_records: from.idempotency_records.clone(),
            ..Group::default()
        };
        for (table, rows) in &mut from.cells {
            upper.cells.insert(table.clone(), rows.split_off(&(at, String::new())));
        }
        state.groups.insert(group, upper);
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
        let group = state.group_of_rows(&rows)?;
        let now = state.now;
        let row_key = |row: &str| (position(state.partitioner(), row), row.to_owned());
        let row_keys: Vec<_> = rows.iter().map(|row| row_key(row)).collect();
        let group = state.groups.get_mut(&group).unwrap();
        if let Some(idempotency_key) = &command.idempotency_key
            && let Some((fingerprint, reply)) = group.idempotency_records.get(&idempotency_key.key)
        {
            return Ok(if *fingerprint == idempotency_key.fingerprint {
                reply.clone()
            } else {
                Reply::KeyReused
            });
        }
        let written = command
            .writes
            .iter()
            .zip(row_keys)
            .map(|(write, row_key)| group.apply(write, row_key, now))
            .collect();
        let reply = Reply::Done(written);
        if let Some(idempotency_key) = command.idempotency_key {
            group
                .idempotency_records
                .insert(idempotency_key.key, (idempotency_key.fingerprint, reply.clone()));
        }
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
        let group = match target {
            Target::Row(row) => state.group_of_rows(&[row])?,
            Target::Shard(group, _) => {
                // A shard that was split refuses requests made with an older map.
                if state.seen.as_ref().map(|map| map.epoch) != state.real.as_ref().map(|map| map.epoch) {
                    state.seen = state.real.clone();
                    return Err(Error::WrongShard { epoch: Epoch(9) });
                }
                group
            }
        };
        if let Some(error) = state.faults.get(&group) {
            return Err(error.clone());
        }
        let as_of = self.1.moment().before(STALENESS_MS).filter(|_| consistency == Consistency::Stale);
        let (now, partitioner) = (state.now, state.partitioner());
        Ok(QueryResponse { result: state.groups[&group].evaluate(query, partitioner, now), as_of })
    }

    pub(crate) async fn table_exists(&self, table: &str, _: Instant) -> Result<bool, Error> {
        let state = self.0.lock();
        if let Some(error) = state.faults.values().next() {
            return Err(error.clone());
        }
        let now = state.now;
        Ok(state.groups.values().any(|group| group.rows(table, now).next().is_some()))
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
        let position = Position(position(map.settings.partitioner, row));
        let (_, shard) = map.shards.range(..=position).next_back()?;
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
    fn partitioner(&self) -> Partitioner {
        self.real.as_ref().unwrap().settings.partitioner
    }

    /// Returns the one shard of these rows, if it answers.
    fn group_of_rows(&mut self, rows: &[&str]) -> Result<GroupId, Error> {
        if self.seen.is_none() {
            return Err(Error::Unavailable("no map".into()));
        }
        let map = self.real.clone().unwrap();
        let group = |row: &&str| {
            let position = Position(position(map.settings.partitioner, row));
            map.shards.range(..=position).next_back().unwrap().1.group
        };
        let groups: BTreeSet<_> = rows.iter().map(group).collect();
        let (Some(group), 1) = (groups.first().copied(), groups.len()) else {
            self.seen = self.real.clone();
            return Err(Error::WrongShard { epoch: map.epoch });
        };
        self.faults.get(&group).map_or(Ok(group), |error| Err(error.clone()))
    }
}

impl Group {
    fn cell(&self, table: &str, row_key: &RowKey, column: &str, now: Timestamp) -> Option<&Cell> {
        self.cells.get(table)?.get(row_key)?.get(column).filter(|cell| is_live(cell, now))
    }

    /// Returns the rows of a table that have a live cell, in ring order.
    fn rows<'a>(
        &'a self,
        table: &str,
        now: Timestamp,
    ) -> impl Iterator<Item = (&'a RowKey, Vec<(String, Cell)>)> + use<'a> {
        self.cells.get(table).into_iter().flatten().filter_map(move |(row_key, columns)| {
            let living: Vec<_> = columns
                .iter()
                .filter(|(_, cell)| is_live(cell, now))
                .map(|(n, c)| (n.clone(), c.clone()))
                .collect();
            (!living.is_empty()).then_some((row_key, living))
        })
    }

    fn apply(&mut self, write: &Write, row_key: RowKey, now: Timestamp) -> WriteResult {
        for (index, op) in write.ops.iter().enumerate() {
            let current = match &op.action {
                Action::Get { column }
                | Action::Put { column, .. }
                | Action::Delete { column }
                | Action::Touch { column, .. } => {
                    self.cell(&op.table, &row_key, column, now).map(|cell| cell.version)
                }
                Action::DeleteRow | Action::LimitGrowth { .. } => None,
            };
            let holds = match &op.condition {
                Condition::Always => true,
                Condition::Exists => current.is_some(),
                Condition::Absent => current.is_none(),
                Condition::VersionIn(versions) => current.is_some_and(|version| versions.contains(&version)),
                Condition::VersionNotIn(versions) => {
                    !current.is_some_and(|version| versions.contains(&version))
                }
            };
            if !holds {
                return WriteResult::Failed { op: index as u32, current };
            }
        }
        let gets: Vec<_> = write
            .ops
            .iter()
            .map(|op| match &op.action {
                Action::Get { column } => self.cell(&op.table, &row_key, column, now).cloned(),
                _ => None,
            })
            .collect();
        self.version += 1;
        let version = self.version;
        let mut results = Vec::new();
        for (op, got) in write.ops.iter().zip(gets) {
            let columns = self.cells.entry(op.table.clone()).or_default().entry(row_key.clone()).or_default();
            results.push(match &op.action {
                Action::LimitGrowth { .. } => unreachable!("the model has no quotas"),
                Action::Get { .. } => OpResult::Got(got),
                Action::Put { column, value } => {
                    let cell = Cell {
                        version,
                        written_at: now,
                        expires_at: value.ttl_ms.map(|ttl_ms| Timestamp(now.0 + ttl_ms)),
                        content_type: value.content_type.clone(),
                        bytes: value.bytes.clone(),
                    };
                    columns.insert(column.clone(), cell);
                    OpResult::Put
                }
                Action::Delete { column } => {
                    let removed = columns.remove(column).filter(|cell| is_live(cell, now));
                    OpResult::Deleted(u64::from(removed.is_some()))
                }
                Action::DeleteRow => {
                    let removed = std::mem::take(columns);
                    OpResult::Deleted(removed.values().filter(|cell| is_live(cell, now)).count() as u64)
                }
                Action::Touch { column, ttl_ms } => {
                    let cell = columns.get_mut(column).filter(|cell| is_live(cell, now));
                    OpResult::Touched(cell.map(|cell| {
                        cell.expires_at = ttl_ms.map(|ttl_ms| Timestamp(now.0 + ttl_ms));
                        cell.version
                    }))
                }
            });
        }
        WriteResult::Applied { version, results }
    }

    fn evaluate(&self, query: Query, partitioner: Partitioner, now: Timestamp) -> QueryResult {
        let row_of = |table: &str, row: &str| {
            let row_key = (position(partitioner, row), row.to_owned());
            self.rows(table, now).find(|(found, _)| **found == row_key).map(|(_, columns)| columns)
        };
        let has_table = |table: &str| self.rows(table, now).next().is_some();
        match query {
            Query::Cell { table, row, column } => match row_of(&table, &row) {
                Some(columns) => match columns.into_iter().find(|(name, _)| *name == column) {
                    Some((_, cell)) => QueryResult::Cell(cell),
                    None => QueryResult::Missing(Missing::Column),
                },
                None if has_table(&table) => QueryResult::Missing(Missing::Row),
                None => QueryResult::Missing(Missing::Table),
            },
            Query::Row { table, row } => match row_of(&table, &row) {
                Some(columns) if size(&columns) > MAX_ROW_BYTES => QueryResult::TooLarge,
                Some(columns) => QueryResult::Row(columns),
                None if has_table(&table) => QueryResult::Missing(Missing::Row),
                None => QueryResult::Missing(Missing::Table),
            },
            Query::HasTable { table } => QueryResult::HasTable(has_table(&table)),
            Query::Tables { after, limit } => {
                let behind = |name: &&String| after.as_ref().is_none_or(|after| *name > after);
                let names = self.cells.keys().filter(behind).filter(|name| has_table(name));
                QueryResult::Tables(names.take(limit as usize).cloned().collect())
            }
            Query::Scan(scan) => self.scan(&scan, now),
            Query::Usage { .. } => QueryResult::Usage(Default::default()),
            Query::Columns(page) => match row_of(&page.table, &page.row) {
                Some(mut columns) => {
                    columns.retain(|(name, _)| page.after.as_ref().is_none_or(|after| name > after));
                    let more = columns.len() > page.limit as usize;
                    columns.truncate(page.limit as usize);
                    let next = columns.last().filter(|_| more).map(|(name, _)| name.clone());
                    QueryResult::Columns { columns, next }
                }
                None => QueryResult::Missing(Missing::Row),
            },
        }
    }

    fn scan(&self, scan: &Scan, now: Timestamp) -> QueryResult {
        let mut rows = Vec::new();
        let mut bytes = 0;
        for (row_key, mut columns) in self.rows(&scan.table, now) {
            let row = &row_key.1;
            let wanted = row.starts_with(&scan.prefix)
                && scan.from.as_ref().is_none_or(|from| row >= from)
                && scan.to.as_ref().is_none_or(|to| row < to)
                && scan.after.as_ref().is_none_or(|after| row_key > after);
            columns.retain(|(name, _)| scan.column.as_ref().is_none_or(|column| name == column));
            if !wanted || columns.is_empty() {
                continue;
            }
            if rows.len() == scan.limit as usize || bytes > scan.max_bytes as usize {
                let next = rows.last().map(|row: &ScannedRow| (row.position, row.row.clone()));
                return QueryResult::Rows { rows, next };
            }
            let too_large = size(&columns) > MAX_ROW_BYTES;
            if too_large {
                columns.clear();
            }
            bytes += size(&columns);
            rows.push(ScannedRow { position: row_key.0, row: row.clone(), columns, too_large });
        }
        QueryResult::Rows { rows, next: None }
    }
}

fn size(columns: &[(String, Cell)]) -> usize {
    columns.iter().map(|(_, cell)| cell.bytes.len()).sum()
}

fn is_live(cell: &Cell, now: Timestamp) -> bool {
    cell.expires_at.is_none_or(|at| now < at)
}

fn position(partitioner: Partitioner, row: &str) -> u64 {
    if partitioner != Partitioner::Ordered {
        return xxh3_64(row.as_bytes());
    }
    let mut first = [0; 8];
    let count = row.len().min(8);
    first[..count].copy_from_slice(&row.as_bytes()[..count]);
    u64::from_be_bytes(first)
}

fn map(partitioner: Partitioner, starts: &[u64], first_group: u64) -> ClusterMap {
    let worker = |index: u64| Worker {
        id: format!("worker{index}").parse().unwrap(),
        addr: format!("node-{index}:{}", 8000 + index),
        store: StoreId(Uuid::nil()),
        zone: None,
        draining: false,
    };
    let shard = |index: usize| Shard {
        group: GroupId(first_group + index as u64),
        replicas: vec![NodeId(4), NodeId(5), NodeId(6)],
        initialized: true,
        parent: None,
        outgoing: Vec::new(),
    };
    ClusterMap {
        restore: None,
        auth: Default::default(),
        given_up: [].into(),
        settings_revision: 1,
        epoch: Epoch(1),
        cluster: ClusterId(Uuid::nil()),
        settings: Settings {
            name: "model".into(),
            replication: 3,
            shards: starts.len() as u32,
            partitioner,
            request_timeout_ms: 5_000,
            max_value_bytes: 64 << 10,
            split_size_bytes: 0,
            ..Settings::default()
        },
        coordinators: BTreeMap::new(),
        workers: (4..7).map(|index| (NodeId(index), worker(index))).collect(),
        shards: starts.iter().enumerate().map(|(index, start)| (Position(*start), shard(index))).collect(),
    }
}
