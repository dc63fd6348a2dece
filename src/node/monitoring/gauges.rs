//! The metrics that are read at each scrape, from state that exists anyway.

use std::time::Duration;

use metrics::{counter, gauge};
use quoring_api::ids::{GroupId, NodeId};
use quoring_core::{
    coordinator::{observed::Observed, plan::is_moving, status::single_points::Voters},
    quorum::{fitness::Lacks, is_majority},
    ring::map::ClusterMap,
    shard::changes,
};
use raft_store::Store;

use super::{backups, oversize};
use crate::{
    cluster::{
        replica::{self, ShardReplica},
        router::watch::Watchable as _,
    },
    node::{
        certificates,
        coordinator::{group::with_observed, verifier},
        peers::fitness::Knowledge,
        roles::Roles,
        state::Node,
        worker,
    },
    runtime::{memory::budgets, metrics as name, tls::Tls},
};

/// Sets all of them.
pub(in crate::node) fn update(roles: &Roles, tls: Option<&Tls>) {
    let node = &roles.node;
    gauge!(name::MAP_EPOCH).set(node.epoch().0 as f64);
    gauge!(name::READY).set(f64::from(roles.ready().is_ok()));
    gauge!(name::CLOCK_WRONG).set(f64::from(node.host.clock().problem().is_some()));
    gauge!(name::RESTART_BLOCKED).set(f64::from(node.start_check.obstacle().is_some()));
    if let Some(tls) = tls {
        gauge!(name::TLS_CERTIFICATE_DAYS_LEFT).set(certificates::days_left(tls) as f64);
    }
    if let Some(coordinator) = &roles.coordinator {
        verifier::update_gauges(coordinator);
        backups::update_gauges(roles);
        let lacks = Knowledge::of(node).lacks;
        update_cluster(with_observed(coordinator, |map, observed| Census::of(map, observed, &lacks)));
    }
    super::standby::update_gauges(roles);
    gauge!(name::SHARDS_UNSPLITTABLE).set(oversize::count(roles) as f64);
    update_groups(node);
    update_store(node.host.store());
}

/// The counts of the whole cluster, which only the coordinators' leader has.
#[derive(Default)]
struct Census {
    workers: usize,
    inactive: usize,
    shards: usize,
    unavailable: usize,
    under_replicated: usize,
    shards_at_risk: usize,
    are_coordinators_at_risk: bool,
    moves: usize,
    move_bytes: u64,
    move_lag: u64,
}

impl Census {
    fn of(map: &ClusterMap, observed: &Observed, lacks: &Lacks) -> Self {
        let lives =
            |node: &&NodeId| observed.workers.get(node).is_some_and(|worker| worker.alive || worker.unknown);
        let staying = map.workers.values().filter(|worker| !worker.draining).count();
        let copies = staying.min(map.settings.replication as usize);
        let inactive = map.workers.keys().filter(|node| !lives(node)).count();
        let mut census =
            Self { workers: map.workers.len(), inactive, shards: map.shards.len(), ..Self::default() };
        for shard in map.shards.values() {
            let report = observed.shards.get(&shard.group).filter(|report| report.leader.is_some());
            let voters = report.map_or(&shard.replicas, |report| &report.voters);
            let live = lacks.sort(&Voters::new(shard.group, voters.clone(), |node| lives(&node))).up.len();
            census.unavailable += usize::from(report.is_none() || !is_majority(live, voters.len()));
            census.under_replicated += usize::from(live < copies);
            if let Some(report) = report.filter(|report| is_moving(shard, report)) {
                let added = shard.replicas.iter().filter(|node| !voters.contains(node)).count();
                census.moves += 1;
                census.move_bytes += report.bytes.unwrap_or(0) * added as u64;
                census.move_lag += report.behind.unwrap_or(0);
            }
        }
        for voters in Voters::observed(map, observed).iter().filter(|it| lacks.sort(it).is_at_risk()) {
            match voters.group {
                GroupId::COORDINATOR => census.are_coordinators_at_risk = true,
                _ => census.shards_at_risk += 1,
            }
        }
        census
    }
}

/// A former leader sets zeros, as a gauge cannot be taken back.
fn update_cluster(census: Option<Census>) {
    gauge!(name::CLUSTER_LEADER).set(f64::from(census.is_some()));
    let census = census.unwrap_or_default();
    gauge!(name::CLUSTER_WORKERS).set(census.workers as f64);
    gauge!(name::CLUSTER_WORKERS_INACTIVE).set(census.inactive as f64);
    gauge!(name::CLUSTER_SHARDS).set(census.shards as f64);
    gauge!(name::CLUSTER_SHARDS_UNAVAILABLE).set(census.unavailable as f64);
    gauge!(name::CLUSTER_SHARDS_UNDER_REPLICATED).set(census.under_replicated as f64);
    gauge!(name::CLUSTER_SHARDS_AT_RISK).set(census.shards_at_risk as f64);
    gauge!(name::CLUSTER_COORDINATORS_AT_RISK).set(f64::from(census.are_coordinators_at_risk));
    gauge!(name::CLUSTER_MOVES).set(census.moves as f64);
    gauge!(name::CLUSTER_MOVE_BYTES).set(census.move_bytes as f64);
    gauge!(name::CLUSTER_MOVE_LAG_ENTRIES).set(census.move_lag as f64);
}

fn update_groups(node: &Node) {
    let groups = node.host.all();
    let mut behind = 0;
    for group in &groups {
        let status = group.status();
        behind += status.commit.saturating_sub(status.applied);
    }
    gauge!(name::RAFT_GROUPS).set(groups.len() as f64);
    gauge!(name::RAFT_GROUPS_LED).set(groups.iter().filter(|group| group.is_leader()).count() as f64);
    gauge!(name::RAFT_UNAPPLIED_ENTRIES).set(behind as f64);
    let led = || groups.iter().filter(|group| group.is_leader());
    let led_shards = || led().cloned().filter_map(ShardReplica::of);
    let ahead = led_shards().filter(|shard| shard.time_ahead_ms() > 0);
    gauge!(name::SHARDS_AHEAD).set(ahead.count() as f64);
    gauge!(name::SHARDS_INDEXING).set(worker::jobs::names::incomplete(node).len() as f64);
    if let Some(map) = node.router.map() {
        let split = || map.shards.values().filter(|shard| shard.parent.is_some());
        gauge!(name::SHARDS_SPLIT).set(split().count() as f64);
        gauge!(name::SHARDS_SPLITTING).set(split().filter(|shard| !shard.initialized).count() as f64);
    }
    let logs =
        led_shards().filter_map(|shard| changes::usage(&shard.applied_view().ok()?, shard.any_shard()).ok());
    let (bytes, tables) =
        logs.fold((0, 0), |(bytes, tables), log| (bytes + log.bytes, log.tables.max(tables)));
    gauge!(name::CHANGE_LOG_BYTES).set(bytes as f64);
    gauge!(name::WATCHED_TABLES).set(tables);
    gauge!(name::WATCH_FEEDS).set(node.router.feeds().loops() as f64);
    gauge!(name::WATCH_CACHE_BYTES).set(node.router.feeds().cached_bytes() as f64);
    gauge!(name::MEMORY_LIMIT_BYTES).set(budgets::node_memory_bytes() as f64);
    gauge!(name::LEASES_UNREAPED).increment(0.0);
    gauge!(name::JOBS_FAILING).increment(0.0);
    gauge!(name::PINS).set(node.pins().count() as f64);

    let readings: Vec<_> = led().map(|group| replica::reading(group)).collect();
    let lag = readings.iter().filter_map(|reading| reading.lag).max();
    gauge!(name::RAFT_REPLICA_LAG_ENTRIES).set(lag.unwrap_or(0) as f64);
    let sending = readings.iter().filter(|reading| reading.sent_bytes.is_some());
    gauge!(name::SNAPSHOTS_SENDING).set(sending.count() as f64);
    let usages = led_shards().filter_map(|shard| shard.idempotency_usage());
    let fullest = usages.max_by(|a, b| a.fill.total_cmp(&b.fill)).unwrap_or_default();
    gauge!(name::IDEMPOTENCY_FILL_RATIO).set(fullest.fill);
    gauge!(name::IDEMPOTENCY_OLDEST_SECONDS).set(Duration::from_millis(fullest.oldest_ms));
}

fn update_store(store: &Store) {
    let stats = store.stats();
    counter!(name::STORE_APPENDS_TOTAL).absolute(stats.appends_total);
    counter!(name::STORE_ENTRIES_TOTAL).absolute(stats.entries_total);
    counter!(name::STORE_LOG_BYTES_TOTAL).absolute(stats.log_bytes_total);
    counter!(name::STORE_SYNCS_TOTAL).absolute(stats.syncs_total);
    counter!(name::STORE_SYNC_MICROS_TOTAL).absolute(stats.sync_us_total);
    gauge!(name::STORE_SYNC_PENDING_SECONDS)
        .set(store.sync_pending_since().map_or(Duration::ZERO, |since| since.elapsed()));
    gauge!(name::STORE_SYNC_MAX_SECONDS).set(Duration::from_micros(stats.sync_us_max));
    counter!(name::STORE_APPLIES_TOTAL).absolute(stats.applies_total);
    counter!(name::STORE_SNAPSHOTS_INSTALLED_TOTAL).absolute(stats.installs_total);
    counter!(name::STORE_FORKS_TOTAL).absolute(stats.forks_total);
    gauge!(name::STORE_BLOCK_CACHE_BYTES).set(stats.block_cache_bytes as f64);
    counter!(name::STORE_MEMTABLE_HITS_TOTAL).absolute(stats.memtable_hits_total);
    counter!(name::STORE_MEMTABLE_MISSES_TOTAL).absolute(stats.memtable_misses_total);
    let (hits, misses) = (stats.block_cache_hits_total, stats.block_cache_misses_total);
    counter!(name::STORE_BLOCK_CACHE_HITS_TOTAL).absolute(hits);
    counter!(name::STORE_BLOCK_CACHE_MISSES_TOTAL).absolute(misses);
    // Before the first read nothing has missed.
    let ratio = if hits + misses == 0 { 1.0 } else { hits as f64 / (hits + misses) as f64 };
    gauge!(name::STORE_BLOCK_CACHE_HIT_RATIO).set(ratio);
    gauge!(name::STORE_MEMTABLE_BYTES).set((stats.log_memtable_bytes + stats.data_memtable_bytes) as f64);
    gauge!(name::STORE_LOG_TAIL_BYTES).set(stats.log_tail_bytes as f64);
    gauge!(name::STORE_LOG_HELD_BYTES).set(stats.log_held_bytes as f64);
    gauge!(name::STORE_LOG_FILE_BYTES).set(stats.log_file_bytes as f64);
    gauge!(name::STORE_ROTTEN).set(f64::from(store.is_corrupted()));
    gauge!(name::STORE_BARE_GROUPS).set(store.groups_needing_snapshot().len() as f64);
    gauge!(name::STORE_ROOM_BYTES).set(store.available_bytes() as f64);
    gauge!(name::STORE_DATA_FILE_BYTES).set(stats.data_file_bytes as f64);
}
