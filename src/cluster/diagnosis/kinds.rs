//! The kinds of findings. A kind has the name and the severity of its alert in `docs/alerts.yaml`.

use std::time::Duration;

use quoring_api::bodies::diagnosis::{Finding, Severity};

/// A kind of findings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Kind {
    pub(crate) name: &'static str,
    pub(crate) severity: Severity,
    /// A condition that may pass by itself is only a notice for this long, as its alert is only pending.
    pub(crate) pending: Duration,
}

impl Kind {
    /// Returns a finding that names no node and no shard yet.
    pub(crate) fn finding(self, detail: String, remedy: String) -> Finding {
        let mut finding = Finding::default();
        (finding.kind, finding.severity) = (self.name.to_owned(), self.severity);
        (finding.detail, finding.remedy) = (detail, remedy);
        finding
    }

    pub(crate) fn is(self, finding: &Finding) -> bool {
        finding.kind == self.name
    }
}

/// Declares each kind, with its pending time in minutes.
macro_rules! kinds {
    ($($constant:ident = $name:literal $severity:ident $minutes:literal;)*) => {
        $(pub(crate) const $constant: Kind = Kind {
            name: $name,
            severity: Severity::$severity,
            pending: Duration::from_secs($minutes * 60),
        };)*

        /// All kinds. Findings of one severity are shown in this order, so causes precede their effects.
        pub(crate) const ALL: &[Kind] = &[$($constant),*];
    };
}

kinds! {
    SHARDS_UNAVAILABLE = "shards-unavailable" Critical 0;
    NO_COORDINATOR_LEADER = "no-coordinator-leader" Critical 0;
    DISK_FULL = "disk-full" Critical 0;
    DISK_STALLED = "disk-stalled" Critical 0;
    REPLICAS_IN_CONFLICT = "replicas-in-conflict" Critical 0;
    REPLICA_DIVERGED = "replica-diverged" Critical 0;
    AUDIT_LOG_FAILING = "audit-log-failing" Critical 0;
    CERTIFICATE_ABOUT_TO_EXPIRE = "certificate-about-to-expire" Critical 0;
    KEYSPACE_FULL = "keyspace-full" Critical 0;
    REQUESTS_FAILING = "requests-failing" Critical 5;
    ZONE_SILENT = "zone-silent" Warning 0;
    NODE_DOWN = "node-down" Warning 0;
    NETWORK_CUT = "network-cut" Warning 0;
    STORE_DAMAGED = "store-damaged" Warning 0;
    CLOCK_WRONG = "clock-wrong" Warning 0;
    SHARD_TIME_AHEAD = "shard-time-ahead" Warning 0;
    NODE_NOT_READY = "node-not-ready" Warning 0;
    CANNOT_RESTART = "cannot-restart" Warning 0;
    NODE_RESTARTING = "node-restarting" Warning 0;
    COORDINATORS_AT_RISK = "coordinators-at-risk" Warning 0;
    SHARDS_AT_RISK = "shards-at-risk" Warning 0;
    SHARDS_UNDER_REPLICATED = "shards-under-replicated" Warning 0;
    ZONES_ALIKE = "zones-alike" Warning 0;
    HOME_UNKNOWN = "home-unknown" Warning 0;
    ZONE_AT_RISK = "zone-at-risk" Warning 0;
    BACKUP_FAILED = "backup-failed" Warning 0;
    BACKUP_OVERDUE = "backup-overdue" Warning 0;
    BACKUP_GAP = "backup-gap" Warning 0;
    STANDBY_STOPPED = "standby-stopped" Warning 0;
    STANDBY_LAGGING = "standby-lagging" Warning 0;
    BACKUPS_LOST = "backups-lost" Warning 0;
    BACKUP_KEY_CHANGED = "backup-key-changed" Warning 0;
    BACKUPS_FOREIGN = "backups-foreign" Warning 0;
    CERTIFICATE_EXPIRING = "certificate-expiring" Warning 0;
    CONNECTIONS_REFUSED = "connections-refused" Warning 0;
    LOG_LINES_DROPPED = "log-lines-dropped" Warning 0;
    JOBS_FAILING = "jobs-failing" Warning 0;
    KEYSPACE_UNCONFIRMED = "keyspace-unconfirmed" Warning 0;
    CLIENT_CERTIFICATE_EXPIRING = "client-certificate-expiring" Warning 0;
    KEYSPACE_NEARLY_FULL = "keyspace-nearly-full" Warning 0;
    KEYSPACE_NEEDS_COMPACTION = "keyspace-needs-compaction" Warning 0;
    KEYSPACE_RESTORE_UNFINISHED = "keyspace-restore-unfinished" Warning 10;
    DISK_LOW = "disk-low" Warning 10;
    SLOW_SYNCS = "slow-syncs" Warning 10;
    SLOW_COMMITS = "slow-commits" Warning 10;
    REPLICA_LAGGING = "replica-lagging" Warning 10;
    LEADERS_FLAPPING = "leaders-flapping" Warning 5;
    SNAPSHOTS_FAILING = "snapshots-failing" Warning 30;
    MOVES_STUCK = "moves-stuck" Warning 60;
    SHARD_CANNOT_SPLIT = "shard-cannot-split" Warning 10;
    SHARDS_UNVERIFIED = "shards-unverified" Warning 360;
    IDEMPOTENCY_RECORDS_FULL = "idempotency-records-full" Warning 5;
    WATCHERS_RESET = "watchers-reset" Warning 30;
    WATCH_LIMIT_NEAR = "watch-limit-near" Warning 5;
    SNAPSHOTS_RUNNING = "snapshots-running" Notice 0;
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use quoring_api::units::parse_duration_ms;

    use super::*;

    #[test]
    fn kinds_agree_with_the_alerts_and_the_manual() {
        let mut without_alert: BTreeSet<_> = ALL.iter().map(|kind| kind.name).collect();
        for rule in include_str!("../../../docs/alerts.yaml").split("- alert: Quoring").skip(1) {
            let alert = rule.lines().next().unwrap();
            // Only Prometheus knows what it scrapes. The other alert pages for a finding that has lasted.
            if ["NotScraped", "BackupLongOverdue"].contains(&alert) {
                continue;
            }
            let kind =
                ALL.iter().find(|kind| kind.name.replace('-', "") == alert.to_lowercase()).expect(alert);
            assert!(rule.contains(&format!("severity: {}", kind.severity)), "{alert}");
            let pending = rule.lines().find_map(|line| line.trim().strip_prefix("for: "));
            let pending = Duration::from_millis(pending.map_or(0, |text| parse_duration_ms(text).unwrap()));
            assert!(kind.pending.is_zero() || kind.pending == pending, "{alert}");
            without_alert.remove(kind.name);
        }
        // A keyspace that needs a compaction has an alert once it is nearly full.
        let others = [KEYSPACE_NEEDS_COMPACTION, NETWORK_CUT, SHARD_TIME_AHEAD, SNAPSHOTS_RUNNING];
        let expected = others.into_iter().chain([ZONE_SILENT, ZONE_AT_RISK, ZONES_ALIKE, HOME_UNKNOWN]);
        assert_eq!(without_alert, expected.map(|kind| kind.name).collect());
        let manual = include_str!("../../../docs/operations/monitoring.md");
        for kind in ALL {
            assert!(manual.contains(&format!("`{}`", kind.name)), "{}", kind.name);
        }
    }
}
