//! Names of all metrics, and the recorder that collects them. One recorder serves all nodes of a process;
//! `http` exposes it at `/metrics`.
//!
//! Not here: the code that records values. Invariants: every metric name is listed in [`METRICS`], and no
//! label has values that grow with the data: routes are counted by template, never by path.

use std::{io, sync::OnceLock, thread, time::Duration};

use metrics::Unit;
use metrics_exporter_prometheus::{BuildError, Matcher, PrometheusBuilder, PrometheusHandle};
use parking_lot::Mutex;

/// Requests answered, by `method`, `route` (template) and `status`.
pub const HTTP_REQUESTS_TOTAL: &str = "quoring_http_requests_total";
/// Time from receiving a request's head to sending the head of its response, by `method` and `route`.
pub const HTTP_REQUEST_SECONDS: &str = "quoring_http_request_seconds";
/// Requests in progress.
pub const HTTP_REQUESTS_IN_FLIGHT: &str = "quoring_http_requests_in_flight";
/// Open client connections, without those of other nodes.
pub const HTTP_CONNECTIONS_OPEN: &str = "quoring_http_connections_open";
/// Connections closed without a response because too many were open.
pub const HTTP_CONNECTIONS_REFUSED_TOTAL: &str = "quoring_http_connections_refused_total";
/// Memory of request bodies; small ones are not counted.
pub const HTTP_BODY_MEMORY_BYTES: &str = "quoring_http_body_memory_bytes";
/// Memory of responses that clients have not read yet; small ones are not counted.
pub const HTTP_ANSWER_MEMORY_BYTES: &str = "quoring_http_answer_memory_bytes";

/// Requests that took `slow_request` or longer.
pub const SLOW_REQUESTS_TOTAL: &str = "quoring_slow_requests_total";
/// Spans that did not reach the collector.
pub const SPANS_DROPPED_TOTAL: &str = "quoring_spans_dropped_total";
/// Failed attempts to write the audit log.
pub const AUDIT_FAILURES_TOTAL: &str = "quoring_audit_failures_total";

/// Log lines of this process that could not be written.
pub const LOG_LINES_DROPPED_TOTAL: &str = "quoring_log_lines_dropped_total";
/// Days until the TLS certificate of this node expires.
pub const TLS_CERTIFICATE_DAYS_LEFT: &str = "quoring_tls_certificate_days_left";

/// Raft groups on this node.
pub const RAFT_GROUPS: &str = "quoring_raft_groups";
/// Raft groups that this node leads.
pub const RAFT_GROUPS_LED: &str = "quoring_raft_groups_led";
/// Log entries that are committed but not yet applied on this node, over all groups.
pub const RAFT_UNAPPLIED_ENTRIES: &str = "quoring_raft_unapplied_entries";
/// Shards of the map that are still being split off another shard.
pub const SHARDS_SPLITTING: &str = "quoring_shards_splitting";
/// Shards led by this node whose time is ahead of the clocks.
pub const SHARDS_AHEAD: &str = "quoring_shards_ahead";
/// Shards of the whole cluster that were split off another shard, by this node's map.
pub const SHARDS_SPLIT: &str = "quoring_shards_split";
/// Time for which an answer was held back for a backup.
pub const HELD_ANSWER_SECONDS: &str = "quoring_held_answer_seconds";
/// States of shards that are pinned on this node.
pub const PINS: &str = "quoring_pins";
/// Epoch of this node's map.
pub const MAP_EPOCH: &str = "quoring_map_epoch";
/// 1 if the node is ready, else 0.
pub const READY: &str = "quoring_ready";
/// Appends to the log, over all groups.
pub const STORE_APPENDS_TOTAL: &str = "quoring_store_appends_total";
/// Entries appended to the log.
pub const STORE_ENTRIES_TOTAL: &str = "quoring_store_entries_total";
/// Bytes written to the log.
pub const STORE_LOG_BYTES_TOTAL: &str = "quoring_store_log_bytes_total";
/// Syncs of the log; fewer than appends when groups share them.
pub const STORE_SYNCS_TOTAL: &str = "quoring_store_syncs_total";
/// Time spent in syncs of the log.
pub const STORE_SYNC_MICROS_TOTAL: &str = "quoring_store_sync_microseconds_total";
/// Longest sync of the log.
pub const STORE_SYNC_MAX_SECONDS: &str = "quoring_store_sync_max_seconds";
/// Batches applied to the state machines.
pub const STORE_APPLIES_TOTAL: &str = "quoring_store_applies_total";
/// Snapshots received and installed.
pub const STORE_SNAPSHOTS_INSTALLED_TOTAL: &str = "quoring_store_snapshots_installed_total";
/// Shards created on this node by a split.
pub const STORE_FORKS_TOTAL: &str = "quoring_store_forks_total";
/// Memory used by the block cache.
pub const STORE_BLOCK_CACHE_BYTES: &str = "quoring_store_block_cache_bytes";
/// Key reads answered from a memtable.
pub const STORE_MEMTABLE_HITS_TOTAL: &str = "quoring_store_memtable_hits_total";
/// Key reads that had to look in files.
pub const STORE_MEMTABLE_MISSES_TOTAL: &str = "quoring_store_memtable_misses_total";
/// File blocks found in the block cache.
pub const STORE_BLOCK_CACHE_HITS_TOTAL: &str = "quoring_store_block_cache_hits_total";
/// File blocks that had to be read from disk.
pub const STORE_BLOCK_CACHE_MISSES_TOTAL: &str = "quoring_store_block_cache_misses_total";
/// Block cache hits divided by hits and misses.
pub const STORE_BLOCK_CACHE_HIT_RATIO: &str = "quoring_store_block_cache_hit_ratio";
/// Memory used by the memtables.
pub const STORE_MEMTABLE_BYTES: &str = "quoring_store_memtable_bytes";
/// Memory used by the newest log entries.
pub const STORE_LOG_TAIL_BYTES: &str = "quoring_store_log_tail_bytes";
/// Size of the retained log entries.
pub const STORE_LOG_HELD_BYTES: &str = "quoring_store_log_held_bytes";
/// Size of the log's files on disk.
pub const STORE_LOG_FILE_BYTES: &str = "quoring_store_log_file_bytes";
/// Free disk space beyond the reserve.
pub const STORE_ROOM_BYTES: &str = "quoring_store_room_bytes";
/// Size of the state machines' files on disk.
pub const STORE_DATA_FILE_BYTES: &str = "quoring_store_data_file_bytes";
/// Replicas that this coordinator found to differ from a majority.
pub const VERIFY_DIVERGED_TOTAL: &str = "quoring_verify_diverged_total";
/// Shards that were not consistent when they were last compared.
pub const VERIFY_UNSETTLED_SHARDS: &str = "quoring_verify_unsettled_shards";
/// Shards whose replicas differ without a majority.
pub const VERIFY_CONFLICTS: &str = "quoring_verify_conflicts";
/// 1 if the store is unreadable in part, or differs from other replicas, else 0.
pub const STORE_ROTTEN: &str = "quoring_store_rotten";
/// Groups that wait for their state from another replica.
pub const STORE_BARE_GROUPS: &str = "quoring_store_bare_groups";
/// Bytes of the state machines' files read by the scrubber to find unreadable parts.
pub const STORE_SCRUBBED_BYTES_TOTAL: &str = "quoring_store_scrubbed_bytes_total";
/// Completed scrubs of the state machines' files.
pub const STORE_SCRUBS_TOTAL: &str = "quoring_store_scrubs_total";

/// The type of a metric.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Only increases.
    Counter,
    /// Increases and decreases.
    Gauge,
    /// A distribution over [`LATENCY_BUCKETS_SECONDS`].
    Histogram,
}

/// The description of a metric.
#[derive(Debug, Clone, Copy)]
pub struct Metric {
    /// The name: `quoring_`, words, unit.
    pub name: &'static str,
    /// The type.
    pub kind: Kind,
    /// The unit of its values.
    pub unit: Unit,
    /// One sentence that `/metrics` shows.
    pub help: &'static str,
}

/// All metrics of the program.
pub const METRICS: &[Metric] = &[
    Metric {
        name: HTTP_REQUESTS_TOTAL,
        kind: Kind::Counter,
        unit: Unit::Count,
        help: "Requests answered, by method, route and status.",
    },
    Metric {
        name: HTTP_REQUEST_SECONDS,
        kind: Kind::Histogram,
        unit: Unit::Seconds,
        help: "Time from the head of a request to the head of its response, by method and route.",
    },
    Metric {
        name: HTTP_REQUESTS_IN_FLIGHT,
        kind: Kind::Gauge,
        unit: Unit::Count,
        help: "Requests in progress.",
    },
    Metric {
        name: HTTP_CONNECTIONS_OPEN,
        kind: Kind::Gauge,
        unit: Unit::Count,
        help: "Open client connections.",
    },
    Metric {
        name: HTTP_CONNECTIONS_REFUSED_TOTAL,
        kind: Kind::Counter,
        unit: Unit::Count,
        help: "Connections closed without a response because too many were open.",
    },
    Metric {
        name: SLOW_REQUESTS_TOTAL,
        kind: Kind::Counter,
        unit: Unit::Count,
        help: "Requests that took slow_request or longer.",
    },
    Metric {
        name: SPANS_DROPPED_TOTAL,
        kind: Kind::Counter,
        unit: Unit::Count,
        help: "Spans that did not reach the collector.",
    },
    Metric {
        name: AUDIT_FAILURES_TOTAL,
        kind: Kind::Counter,
        unit: Unit::Count,
        help: "Failed attempts to write the audit log.",
    },
    Metric {
        name: HTTP_BODY_MEMORY_BYTES,
        kind: Kind::Gauge,
        unit: Unit::Bytes,
        help: "Memory reserved for request bodies.",
    },
    Metric {
        name: HTTP_ANSWER_MEMORY_BYTES,
        kind: Kind::Gauge,
        unit: Unit::Bytes,
        help: "Memory of responses that clients have not read yet.",
    },
    Metric {
        name: LOG_LINES_DROPPED_TOTAL,
        kind: Kind::Counter,
        unit: Unit::Count,
        help: "Log lines of this process that could not be written.",
    },
    Metric {
        name: TLS_CERTIFICATE_DAYS_LEFT,
        kind: Kind::Gauge,
        unit: Unit::Count,
        help: "Days until this node's TLS certificate expires; absent without TLS.",
    },
    Metric { name: RAFT_GROUPS, kind: Kind::Gauge, unit: Unit::Count, help: "Raft groups on this node." },
    Metric {
        name: RAFT_GROUPS_LED,
        kind: Kind::Gauge,
        unit: Unit::Count,
        help: "Raft groups that this node leads.",
    },
    Metric {
        name: RAFT_UNAPPLIED_ENTRIES,
        kind: Kind::Gauge,
        unit: Unit::Count,
        help: "Log entries committed but not applied here yet.",
    },
    Metric {
        name: SHARDS_SPLIT,
        kind: Kind::Gauge,
        unit: Unit::Count,
        help: "Shards of the cluster that were created by a split, according to this node's map.",
    },
    Metric {
        name: SHARDS_SPLITTING,
        kind: Kind::Gauge,
        unit: Unit::Count,
        help: "Shards that are being created by a split and have no leader yet.",
    },
    Metric {
        name: SHARDS_AHEAD,
        kind: Kind::Gauge,
        unit: Unit::Count,
        help: "Shards led here whose time is more than a minute ahead of the clocks: should be 0.",
    },
    Metric {
        name: HELD_ANSWER_SECONDS,
        kind: Kind::Histogram,
        unit: Unit::Seconds,
        help: "Time for which an answer was held back while a backup marked all shards.",
    },
    Metric {
        name: PINS,
        kind: Kind::Gauge,
        unit: Unit::Count,
        help: "States of shards pinned on this node.",
    },
    Metric { name: MAP_EPOCH, kind: Kind::Gauge, unit: Unit::Count, help: "The epoch of this node's map." },
    Metric { name: READY, kind: Kind::Gauge, unit: Unit::Count, help: "1 if the node is ready, else 0." },
    Metric {
        name: STORE_APPENDS_TOTAL,
        kind: Kind::Counter,
        unit: Unit::Count,
        help: "Appends to the log, of all groups.",
    },
    Metric {
        name: STORE_ENTRIES_TOTAL,
        kind: Kind::Counter,
        unit: Unit::Count,
        help: "Entries appended to the log.",
    },
    Metric {
        name: STORE_LOG_BYTES_TOTAL,
        kind: Kind::Counter,
        unit: Unit::Bytes,
        help: "Bytes written to the log.",
    },
    Metric {
        name: STORE_SYNCS_TOTAL,
        kind: Kind::Counter,
        unit: Unit::Count,
        help: "Syncs of the log; fewer than appends if groups share them.",
    },
    Metric {
        name: STORE_SYNC_MICROS_TOTAL,
        kind: Kind::Counter,
        unit: Unit::Microseconds,
        help: "Time spent in syncs of the log.",
    },
    Metric {
        name: STORE_SYNC_MAX_SECONDS,
        kind: Kind::Gauge,
        unit: Unit::Seconds,
        help: "The longest sync of the log since the start.",
    },
    Metric {
        name: STORE_APPLIES_TOTAL,
        kind: Kind::Counter,
        unit: Unit::Count,
        help: "Batches applied to the state machines.",
    },
    Metric {
        name: STORE_SNAPSHOTS_INSTALLED_TOTAL,
        kind: Kind::Counter,
        unit: Unit::Count,
        help: "Snapshots received and installed.",
    },
    Metric {
        name: STORE_FORKS_TOTAL,
        kind: Kind::Counter,
        unit: Unit::Count,
        help: "Shards created here by a split, without a copy.",
    },
    Metric {
        name: STORE_BLOCK_CACHE_BYTES,
        kind: Kind::Gauge,
        unit: Unit::Bytes,
        help: "Memory of the block cache.",
    },
    Metric {
        name: STORE_MEMTABLE_HITS_TOTAL,
        kind: Kind::Counter,
        unit: Unit::Count,
        help: "Key reads answered by a memtable.",
    },
    Metric {
        name: STORE_MEMTABLE_MISSES_TOTAL,
        kind: Kind::Counter,
        unit: Unit::Count,
        help: "Key reads answered by files.",
    },
    Metric {
        name: STORE_BLOCK_CACHE_HITS_TOTAL,
        kind: Kind::Counter,
        unit: Unit::Count,
        help: "Blocks found in the block cache.",
    },
    Metric {
        name: STORE_BLOCK_CACHE_MISSES_TOTAL,
        kind: Kind::Counter,
        unit: Unit::Count,
        help: "Blocks that had to be read from files.",
    },
    Metric {
        name: STORE_BLOCK_CACHE_HIT_RATIO,
        kind: Kind::Gauge,
        unit: Unit::Count,
        help: "Share of the blocks that were found in the block cache, since the start.",
    },
    Metric {
        name: STORE_MEMTABLE_BYTES,
        kind: Kind::Gauge,
        unit: Unit::Bytes,
        help: "Memory of the memtables.",
    },
    Metric {
        name: STORE_LOG_TAIL_BYTES,
        kind: Kind::Gauge,
        unit: Unit::Bytes,
        help: "Memory of the newest log entries.",
    },
    Metric {
        name: STORE_LOG_HELD_BYTES,
        kind: Kind::Gauge,
        unit: Unit::Bytes,
        help: "Log entries retained for the state since its last flush, and for lagging members.",
    },
    Metric {
        name: STORE_LOG_FILE_BYTES,
        kind: Kind::Gauge,
        unit: Unit::Bytes,
        help: "Files of the log on disk.",
    },
    Metric {
        name: STORE_ROOM_BYTES,
        kind: Kind::Gauge,
        unit: Unit::Bytes,
        help: "Free disk space beyond the reserve; at 0, writes that need more space are refused.",
    },
    Metric {
        name: STORE_DATA_FILE_BYTES,
        kind: Kind::Gauge,
        unit: Unit::Bytes,
        help: "Files of the state machines on disk.",
    },
    Metric {
        name: VERIFY_DIVERGED_TOTAL,
        kind: Kind::Counter,
        unit: Unit::Count,
        help: "Replicas that this coordinator found to differ from a majority.",
    },
    Metric {
        name: VERIFY_UNSETTLED_SHARDS,
        kind: Kind::Gauge,
        unit: Unit::Count,
        help: "Shards that were not consistent when they were last compared.",
    },
    Metric {
        name: VERIFY_CONFLICTS,
        kind: Kind::Gauge,
        unit: Unit::Count,
        help: "Shards whose replicas differ without a majority.",
    },
    Metric {
        name: STORE_ROTTEN,
        kind: Kind::Gauge,
        unit: Unit::Count,
        help: "1 if the store is unreadable in part, or differs from other replicas.",
    },
    Metric {
        name: STORE_BARE_GROUPS,
        kind: Kind::Gauge,
        unit: Unit::Count,
        help: "Groups that wait for their state from another replica.",
    },
    Metric {
        name: STORE_SCRUBBED_BYTES_TOTAL,
        kind: Kind::Counter,
        unit: Unit::Bytes,
        help: "Bytes of the state machines scrubbed to find corruption.",
    },
    Metric {
        name: STORE_SCRUBS_TOTAL,
        kind: Kind::Counter,
        unit: Unit::Count,
        help: "Complete scrubs of the state machines.",
    },
];

/// Upper bounds of the latency histograms' buckets, in seconds: dense around the latency of a write on a
/// local network, up to the longest time that a request may take.
pub const LATENCY_BUCKETS_SECONDS: &[f64] = &[
    0.000_1, 0.000_25, 0.000_5, 0.001, 0.002, 0.003, 0.005, 0.007_5, 0.01, 0.015, 0.025, 0.05, 0.1, 0.25,
    0.5, 1.0, 2.5, 5.0, 10.0,
];

/// Interval at which histogram samples are folded into buckets. Until then each sample takes 8 bytes of
/// memory.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(5);

/// Why the recorder could not be installed.
#[derive(Debug, thiserror::Error)]
pub enum InstallError {
    /// Another recorder is already installed, or the buckets are invalid.
    #[error("install the metrics recorder: {0}")]
    Build(#[from] BuildError),
    /// The thread that folds samples could not be started.
    #[error("start the metrics upkeep thread: {0}")]
    Thread(#[from] io::Error),
}

/// Installs the process's recorder and describes [`METRICS`]. Further calls return the same recorder.
pub fn install() -> Result<PrometheusHandle, InstallError> {
    static INSTALLED: OnceLock<PrometheusHandle> = OnceLock::new();
    static INSTALLING: Mutex<()> = Mutex::new(());

    let _one_at_a_time = INSTALLING.lock();
    if let Some(handle) = INSTALLED.get() {
        return Ok(handle.clone());
    }
    let handle = PrometheusBuilder::new()
        .set_buckets_for_metric(Matcher::Suffix("_seconds".into()), LATENCY_BUCKETS_SECONDS)?
        .install_recorder()?;
    for metric in METRICS {
        match metric.kind {
            Kind::Counter => metrics::describe_counter!(metric.name, metric.unit, metric.help),
            Kind::Gauge => metrics::describe_gauge!(metric.name, metric.unit, metric.help),
            Kind::Histogram => metrics::describe_histogram!(metric.name, metric.unit, metric.help),
        }
    }
    let upkeep = handle.clone();
    thread::Builder::new().name("metrics-upkeep".into()).spawn(move || {
        loop {
            // Nothing unparks this thread, so it sleeps for the interval; spurious wake-ups do no harm.
            thread::park_timeout(UPKEEP_INTERVAL);
            upkeep.run_upkeep();
        }
    })?;
    Ok(INSTALLED.get_or_init(|| handle).clone())
}

#[cfg(test)]
#[path = "metrics_test.rs"]
mod tests;
