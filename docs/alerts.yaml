# Alerts for Prometheus; see docs/operations/monitoring.md. Each cluster is one job, with "quoring" in its name.
# `quoring status` has a finding for each alert, which names the nodes and the command that fixes it.
groups:
  - name: quoring-cluster
    rules:
      - alert: QuoringNotScraped
        expr: absent(up{job=~".*quoring.*"})
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "No job with quoring in its name has a target, so dead nodes go unnoticed."
          runbook: Compare the Targets page of Prometheus with docs/operations/monitoring.md.

      - alert: QuoringNoCoordinatorLeader
        expr: count by (job) (up{job=~".*quoring.*"}) unless on (job) quoring_cluster_leader == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The coordinators of {{ $labels.job }} have no leader, so nothing is repaired."
          runbook: Run `quoring status` at any node, which says why. If most coordinators are permanently lost, see docs/operations/recovery.md#a-lost-majority.

      - alert: QuoringShardsUnavailable
        expr: max by (job) (quoring_cluster_shards_unavailable) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} shards of {{ $labels.job }} have no leader or no majority."
          runbook: Run `quoring status` at any node, which says why. If the workers are permanently lost, see docs/operations/recovery.md#a-lost-majority.

      - alert: QuoringShardsUnderReplicated
        expr: max by (job) (quoring_cluster_shards_under_replicated) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} shards of {{ $labels.job }} lack a replica."
          runbook: Stop no other worker. Run `quoring status`, which names the missing worker. If that worker is permanently lost, see docs/operations/changes.md#replacing-a-worker.

      - alert: QuoringCoordinatorsAtRisk
        expr: max by (job) (quoring_cluster_coordinators_at_risk) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The coordinators of {{ $labels.job }} would not survive the loss of a single node, nor would requests with tokens."
          runbook: Run `quoring status`. It names the missing coordinator, or the commands that add more.

      - alert: QuoringShardsAtRisk
        expr: max by (job) (quoring_cluster_shards_at_risk) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} shards of {{ $labels.job }} would not survive the loss of a single node."
          runbook: Run `quoring status`. It names the missing worker, or the commands that add replicas.

      - alert: QuoringMovesStuck
        expr: |
          max by (job) (quoring_cluster_moves) > 0
          unless on (job) (rate(quoring_snapshot_sent_bytes_total[5m]) > 0 and rate(quoring_snapshot_failures_total[5m]) == 0)
          unless sum by (job) (changes(quoring_map_epoch[5m])) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} moves of {{ $labels.job }} do not end."
          runbook: Check whether the fields sent_bytes and behind change under moves in GET /cluster. If not, check the disks and logs of the workers listed under adding.

      - alert: QuoringShardCannotSplit
        expr: quoring_shards_unsplittable > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} reports a shard that is above twice its split size and cannot split."
          runbook: Run quoring status, which names the shard, the cause and the remedy.

      - alert: QuoringRequestsFailing
        expr: |
          sum by (job) (rate(quoring_http_requests_total{route=~"/(kv|data|batch|txn|message|watch|leases|locks|v1|etcdserverpb).*", status=~"503|504"}[5m]))
          / sum by (job) (rate(quoring_http_requests_total{route=~"/(kv|data|batch|txn|message|watch|leases|locks|v1|etcdserverpb).*"}[5m])) > 0.01
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the data requests to {{ $labels.job }} fail."
          runbook: Run `quoring status`, or repeat a failed request with curl and read the error. Then see docs/operations/recovery.md#when-something-breaks.

      - alert: QuoringReplicaDiverged
        expr: sum by (job) (increase(quoring_verify_diverged_total[1h])) > 0
        labels: {severity: critical}
        annotations:
          summary: "A replica of {{ $labels.job }} differed from the majority, and may have given wrong answers."
          runbook: GET /cluster/verify names the worker, which is rebuilt by itself. Check its machine's memory.

      - alert: QuoringReplicasInConflict
        expr: max by (job) (quoring_verify_conflicts) > 0
        labels: {severity: critical}
        annotations:
          summary: "The replicas of {{ $value }} shards of {{ $labels.job }} differ without a majority."
          runbook: Decide which replica is right, as in docs/operations/recovery.md#replicas-that-differ.

      - alert: QuoringShardsUnverified
        expr: max by (job) (quoring_verify_unsettled_shards) > 0
        for: 6h
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} shards of {{ $labels.job }} are not known to be consistent."
          runbook: Bring back the workers that GET /cluster/verify names as missing or damaged, and run `quoring verify`.

      - alert: QuoringBackupFailed
        expr: max by (job) (quoring_backup_failed) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The last backup of {{ $labels.job }} failed, or old backups cannot be removed."
          runbook: Run `quoring status`, which has the error. See docs/operations/backup.md#when-a-scheduled-backup-fails.

      - alert: QuoringBackupOverdue
        expr: max by (job) (quoring_backup_overdue) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The scheduled backup of {{ $labels.job }} is overdue, or its schedule is paused."
          runbook: Run `quoring status`, which has the age of the last good backup, and the command that takes the next.

      - alert: QuoringBackupGap
        expr: max by (job) (quoring_backup_gap) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The newest continuous backups of {{ $labels.job }} cannot be restored, because of a gap."
          runbook: An ordinary backup closes the gap by itself. `quoring backup list` shows how far it is.

      - alert: QuoringStandbyStopped
        expr: max by (job) (quoring_standby_stopped) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The standby {{ $labels.job }} has stopped following its source."
          runbook: Run `quoring status` at the standby, which names the file. See docs/operations/standby.md#when-it-stops.

      - alert: QuoringStandbyLagging
        expr: max by (job) (quoring_standby_lagging) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The standby {{ $labels.job }} falls behind its source."
          runbook: Check the source's backups, and that `quoring restore --follow` runs. See docs/operations/standby.md.

      # The ranges of 15m bridge a change of the leader. `backup schedule --now` ends "overdue" for a while even if its
      # backup fails, so the second part keeps the alert until a backup succeeds.
      - alert: QuoringBackupLongOverdue
        expr: |
          max by (job) (max_over_time(quoring_backup_overdue[15m])) > 0
          or (
            max by (job) (max_over_time(quoring_backup_failed[15m])) > 0
            and max by (job) (max_over_time(quoring_backup_overdue[2d])) > 0
            and time() - max by (job) (max_over_time(quoring_backup_last_success_timestamp_seconds[15m])) > 3600
          )
        for: 24h
        labels: {severity: critical}
        annotations:
          summary: "The scheduled backups of {{ $labels.job }} have been overdue, failing or paused for a day."
          runbook: Run `quoring status`, which has the cause. See docs/operations/backup.md#when-a-scheduled-backup-fails.

      - alert: QuoringBackupsLost
        expr: max by (job) (quoring_backups_lost) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} of the kept backups of {{ $labels.job }} cannot be restored."
          runbook: Run `quoring backup list DEST`, and stop what deletes the files. See docs/operations/backup.md#what-can-be-restored.

      - alert: QuoringBackupKeyChanged
        expr: max by (job) (quoring_backup_key_changed) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The backup key of {{ $labels.job }} has changed, and does not open the earlier backups."
          runbook: Find the old key, and put it back or store it safely. See docs/operations/backup.md#what-can-be-restored.

      - alert: QuoringBackupsForeign
        expr: max by (job) (quoring_backups_foreign) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Another cluster with the id of {{ $labels.job }} has written {{ $value }} backups to its destination."
          runbook: Give the copy of this cluster's disks another destination. See docs/operations/backup.md#what-can-be-restored.

  - name: quoring-raft
    rules:
      - alert: QuoringSlowCommits
        expr: histogram_quantile(0.99, rate(quoring_raft_commit_seconds_bucket[5m])) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "One in a hundred commits at {{ $labels.instance }} takes {{ $value | humanizeDuration }}."
          runbook: Compare sync and apply times of all replicas on the dashboard. If these are short, check network and CPU.

      - alert: QuoringReplicaLagging
        expr: quoring_raft_replica_lag_entries > 250
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A follower of {{ $labels.instance }} lacks {{ $value }} log entries."
          runbook: Find the shard by its lag in GET /cluster, and check /readyz, disk and network of its voters.

      - alert: QuoringLeadersFlapping
        expr: increase(quoring_raft_leader_changes_total[1h]) / (quoring_raft_groups > 0) > 5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The groups on {{ $labels.instance }} keep changing their leaders."
          runbook: Look for nodes that restart, stall or lose packets. The log lines "starting election" say why.

      - alert: QuoringSnapshotsFailing
        expr: increase(quoring_snapshot_failures_total[10m]) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} keeps failing to send snapshots."
          runbook: Its log lines "send a snapshot" name the receiver and the cause. Check that node's disk and network.

      - alert: QuoringIdempotencyRecordsFull
        expr: quoring_idempotency_fill_ratio > 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A shard on {{ $labels.instance }} may evict idempotency records early, so a late retry could get 504, or be applied twice if it has no Quoring-Birth."
          runbook: Keep retries within quoring_idempotency_oldest_seconds, and split the shard with the most writes in GET /cluster.

  - name: quoring-watches
    rules:
      - alert: QuoringWatchersReset
        expr: increase(quoring_watch_resets_total[10m]) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "Watchers at {{ $labels.instance }} keep missing changes, and must read their data again."
          runbook: Move bulk writes out of the watched prefixes, make huge transactions smaller, or split the shard with the most writes in GET /cluster.

      - alert: QuoringWatchLimitNear
        expr: |
          (
            label_replace(sum without (kind) (quoring_waiting_requests) / 16384, "limit", "waiting requests", "", "")
            or label_replace(quoring_watch_memory_bytes / clamp_max(quoring_memory_limit_bytes / 16, 2 ^ 28), "limit", "unread events", "", "")
            or label_replace(quoring_watched_tables / 1024, "limit", "watched tables", "", "")
          ) > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is at {{ $value | humanizePercentage }} of its limit on {{ $labels.limit }}."
          runbook: For waiting requests, spread the clients over more nodes. For unread events, find the slow readers by Send-Q in `ss -tn`. For tables, watch prefixes of fewer tables.

  - name: quoring-keyspaces
    rules:
      - alert: QuoringKeyspaceNearlyFull
        expr: max by (job, keyspace) (quoring_keyspace_size_bytes / quoring_keyspace_quota_bytes) > 0.8
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The keyspace {{ $labels.keyspace }} of {{ $labels.job }} is at {{ $value | humanizePercentage }} of its quota."
          runbook: Check that its clients or its automatic compaction remove old history, and have them delete keys. To raise the quota, run `quoring keyspace update NAME --quota SIZE`.

      - alert: QuoringKeyspaceFull
        expr: max by (job, keyspace) (quoring_keyspace_size_bytes / quoring_keyspace_quota_bytes) > 0.95
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The keyspace {{ $labels.keyspace }} of {{ $labels.job }} is full, so its puts fail or soon will."
          runbook: Run `quoring keyspace update NAME --quota SIZE`, or delete keys and compact. Puts pass again as soon as there is room.

      - alert: QuoringKeyspaceRestoreUnfinished
        expr: max by (job, keyspace) (quoring_keyspace_restoring) == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The keyspace {{ $labels.keyspace }} of {{ $labels.job }} refuses its clients, as its restore has not ended."
          runbook: Repeat the `quoring restore` command, unless it still runs.

      - alert: QuoringKeyspaceUnconfirmed
        expr: max by (job) (quoring_unconfirmed_keyspaces) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} client certificates of {{ $labels.job }} have opened keyspaces of their own, which share no keys or locks."
          runbook: Run `quoring status`, which names them. Assign or confirm each, as in docs/guide/etcd.md#without-tokens.

      - alert: QuoringClientCertificateExpiring
        expr: max by (job) (quoring_client_certificates_expiring) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The certificate of an etcd client of {{ $labels.job }} expires within 14 days."
          runbook: Run `quoring status`, which names the client. Renew its certificate, as with `quoring keyspace create NAME --renew`, and restart it.

  - name: quoring-disk
    rules:
      - alert: QuoringSlowSyncs
        expr: histogram_quantile(0.99, rate(quoring_store_sync_seconds_bucket[5m])) > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "One in a hundred fsyncs at {{ $labels.instance }} takes {{ $value | humanizeDuration }}."
          runbook: Look for other users of the disk with `iostat -x 1 5`, or move the node to a faster one.

      - alert: QuoringDiskStalled
        expr: quoring_store_sync_pending_seconds > 2
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "An fsync at {{ $labels.instance }} has been running for {{ $value | humanizeDuration }}."
          runbook: Read dmesg. If the disk has failed, stop the node and see docs/operations/changes.md#replacing-a-worker.

      - alert: QuoringDiskLow
        expr: quoring_store_room_bytes < clamp_min(quoring_store_data_file_bytes / 4, 2 ^ 30)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has room for only {{ $value | humanize1024 }}B more."
          runbook: Add disk space or workers, or delete data. See docs/operations/deployment.md#capacity.

      - alert: QuoringDiskFull
        expr: quoring_store_room_bytes == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} is full. A shard refuses writes with 507 unless most of its replicas have room."
          runbook: Run `quoring status`, which shows the free space and the effect. Add disk space, or delete data through the API. Never delete the store's files.

      - alert: QuoringStoreDamaged
        expr: max_over_time(quoring_store_rotten[1h]) == 1
        labels: {severity: warning}
        annotations:
          summary: "The store of {{ $labels.instance }} was damaged within the last hour."
          runbook: The node rebuilds its data from the other replicas. Check its disk and RAM, and see docs/operations/recovery.md#bad-blocks.

  - name: quoring-node
    rules:
      - alert: QuoringNodeDown
        expr: up{job=~".*quoring.*"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not answer Prometheus."
          runbook: Run `quoring status` at another node, which says whether it runs. If it does, read the error on the Targets page of Prometheus.

      - alert: QuoringNodeNotReady
        expr: quoring_ready == 0 unless quoring_standby == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is not ready."
          runbook: Its /readyz names the reason, and often the fix.

      - alert: QuoringNodeRestarting
        expr: changes(quoring_process_start_time_seconds[1h]) > 2
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has restarted {{ $value }} times within an hour."
          runbook: Read its log before each start. If dmesg shows that memory ran out, see docs/operations/deployment.md#capacity.

      - alert: QuoringCannotRestart
        expr: quoring_restart_blocked == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} runs, but one of its files would keep it from starting again."
          runbook: Keep the node running. Run `quoring status`, which names the file. See docs/operations/security.md#files-that-a-restart-needs.

      - alert: QuoringClockWrong
        expr: quoring_clock_wrong == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The clock of {{ $labels.instance }} differs from most others, so it leads no shard."
          runbook: Set the clock and repair NTP. The node recovers by itself.

      - alert: QuoringCertificateExpiring
        expr: quoring_tls_certificate_days_left < 14
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires in {{ $value }} days."
          runbook: Replace its files, which needs no restart. See docs/operations/security.md#renewing-a-certificate.

      - alert: QuoringCertificateAboutToExpire
        expr: quoring_tls_certificate_days_left < 2
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires within two days."
          runbook: Replace its files now, as no new connection works afterwards. See docs/operations/security.md#renewing-a-certificate.

      - alert: QuoringConnectionsRefused
        expr: increase(quoring_http_connections_refused_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has refused connections, as too many were open."
          runbook: Find the client that keeps them with `ss -tn`, or raise the node's limit on open files.

      - alert: QuoringAuditLogFailing
        expr: increase(quoring_audit_failures_total[15m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} could not write its audit log, and refuses changes while that lasts."
          runbook: Free or repair that file's disk. See docs/operations/security.md#audit-log.

      - alert: QuoringLogLinesDropped
        expr: increase(quoring_log_lines_dropped_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has dropped log lines."
          runbook: Check the disk or the program that takes its output. See docs/operations/deployment.md#logs.

      - alert: QuoringJobsFailing
        expr: quoring_jobs_failing > 0
        labels: {severity: warning}
        annotations:
          summary: "Background jobs of {{ $labels.instance }} keep failing, so leases may not end."
          runbook: Run quoring status, which names the jobs, their shards and the error.
