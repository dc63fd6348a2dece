//! The table of all metrics. `tests/tidy` compares it with `docs/reference/metrics.md`.

/// The type of a metric.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Only increases.
    Counter,
    /// Increases and decreases.
    Gauge,
    /// A distribution of times.
    Histogram,
}

/// The description of a metric.
#[derive(Debug, Clone, Copy)]
pub struct Metric {
    /// The name: `quoring_`, words, unit.
    pub name: &'static str,
    /// The type.
    pub kind: Kind,
    /// One sentence that `/metrics` shows.
    pub help: &'static str,
}

/// Declares a constant with the name of each metric, and their list.
macro_rules! table {
    ($($kind:ident $constant:ident = $name:literal $help:literal;)*) => {
        $(#[doc = $help] pub const $constant: &str = $name;)*

        /// All metrics of the program.
        pub const METRICS: &[Metric] = &[$(Metric { name: $name, kind: Kind::$kind, help: $help }),*];
    };
}

table! {
    Counter HTTP_REQUESTS_TOTAL = "quoring_http_requests_total"
        "Requests answered, by method, route and status.";
    Histogram HTTP_REQUEST_SECONDS = "quoring_http_request_seconds"
        "Time from a request's headers to its response's headers, by method and route.";
    Gauge HTTP_REQUESTS_IN_FLIGHT = "quoring_http_requests_in_flight"
        "Requests in progress.";
    Gauge HTTP_CONNECTIONS_OPEN = "quoring_http_connections_open"
        "Open client connections.";
    Counter HTTP_CONNECTIONS_REFUSED_TOTAL = "quoring_http_connections_refused_total"
        "Connections closed without a response because too many were open.";
    Gauge HTTP_BODY_MEMORY_BYTES = "quoring_http_body_memory_bytes"
        "Memory reserved for request bodies.";
    Gauge HTTP_ANSWER_MEMORY_BYTES = "quoring_http_answer_memory_bytes"
        "Memory of responses that clients have not read yet.";
    Counter SLOW_REQUESTS_TOTAL = "quoring_slow_requests_total"
        "Requests that took slow_request or longer.";
    Counter SPANS_DROPPED_TOTAL = "quoring_spans_dropped_total"
        "Spans that did not reach the collector.";
    Histogram FORWARD_SECONDS = "quoring_forward_seconds"
        "Time from forwarding a request to another node until its reply, by kind.";

    Gauge RAFT_GROUPS = "quoring_raft_groups"
        "Raft groups on this node.";
    Gauge RAFT_GROUPS_LED = "quoring_raft_groups_led"
        "Raft groups that this node leads.";
    Gauge RAFT_UNAPPLIED_ENTRIES = "quoring_raft_unapplied_entries"
        "Log entries committed but not applied here yet.";
    Histogram RAFT_QUEUE_SECONDS = "quoring_raft_queue_seconds"
        "Time for which the oldest command of an entry waited to be proposed.";
    Histogram RAFT_COMMIT_SECONDS = "quoring_raft_commit_seconds"
        "Time from the proposal of an entry until it is committed, and applied at the leader.";
    Counter RAFT_LEADER_CHANGES_TOTAL = "quoring_raft_leader_changes_total"
        "Changes of the leader that the replicas on this node have seen.";
    Counter RAFT_ELECTIONS_TOTAL = "quoring_raft_elections_total"
        "Elections started here, without those of leadership transfers.";
    Counter RAFT_ELECTIONS_LOST_TOTAL = "quoring_raft_elections_lost_total"
        "Elections started here that this node gave up or had to repeat.";
    Counter RAFT_PRE_VOTES_LOST_TOTAL = "quoring_raft_pre_votes_lost_total"
        "Campaigns that found no majority, and started no election.";
    Gauge RAFT_REPLICA_LAG_ENTRIES = "quoring_raft_replica_lag_entries"
        "The most committed entries that a voter lacks, in the groups that this node leads.";
    Gauge SNAPSHOTS_SENDING = "quoring_snapshots_sending"
        "Groups that are sending a snapshot from this node.";
    Counter SNAPSHOT_SENT_BYTES_TOTAL = "quoring_snapshot_sent_bytes_total"
        "Bytes of snapshots that other replicas have taken.";
    Counter SNAPSHOT_RECEIVED_BYTES_TOTAL = "quoring_snapshot_received_bytes_total"
        "Bytes of snapshots received from leaders.";
    Counter SNAPSHOT_FAILURES_TOTAL = "quoring_snapshot_failures_total"
        "Attempts to send a snapshot that have failed.";

    Gauge SHARDS_SPLIT = "quoring_shards_split"
        "Shards of the cluster that were created by a split, according to this node's map.";
    Gauge SHARDS_SPLITTING = "quoring_shards_splitting"
        "Shards that are being created by a split and have no leader yet.";
    Gauge SHARDS_UNSPLITTABLE = "quoring_shards_unsplittable"
        "Shards that this node knows to be above twice their split size, and unable to split.";
    Gauge SHARDS_AHEAD = "quoring_shards_ahead"
        "Shards led by this node whose time is more than a minute ahead of the clocks: should be 0.";
    Histogram HELD_ANSWER_SECONDS = "quoring_held_answer_seconds"
        "Time for which an answer was held back while a backup marked all shards.";
    Gauge PINS = "quoring_pins"
        "Point-in-time views of shards that this node holds open.";
    Gauge IDEMPOTENCY_FILL_RATIO = "quoring_idempotency_fill_ratio"
        "Used share of the space for idempotency records, in the fullest shard that this node leads.";
    Gauge IDEMPOTENCY_OLDEST_SECONDS = "quoring_idempotency_oldest_seconds"
        "Age of the oldest idempotency record in the fullest shard that this node leads.";

    Counter VERIFY_DIVERGED_TOTAL = "quoring_verify_diverged_total"
        "Replicas that this coordinator found to differ from a majority.";
    Gauge VERIFY_UNSETTLED_SHARDS = "quoring_verify_unsettled_shards"
        "Shards that were not consistent when they were last compared.";
    Gauge VERIFY_CONFLICTS = "quoring_verify_conflicts"
        "Shards whose replicas differ without a majority.";
    Gauge BACKUP_LAST_SUCCESS_TIMESTAMP_SECONDS = "quoring_backup_last_success_timestamp_seconds"
        "The moment of the last good backup, in seconds since 1970; 0 without one.";
    Gauge BACKUP_FAILED = "quoring_backup_failed"
        "1 if the last backup failed, or old backups cannot be removed.";
    Gauge BACKUP_OVERDUE = "quoring_backup_overdue"
        "1 if the scheduled backup is overdue, or its schedule is paused.";
    Gauge BACKUP_GAP = "quoring_backup_gap"
        "1 if the newest continuous backups cannot be restored, because a gap lies before them.";
    Gauge STANDBY = "quoring_standby"
        "1 if the node is not ready only because its cluster is a standby.";
    Gauge STANDBY_LAG_SECONDS = "quoring_standby_lag_seconds"
        "The age of the last backup that the standby has taken; 0 except at its coordinators' leader.";
    Gauge STANDBY_LAGGING = "quoring_standby_lagging"
        "1 if that age exceeds three of the source's intervals and 15 seconds.";
    Gauge STANDBY_STOPPED = "quoring_standby_stopped"
        "1 if the standby's follower cannot read or reach the source's newer backups.";
    Gauge UNCONFIRMED_KEYSPACES = "quoring_unconfirmed_keyspaces"
        "Keyspaces that arose from a certificate's name beside one that is led here, and are not confirmed.";
    Gauge CLIENT_CERTIFICATES_EXPIRING = "quoring_client_certificates_expiring"
        "Certificates of etcd clients that were used here within an hour, and expire within 14 days.";
    Gauge BACKUPS_LOST = "quoring_backups_lost"
        "Backups within the schedule's keep that cannot be restored, until the operator confirms the gap.";
    Gauge BACKUP_KEY_CHANGED = "quoring_backup_key_changed"
        "1 if the schedule's key file has another key than the operator has confirmed.";
    Gauge BACKUPS_FOREIGN = "quoring_backups_foreign"
        "Backups with this cluster's id that it has not written, until the operator confirms them.";
    Gauge BACKUP_OLDEST_TIMESTAMP_SECONDS = "quoring_backup_oldest_timestamp_seconds"
        "The time of the schedule's oldest backup that can be restored, in seconds since 1970; 0 without one.";
    Gauge CLUSTER_LEADER = "quoring_cluster_leader"
        "1 if this node leads the coordinators, else 0. Other nodes report 0 for all cluster gauges.";
    Gauge CLUSTER_WORKERS = "quoring_cluster_workers"
        "Workers that have joined the cluster.";
    Gauge CLUSTER_WORKERS_INACTIVE = "quoring_cluster_workers_inactive"
        "Workers that have sent no heartbeat within inactive_after.";
    Gauge CLUSTER_SHARDS = "quoring_cluster_shards"
        "Shards of the cluster.";
    Gauge CLUSTER_SHARDS_UNAVAILABLE = "quoring_cluster_shards_unavailable"
        "Shards without a leader, or without a live majority.";
    Gauge CLUSTER_SHARDS_UNDER_REPLICATED = "quoring_cluster_shards_under_replicated"
        "Shards with fewer live voters than they should have.";
    Gauge CLUSTER_SHARDS_AT_RISK = "quoring_cluster_shards_at_risk"
        "Shards that the loss of one more node would stop.";
    Gauge CLUSTER_COORDINATORS_AT_RISK = "quoring_cluster_coordinators_at_risk"
        "1 if the loss of one more node would stop the coordinators, else 0.";
    Gauge CLUSTER_MOVES = "quoring_cluster_moves"
        "Shards that are moving their replicas.";
    Gauge CLUSTER_MOVE_BYTES = "quoring_cluster_move_bytes"
        "Estimated size of the replicas that these moves add.";
    Gauge CLUSTER_MOVE_LAG_ENTRIES = "quoring_cluster_move_lag_entries"
        "Log entries that the slowest replica lacks, summed over these moves.";

    Counter STORE_APPENDS_TOTAL = "quoring_store_appends_total"
        "Appends to the log, of all groups.";
    Counter STORE_ENTRIES_TOTAL = "quoring_store_entries_total"
        "Entries appended to the log.";
    Counter STORE_LOG_BYTES_TOTAL = "quoring_store_log_bytes_total"
        "Bytes written to the log.";
    Counter STORE_SYNCS_TOTAL = "quoring_store_syncs_total"
        "Syncs of the log; fewer than appends if groups share them.";
    Counter STORE_SYNC_MICROS_TOTAL = "quoring_store_sync_microseconds_total"
        "Time spent in syncs of the log.";
    Gauge STORE_SYNC_MAX_SECONDS = "quoring_store_sync_max_seconds"
        "The longest sync of the log since the start.";
    Counter STORE_APPLIES_TOTAL = "quoring_store_applies_total"
        "Batches applied to the state machines.";
    Counter STORE_SNAPSHOTS_INSTALLED_TOTAL = "quoring_store_snapshots_installed_total"
        "Snapshots received and installed.";
    Counter STORE_FORKS_TOTAL = "quoring_store_forks_total"
        "Shards created here by a split, without a copy.";
    Gauge STORE_BLOCK_CACHE_BYTES = "quoring_store_block_cache_bytes"
        "Memory of the block cache.";
    Counter STORE_MEMTABLE_HITS_TOTAL = "quoring_store_memtable_hits_total"
        "Key reads answered by a memtable.";
    Counter STORE_MEMTABLE_MISSES_TOTAL = "quoring_store_memtable_misses_total"
        "Key reads answered by files.";
    Counter STORE_BLOCK_CACHE_HITS_TOTAL = "quoring_store_block_cache_hits_total"
        "Blocks found in the block cache.";
    Counter STORE_BLOCK_CACHE_MISSES_TOTAL = "quoring_store_block_cache_misses_total"
        "Blocks that had to be read from files.";
    Gauge STORE_BLOCK_CACHE_HIT_RATIO = "quoring_store_block_cache_hit_ratio"
        "Share of the blocks that were found in the block cache, since the start.";
    Gauge STORE_MEMTABLE_BYTES = "quoring_store_memtable_bytes"
        "Memory of the memtables.";
    Gauge STORE_LOG_TAIL_BYTES = "quoring_store_log_tail_bytes"
        "Memory of the newest log entries.";
    Gauge STORE_LOG_HELD_BYTES = "quoring_store_log_held_bytes"
        "Log entries retained for the state since its last flush, and for lagging replicas.";
    Gauge STORE_LOG_FILE_BYTES = "quoring_store_log_file_bytes"
        "Files of the log on disk.";
    Gauge STORE_ROOM_BYTES = "quoring_store_room_bytes"
        "Free disk space beyond the reserve; at 0, writes that need more space are refused.";
    Gauge STORE_DATA_FILE_BYTES = "quoring_store_data_file_bytes"
        "Files of the state machines on disk.";
    Gauge STORE_ROTTEN = "quoring_store_rotten"
        "1 if the store is unreadable in part, or differs from other replicas.";
    Gauge STORE_BARE_GROUPS = "quoring_store_bare_groups"
        "Groups that wait for their state from another replica.";
    Counter STORE_SCRUBBED_BYTES_TOTAL = "quoring_store_scrubbed_bytes_total"
        "Bytes of the state machines scrubbed to find corruption.";
    Counter STORE_SCRUBS_TOTAL = "quoring_store_scrubs_total"
        "Complete scrubs of the state machines.";
    Histogram STORE_SYNC_SECONDS = "quoring_store_sync_seconds"
        "Time to write and sync one batch of the log.";
    Histogram STORE_APPLY_SECONDS = "quoring_store_apply_seconds"
        "Time to apply a run of committed entries to a state machine.";
    Gauge STORE_SYNC_PENDING_SECONDS = "quoring_store_sync_pending_seconds"
        "Time for which the current sync of the log has been running.";

    Counter TRANSACTIONS_TOTAL = "quoring_transactions_total"
        "Transactions that this node has coordinated, by outcome and path.";
    Counter TRANSACTION_RETRIES_TOTAL = "quoring_transaction_retries_total"
        "Further attempts at transactions, after a conflict or a change of shards.";
    Counter TRANSACTIONS_SETTLED_TOTAL = "quoring_transactions_settled_total"
        "Overdue or doubtful transactions whose outcome this node has asked for, by outcome.";
    Histogram LOCK_WAIT_SECONDS = "quoring_lock_wait_seconds"
        "Time for which a request waits at a leader for rows that a transaction has locked.";
    Gauge LOCKED_ROWS = "quoring_locked_rows"
        "Rows that transactions have locked in the shards that this node leads.";
    Gauge SHARDS_INDEXING = "quoring_shards_indexing"
        "Shards that this node leads whose name index is incomplete.";
    Counter REPLICA_READS_TOTAL = "quoring_replica_reads_total"
        "Bounded and session reads, by whether a replica or the leader has served them.";
    Counter EARLY_ANSWERS_TOTAL = "quoring_early_answers_total"
        "Forwarded writes that this node's replica has answered before the leader did.";
    Gauge WAITING_REQUESTS = "quoring_waiting_requests"
        "Open event streams and waiting requests, by kind.";
    Counter WATCH_EVENTS_TOTAL = "quoring_watch_events_total"
        "Changes of cells that this node has sent to watchers.";
    Counter WATCH_RESETS_TOTAL = "quoring_watch_resets_total"
        "Watchers that were told that they have missed changes.";
    Counter WATCH_PROBLEMS_TOTAL = "quoring_watch_problems_total"
        "Event streams that have ended with an error.";
    Gauge WATCH_FEEDS = "quoring_watch_feeds"
        "Subscriptions to shards that this node keeps for its watchers.";
    Gauge WATCH_CACHE_BYTES = "quoring_watch_cache_bytes"
        "Memory of the changes that are cached for watchers.";
    Gauge WATCH_MEMORY_BYTES = "quoring_watch_memory_bytes"
        "Memory of the events that watchers have not read yet.";
    Gauge CHANGE_LOG_BYTES = "quoring_change_log_bytes"
        "Size of the change logs of the shards that this node leads.";
    Gauge WATCHED_TABLES = "quoring_watched_tables"
        "The highest number of watched tables in any shard that this node leads.";
    Counter LEASES_GRANTED_TOTAL = "quoring_leases_granted_total"
        "Leases that this node has granted.";
    Counter LEASES_REAPED_TOTAL = "quoring_leases_reaped_total"
        "Ended leases whose cells this node has removed as their shard's leader.";
    Counter CONSUL_SESSIONS_EXPIRED_TOTAL = "quoring_consul_sessions_expired_total"
        "Consul sessions that this node has ended as their shard's leader, because nobody renewed them.";
    Gauge LEASES_UNREAPED = "quoring_leases_unreaped"
        "Ended leases in the shards that this node leads whose cells could not be removed lately.";
    Counter JOB_FAILURES_TOTAL = "quoring_job_failures_total"
        "Failed steps of background jobs in the shards that this node leads, by task.";
    Gauge JOBS_FAILING = "quoring_jobs_failing"
        "Background jobs in the shards that this node leads that have kept failing for 30 s.";
    Counter LOCKS_GRANTED_TOTAL = "quoring_locks_granted_total"
        "Requests for a lock that this node has granted.";
    Counter ETCD_REQUESTS_TOTAL = "quoring_etcd_requests_total"
        "Calls of etcd's API that this node has answered, by keyspace, method and gRPC code.";
    Gauge ETCD_WATCHES = "quoring_etcd_watches"
        "Open watches of etcd's API on this node, by keyspace.";
    Gauge KEYSPACE_SIZE_BYTES = "quoring_keyspace_size_bytes"
        "Size of the keys and history of each keyspace that this node leads.";
    Gauge KEYSPACE_QUOTA_BYTES = "quoring_keyspace_quota_bytes"
        "Quota of each keyspace that this node leads.";
    Gauge KEYSPACE_REVISION = "quoring_keyspace_revision"
        "Revision of each keyspace that this node leads.";
    Gauge KEYSPACE_KEYS = "quoring_keyspace_keys"
        "Keys of each keyspace that this node leads.";
    Gauge KEYSPACE_LEASES = "quoring_keyspace_leases"
        "Leases of each keyspace that this node leads.";
    Gauge KEYSPACE_RESTORING = "quoring_keyspace_restoring"
        "For each keyspace that this node leads, 1 while a restore keeps its clients out, else 0.";
    Counter AUDIT_FAILURES_TOTAL = "quoring_audit_failures_total"
        "Failed attempts to write the audit log.";
    Counter LOG_LINES_DROPPED_TOTAL = "quoring_log_lines_dropped_total"
        "Log lines of this process that could not be written.";
    Gauge TLS_CERTIFICATE_DAYS_LEFT = "quoring_tls_certificate_days_left"
        "Days until this node's TLS certificate expires; absent without TLS.";
    Gauge RESTART_BLOCKED = "quoring_restart_blocked"
        "1 if one of this node's files would keep it from starting again.";
    Gauge MAP_EPOCH = "quoring_map_epoch"
        "The epoch of this node's map.";
    Gauge READY = "quoring_ready"
        "1 if the node is ready, else 0.";
    Gauge CLOCK_WRONG = "quoring_clock_wrong"
        "1 if most clocks disagree with that of this node, else 0.";

    Gauge BUILD_INFO = "quoring_build_info"
        "Always 1; by the binary's version and commit, and the newest cluster version that it supports.";
    Counter PROCESS_CPU_SECONDS_TOTAL = "quoring_process_cpu_seconds_total"
        "User and system CPU time of the process.";
    Gauge MEMORY_LIMIT_BYTES = "quoring_memory_limit_bytes"
        "Memory that the node sizes its caches and buffers for.";
    Gauge PROCESS_RESIDENT_MEMORY_BYTES = "quoring_process_resident_memory_bytes"
        "Resident memory of the process.";
    Gauge PROCESS_VIRTUAL_MEMORY_BYTES = "quoring_process_virtual_memory_bytes"
        "Virtual memory of the process.";
    Gauge PROCESS_OPEN_FDS = "quoring_process_open_fds"
        "Open file descriptors.";
    Gauge PROCESS_MAX_FDS = "quoring_process_max_fds"
        "Limit on open file descriptors.";
    Gauge PROCESS_THREADS = "quoring_process_threads"
        "Threads of the process.";
    Gauge PROCESS_START_TIME_SECONDS = "quoring_process_start_time_seconds"
        "Start of the process, since the Unix epoch.";
}
