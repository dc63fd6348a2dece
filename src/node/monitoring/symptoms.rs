//! The findings that follow from this node's metrics, with the thresholds of `docs/alerts.yaml`. Rates cover
//! one minute instead of five, so that a finding ends soon after its cause.

use std::{
    collections::BTreeSet,
    path::{self, Path},
    time::Duration,
};

use indicatif::HumanBytes;
use quoring_api::{
    bodies::{
        diagnosis::{Finding, Severity},
        events::Event,
        verification::{self, Outcome},
    },
    command::Timestamp,
    ids::GroupId,
    time::rfc3339,
};
use quoring_core::{config, shard::changes::MAX_WATCHED_TABLES};

use super::{
    faults::{own, replacement},
    leaders::PeerContacts,
    samples::{Counters, Exposition, SLOW_COMMIT_SECONDS, SLOW_SYNC_SECONDS},
    state::Monitor,
};
use crate::{
    cluster::{
        diagnosis::{
            history::HISTORY_INTERVAL,
            kinds::{self, Kind},
            words,
        },
        events,
        replica::ShardReplica,
    },
    http::limits::MAX_WAITING,
    node::{certificates, coordinator::verifier, roles::Roles},
    runtime::{memory::budgets::EVENT_BUDGET, metrics as name, shell::quote, tls::Tls},
};

const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3_600);

/// Fewer slow or failed operations than this are chance, whatever their share.
const FEWEST_OUTLIERS: u64 = 3;

/// A voter lags if it lacks more committed entries than this.
const LAGGING_ENTRIES: u64 = 250;

/// A disk is low below this room, or below a quarter of its data.
const LOW_ROOM_BYTES: u64 = 1 << 30;

/// One measurement of the node.
pub(super) struct Symptoms<'a> {
    pub(super) roles: &'a Roles,
    pub(super) monitor: &'a Monitor,
    pub(super) metrics: &'a Exposition<'a>,
    pub(super) now: &'a Counters,
}

impl Symptoms<'_> {
    pub(super) fn findings(&self) -> Vec<Finding> {
        let of_node = [
            self.failing_requests(),
            self.slow_syncs(),
            self.slow_commits(),
            self.low_disk(),
            self.certificate(),
            self.audit_log(),
            self.refused_connections(),
            self.dropped_lines(),
            self.restarts(),
            self.past_damage(),
            self.reset_watchers(),
            self.watch_limit(),
        ];
        let of_groups = [
            self.lag(),
            self.flapping(),
            self.failing_snapshots(),
            self.stuck_moves(),
            self.idempotency_records(),
            self.time_ahead(),
        ];
        of_node.into_iter().chain(of_groups).flatten().chain(self.verdicts()).collect()
    }

    /// Returns by how much a counter has risen within a time.
    fn increase(&self, within: Duration, counter: impl Fn(&Counters) -> u64) -> u64 {
        counter(self.now).saturating_sub(counter(&self.monitor.samples.lock().before(within).1))
    }

    /// Returns the outliers of the last minute and all operations, if more than one in a hundred is an
    /// outlier.
    fn outliers(&self, counters: impl Fn(&Counters) -> [u64; 2]) -> Option<(u64, u64)> {
        let [all, outliers] = [0, 1].map(|index| self.increase(MINUTE, |sample| counters(sample)[index]));
        (outliers >= FEWEST_OUTLIERS && outliers * 100 > all).then_some((outliers, all))
    }

    /// Returns a finding whose detail is about the node's name.
    fn finding(
        &self,
        kind: Kind,
        detail: impl FnOnce(String) -> String,
        remedy: impl Into<String>,
    ) -> Finding {
        own(&self.roles.node, kind, detail(self.roles.node.name()), remedy.into())
    }

    /// Returns how many of this node's events of the last hour have this kind, and were worse than notices.
    fn troubles(&self, kind: events::Kind) -> usize {
        let node = &self.roles.node;
        let since = rfc3339(Timestamp(node.host.clock().now().0.saturating_sub(HOUR.as_millis() as u64)));
        let counts = |event: &Event| {
            kind.is(event)
                && event.severity > Severity::Notice
                && event.time >= since
                && event.node.as_deref() == Some(node.advertise.as_str())
        };
        node.events.newest(usize::MAX, counts).len()
    }

    fn led_shards(&self) -> impl Iterator<Item = ShardReplica> {
        ShardReplica::all(&self.roles.node.host).into_iter().filter(|shard| shard.is_leader())
    }

    fn failing_requests(&self) -> Option<Finding> {
        let (failed, all) = self.outliers(|sample| [sample.requests(), sample.failed])?;
        let detail =
            |node| format!("{failed} of {all} requests for data failed at {node} in the last minute");
        let remedy =
            "fix the other findings, if any; else repeat a failed request, whose error names the cause";
        Some(self.finding(kinds::REQUESTS_FAILING, detail, remedy))
    }

    fn slow_syncs(&self) -> Option<Finding> {
        let (slow, all) = self.outliers(|sample| sample.syncs)?;
        let detail = |node| {
            format!(
                "{node} is slow to sync: {slow} of {all} fsyncs took over {SLOW_SYNC_SECONDS} s in the last minute"
            )
        };
        let remedy = format!(
            "look for other users of its disk there: run `iostat -x 1 5`; if the disk is too slow, {}",
            replacement(self.roles)
        );
        Some(self.finding(kinds::SLOW_SYNCS, detail, remedy))
    }

    fn slow_commits(&self) -> Option<Finding> {
        let (slow, all) = self.outliers(|sample| sample.commits)?;
        let detail = |node| {
            format!(
                "{node} is slow to commit: {slow} of {all} commits took over {SLOW_COMMIT_SECONDS} s in the last minute"
            )
        };
        let remedy = "send a write with the header 'Prefer: timing'; its response shows where the time goes";
        Some(self.finding(kinds::SLOW_COMMITS, detail, remedy))
    }

    fn low_disk(&self) -> Option<Finding> {
        let room = self.roles.node.host.store().available_bytes();
        let low = LOW_ROOM_BYTES.max(self.metrics.sum(name::STORE_DATA_FILE_BYTES) as u64 / 4);
        let detail = |node| format!("the disk of {node} is low: only {} more fit", HumanBytes(room));
        let remedy = || format!("enlarge it, or delete data, or {}", replacement(self.roles));
        (1..low).contains(&room).then(|| self.finding(kinds::DISK_LOW, detail, remedy()))
    }

    fn certificate(&self) -> Option<Finding> {
        let tls = self.monitor.tls.as_deref()?;
        let expiry = certificates::expiry(tls)?;
        let is_urgent = certificates::days_left(tls) < 2;
        let kind = if is_urgent { kinds::CERTIFICATE_ABOUT_TO_EXPIRE } else { kinds::CERTIFICATE_EXPIRING };
        let remedy = renewal(tls, self.monitor.config.tls.as_ref()?);
        Some(self.finding(kind, |node| format!("at {node}, {expiry}"), remedy))
    }

    fn audit_log(&self) -> Option<Finding> {
        let detail = |node| {
            format!(
                "{node} could not write its audit log in the last 15 minutes, and refuses changes while that lasts"
            )
        };
        let path = argument(self.monitor.config.audit.as_ref()?);
        let remedy =
            format!("free or repair the disk of its file; to find that disk there, run `df -h {path}`");
        let has_failed = self.increase(15 * MINUTE, |sample| sample.audit_failures) > 0;
        has_failed.then(|| self.finding(kinds::AUDIT_LOG_FAILING, detail, remedy))
    }

    fn refused_connections(&self) -> Option<Finding> {
        let refused = self.increase(15 * MINUTE, |sample| sample.refused_connections);
        let detail = |node| {
            let refused = words::counted(refused, "connection");
            format!("{node} has refused {refused} in the last 15 minutes, as too many were open")
        };
        let remedy =
            "raise the node's limit on open files, or find the client that keeps them there: run `ss -tn`";
        (refused > 0).then(|| self.finding(kinds::CONNECTIONS_REFUSED, detail, remedy))
    }

    fn dropped_lines(&self) -> Option<Finding> {
        let dropped = self.increase(15 * MINUTE, |sample| sample.dropped_lines);
        let detail = |node| {
            format!("{node} has dropped {} in the last 15 minutes", words::counted(dropped, "log line"))
        };
        let remedy = "check the disk or the program that takes its log; for the newest lines, run `quoring debug report.tar.gz`";
        (dropped > 0).then(|| self.finding(kinds::LOG_LINES_DROPPED, detail, remedy))
    }

    fn restarts(&self) -> Option<Finding> {
        let restarts = self.troubles(events::Kind::Start);
        let detail =
            |node| format!("{node} has restarted {restarts} times within an hour, after crashes or kills");
        let remedy = "read its log before each start, and look in dmesg for a lack of memory; for the known causes, \
                      run `quoring events --kind stop`";
        (restarts > 2).then(|| self.finding(kinds::NODE_RESTARTING, detail, remedy))
    }

    fn past_damage(&self) -> Option<Finding> {
        let store = self.roles.node.host.store();
        let is_over = !store.is_corrupted() && store.groups_needing_snapshot().is_empty();
        let detail = |node| format!("the store of {node} was damaged within the last hour, and serves again");
        let remedy = "check its disk and memory, and run `quoring verify`; this finding ends after that hour";
        (is_over && self.troubles(events::Kind::Repair) > 0)
            .then(|| self.finding(kinds::STORE_DAMAGED, detail, remedy))
    }

    fn reset_watchers(&self) -> Option<Finding> {
        let resets = self.increase(10 * MINUTE, |sample| sample.watch_resets);
        let detail = |node| {
            let resets = words::counted(resets, "time");
            format!("watchers at {node} missed changes and were reset {resets} in the last 10 minutes")
        };
        let remedy = "keep bulk writes out of watched prefixes, or split the busiest shard";
        (resets > 0).then(|| self.finding(kinds::WATCHERS_RESET, detail, remedy))
    }

    fn watch_limit(&self) -> Option<Finding> {
        let limits = [
            (
                name::WAITING_REQUESTS,
                MAX_WAITING,
                "waiting requests",
                "spread the clients over more nodes of GET /nodes",
            ),
            (
                name::WATCH_MEMORY_BYTES,
                EVENT_BUDGET.bytes(),
                "unread events",
                "find the slow readers by their Send-Q there: run `ss -tn`",
            ),
            (
                name::WATCHED_TABLES,
                MAX_WATCHED_TABLES as usize,
                "watched tables",
                "watch prefixes of fewer tables",
            ),
        ];
        limits.into_iter().find_map(|(metric, limit, what, remedy)| {
            let percent = 100.0 * self.metrics.sum(metric) / limit as f64;
            let detail = |node| format!("{node} is at {percent:.0} % of its limit on {what}");
            (percent > 80.0).then(|| self.finding(kinds::WATCH_LIMIT_NEAR, detail, remedy))
        })
    }

    /// Names the followers that answer and lag. A dead or full one has its own finding.
    fn lag(&self) -> Option<Finding> {
        let node = &self.roles.node;
        let map = node
            .router
            .map()
            .filter(|_| self.metrics.sum(name::RAFT_REPLICA_LAG_ENTRIES) as u64 > LAGGING_ENTRIES)?;
        let (contacts, mut shards, mut followers, mut most) =
            (PeerContacts::of(node), BTreeSet::new(), BTreeSet::new(), 0);
        for shard in self.led_shards() {
            let status = shard.status();
            for (follower, matched) in status.matched.iter().filter(|(it, _)| status.voters.contains(it)) {
                let lag = status.commit.saturating_sub(*matched);
                if lag > LAGGING_ENTRIES
                    && contacts.hears.contains(follower)
                    && !node.host.is_disk_full(*follower)
                {
                    shards.insert(shard.id());
                    followers.insert(*follower);
                    most = most.max(lag);
                }
            }
        }
        let (first, shards) = (words::addr(&map, *followers.first()?)?, Vec::from_iter(shards));
        let names = words::list(followers.iter().map(|follower| words::node(&map, *follower)));
        let detail =
            format!("the replicas of {} on {names} lag by up to {most} log entries", words::shards(&shards));
        let remedy = format!(
            "check disk and network there; for what the node knows, run `{}`",
            words::health_command(first, self.roles.node.links.requires_tls())
        );
        let mut finding = kinds::REPLICA_LAGGING.finding(detail, remedy);
        finding.nodes =
            followers.iter().filter_map(|follower| words::addr(&map, *follower)).cloned().collect();
        Some(of_shards(finding, shards))
    }

    fn flapping(&self) -> Option<Finding> {
        let (changes, groups) =
            (self.increase(HOUR, |sample| sample.leader_changes), self.metrics.sum(name::RAFT_GROUPS));
        let detail = |node| {
            format!("the groups on {node} keep changing their leaders: {changes} times within an hour")
        };
        let remedy = "look for nodes that restart, stall or lose packets: run `quoring events`";
        (groups > 0.0 && changes as f64 > 5.0 * groups)
            .then(|| self.finding(kinds::LEADERS_FLAPPING, detail, remedy))
    }

    fn failing_snapshots(&self) -> Option<Finding> {
        let failures = self.increase(MINUTE, |sample| sample.snapshot_failures);
        let detail = |node| {
            format!(
                "{node} failed {} to send a snapshot in the last minute",
                words::counted(failures, "time")
            )
        };
        let remedy = "check the disk and the network of the receiver, which the lines \"send a snapshot\" in \
                      the log name; to collect the logs, run `quoring debug report.tar.gz`";
        // A full receiver has its own finding.
        let is_full = |shard: ShardReplica| {
            shard.status().matched.keys().any(|it| self.roles.node.host.is_disk_full(*it))
        };
        (failures > 0 && !self.led_shards().any(is_full))
            .then(|| self.finding(kinds::SNAPSHOTS_FAILING, detail, remedy))
    }

    fn stuck_moves(&self) -> Option<Finding> {
        let increase = |counter: fn(&Counters) -> u64| self.increase(HISTORY_INTERVAL, counter);
        let is_sending = increase(|it| it.snapshot_bytes) > 0 && increase(|it| it.snapshot_failures) == 0;
        let map = self.roles.node.router.map().filter(|_| !is_sending && increase(|it| it.epoch) == 0)?;
        let (mut shards, mut awaited, mut receiver) = (Vec::new(), BTreeSet::new(), None);
        for shard in self.led_shards() {
            let Some((_, planned)) = map.shard(shard.id()) else { continue };
            let (planned, voters) =
                (BTreeSet::from_iter(planned.replicas.iter().copied()), shard.voter_sets());
            if voters.iter().any(|voters| *voters != planned) {
                shards.push(shard.id());
                let added = voters.iter().flat_map(|voters| planned.difference(voters));
                receiver = receiver.or(added.copied().min());
                awaited
                    .extend(voters.iter().flat_map(|voters| planned.symmetric_difference(voters)).copied());
            }
        }
        let names = words::list(awaited.iter().map(|node| words::node(&map, *node)));
        let detail = format!("the move of {} makes no progress; it concerns {names}", words::shards(&shards));
        let remedy = match receiver.and_then(|node| map.workers.get(&node)) {
            Some(worker) => format!(
                "check disk and log of worker {0}, which gets a replica; to do without it, run `quoring drain {0}`",
                worker.id
            ),
            None => "check the disks and the logs of these workers".to_owned(),
        };
        let mut finding = kinds::MOVES_STUCK.finding(detail, remedy);
        finding.nodes = awaited.iter().filter_map(|node| words::addr(&map, *node)).cloned().collect();
        (!shards.is_empty()).then(|| of_shards(finding, shards))
    }

    fn idempotency_records(&self) -> Option<Finding> {
        let is_full = |fill: f64| fill > 0.9;
        let led = is_full(self.metrics.sum(name::IDEMPOTENCY_FILL_RATIO)).then(|| self.led_shards())?;
        let full = led.filter(|shard| shard.idempotency_usage().is_some_and(|usage| is_full(usage.fill)));
        let shards: Vec<_> = full.map(|shard| shard.id()).collect();
        let oldest =
            words::duration(Duration::from_secs(self.metrics.sum(name::IDEMPOTENCY_OLDEST_SECONDS) as u64));
        let remedy = format!("keep retries within {oldest}, and run `quoring split {}`", shards.first()?);
        let detail = |_| {
            let shards = words::shards(&shards);
            format!(
                "the idempotency records of {shards} are near their limit, so a late retry may get 504, \
                 or be applied again if it has no Quoring-Birth"
            )
        };
        let finding = self.finding(kinds::IDEMPOTENCY_RECORDS_FULL, detail, remedy);
        Some(of_shards(finding, shards))
    }

    fn time_ahead(&self) -> Option<Finding> {
        let led = (self.metrics.sum(name::SHARDS_AHEAD) > 0.0).then(|| self.led_shards())?;
        let shards: Vec<_> = led.filter(|shard| shard.time_ahead_ms() > 0).map(|shard| shard.id()).collect();
        // curl makes one request for each item in braces.
        let ids = shards.iter().map(GroupId::to_string).reduce(|all, id| format!("{all},{id}"))?;
        let ids = if shards.len() > 1 { format!("{{{ids}}}") } else { ids };
        let node = words::url(&self.roles.node.advertise, self.roles.node.links.requires_tls());
        let url =
            format!("{}/cluster/shards/{ids}/time", self.monitor.config.public_url.as_ref().unwrap_or(&node));
        let remedy = format!("set the clocks; once they are right, run `curl -X POST {}`", quote(&url));
        let detail =
            |_| format!("the time of {} is ahead of the clocks, so TTLs stand still", words::shards(&shards));
        let finding = self.finding(kinds::SHARD_TIME_AHEAD, detail, remedy);
        Some(of_shards(finding, shards))
    }

    /// At the coordinators' leader: what the last comparison of replicas has shown.
    fn verdicts(&self) -> Vec<Finding> {
        let leader = self.roles.coordinator.as_ref().filter(|coordinator| coordinator.led_group().is_ok());
        let Some(report) = leader.and_then(|leader| verifier::report(leader).ok()) else { return Vec::new() };
        let is_recent = self.increase(HOUR, |sample| sample.diverged) > 0;
        let kind_of = |verdict: &verification::Finding| match verdict.result {
            Outcome::Conflict => Some(kinds::REPLICAS_IN_CONFLICT),
            Outcome::Damaged => Some(kinds::REPLICA_DIVERGED),
            Outcome::Consistent => is_recent.then_some(kinds::REPLICA_DIVERGED),
            Outcome::Incomplete => Some(kinds::SHARDS_UNVERIFIED),
        };
        let describe = |kind: Kind| {
            let verdicts = || report.findings.iter().filter(move |verdict| kind_of(verdict) == Some(kind));
            let shards: Vec<_> = verdicts().map(|verdict| verdict.shard).collect();
            let workers: BTreeSet<_> =
                verdicts().flat_map(|it| it.damaged.iter().chain(&it.missing)).collect();
            let (names, workers) = (words::shards(&shards), words::list(workers));
            let (detail, remedy) = match kind {
                kinds::REPLICAS_IN_CONFLICT => (
                    format!("the replicas of {names} differ, and no majority agrees"),
                    "decide which is right, as docs/operations/recovery.md#replicas-that-differ says, and run \
                     `quoring verify`",
                ),
                kinds::REPLICA_DIVERGED => (
                    format!(
                        "the replica of {names} on {workers} differed from the others, and may have given wrong answers"
                    ),
                    "check that machine's memory and disk; to see whether the replica is rebuilt yet, \
                     run `quoring verify --last`",
                ),
                _ => (
                    format!(
                        "the replicas of {names} are not known to be equal, as not all could be compared"
                    ),
                    "wait until all their workers run and have disk space, and run `quoring verify`",
                ),
            };
            (!shards.is_empty()).then(|| of_shards(kind.finding(detail, remedy.to_owned()), shards))
        };
        let kinds = [kinds::REPLICAS_IN_CONFLICT, kinds::REPLICA_DIVERGED, kinds::SHARDS_UNVERIFIED];
        kinds.into_iter().filter_map(describe).collect()
    }
}

/// Says how to renew the node's certificate, with all its names.
fn renewal(tls: &Tls, files: &config::Tls) -> String {
    if tls.expiring_authority().is_some() {
        return "rotate the CA, as docs/operations/security.md#rotating-the-ca says".to_owned();
    }
    let hosts = tls.hosts().iter().map(|host| quote(host)).collect::<Vec<_>>().join(" ");
    let name = files.cert.file_stem().unwrap_or_default().to_string_lossy();
    let command = format!("quoring cert node {hosts} --name {} --renew", quote(&name));
    let made = ["pem", "key"].map(|extension| files.cert.with_extension(extension));
    match files.cert.with_file_name("ca.key").is_file() && made.each_ref() == [&files.cert, &files.key] {
        true => format!(
            "renew it, which needs no restart; on that machine, run `{command} --dir {}`",
            argument(&files.cert.with_file_name("."))
        ),
        false => format!(
            "renew it, which needs no restart; where you keep tls/ca.key, run `{command}`; then copy the two new \
             files to {} and {} at that node",
            argument(&files.cert),
            argument(&files.key)
        ),
    }
}

/// Returns a path as the argument of a command that runs in any directory.
fn argument(path: &Path) -> String {
    quote(&path::absolute(path).unwrap_or_else(|_| path.to_owned()).to_string_lossy()).into_owned()
}

fn of_shards(mut finding: Finding, shards: Vec<GroupId>) -> Finding {
    finding.shards = shards;
    finding
}
