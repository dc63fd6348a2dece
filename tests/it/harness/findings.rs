//! The table from each failure to the words that an operator sees. The tests that cause a failure look it up
//! here, and `faults/remedies` also follows the remedies. With `QUORING_SCREENSHOTS=DIR`, the tests open
//! the console in Chromium, and keep its picture.

use std::{env, path::Path, process::Stdio, sync::LazyLock};

use regex::Regex;
use serde_json::Value;
use tokio::process::Command;

use super::{HEAL, Node, Output, QUORING, ROOT, decided, eventually, finish, host_of, quoring};

/// The failure, the kind of its finding, and words of that finding. `NODE` stands for the address of the node
/// that has failed.
#[rustfmt::skip]
const FAILURES: &[(&str, &str, &[&str])] = &[
    // The alerts of docs/alerts.yaml.
    ("NoCoordinatorLeader", "no-coordinator-leader", &["the coordinators", "no majority", "quoring recover coordinators"]),
    ("ShardsUnavailable", "shards-unavailable", &["no majority, so only stale reads work", "quoring recover shard"]),
    ("ShardsUnderReplicated", "shards-at-risk", &["as a replica is down", "restart worker"]),
    ("CoordinatorsAtRisk", "coordinators-at-risk", &["would stop the coordinators", "start 2 more serve nodes"]),
    ("ShardsAtRisk", "shards-at-risk", &["would stop shard 1", "quoring remove"]),
    ("MovesStuck", "moves-stuck", &["the move of shard 1 makes no progress", "quoring drain"]),
    ("ShardCannotSplit", "shard-cannot-split", &["cannot split", "one row, above all in the table", "quoring settings set split_size="]),
    ("RequestsFailing", "requests-failing", &["requests for data failed at"]),
    ("ReplicaDiverged", "replica-diverged", &["differed from the others", "quoring verify --last"]),
    ("ReplicasInConflict", "replicas-in-conflict", &["differ, and no majority agrees", "quoring verify"]),
    ("ShardsUnverified", "replicas-in-conflict", &["the replicas of shard 1 differ"]),
    ("SlowCommits", "slow-commits", &["is slow to commit", "Prefer: timing"]),
    ("ReplicaLagging", "replica-lagging", &["NODE lag by up to"]),
    ("LeadersFlapping", "leaders-flapping", &["keep changing their leaders", "quoring events"]),
    ("SnapshotsFailing", "snapshots-failing", &["to send a snapshot"]),
    ("IdempotencyRecordsFull", "idempotency-records-full", &["a late retry may get 504", "quoring split 1"]),
    ("WatchersReset", "watchers-reset", &["NODE missed changes and were reset"]),
    ("WatchLimitNear", "watch-limit-near", &["of its limit on watched tables"]),
    ("KeyspaceNearlyFull", "keyspace-nearly-full", &["default is nearly full", "KiB of", "revision 0 to 2"]),
    ("KeyspaceFull", "keyspace-full", &["default is full", "quoring keyspace update default --quota 1MiB"]),
    ("KeyspaceRestoreUnfinished", "keyspace-restore-unfinished", &["until its restore ends", "quoring keyspace remove default"]),
    ("SlowSyncs", "slow-syncs", &["NODE is slow to sync", "iostat"]),
    ("DiskStalled", "disk-stalled", &["NODE hangs", "dmesg", "quoring drain"]),
    ("DiskLow", "disk-low", &["NODE is low", "delete data"]),
    ("DiskFull", "disk-full", &["NODE is full", "free, and disk_reserve is", "free or add space"]),
    // That test damages a store by fencing its worker.
    ("StoreDamaged", "replica-diverged", &["NODE differs from the other replicas", "memory and disk"]),
    ("NodeDown", "node-down", &["NODE is down", "restart ", "if it is lost for good, ", "run quoring"]),
    ("NodeNotReady", "clock-wrong", &["NODE is in doubt"]),
    ("NodeRestarting", "node-restarting", &["NODE has restarted", "quoring events --kind stop"]),
    ("ClockWrong", "clock-wrong", &["the clock of", "NODE", "timedatectl"]),
    ("CertificateExpiring", "certificate-about-to-expire", &["NODE, the node's TLS certificate expires in"]),
    ("CertificateAboutToExpire", "certificate-about-to-expire", &["NODE", "quoring cert node 127.0.0.1", "--renew"]),
    ("ConnectionsRefused", "connections-refused", &["NODE has refused", "ss -tn"]),
    ("AuditLogFailing", "audit-log-failing", &["NODE could not write its audit log"]),
    ("LogLinesDropped", "log-lines-dropped", &["NODE has dropped"]),
    ("JobsFailing", "jobs-failing", &["keeps failing to", "count the time of leases", "in shard 1"]),
    ("CannotRestart", "cannot-restart", &["NODE would not start again", "--check safe-to-stop"]),
    ("BackupFailed", "backup-failed", &["the scheduled backup to", "failed at", "quoring backup schedule --now"]),
    ("BackupOverdue", "backup-overdue", &["is overdue", "quoring backup schedule --now"]),
    ("BackupGap", "backup-gap", &["have a gap", "quoring backup list"]),
    ("StandbyLagging", "standby-lagging", &["behind its source", "--promote"]),
    ("StandbyStopped", "standby-stopped", &["has stopped following", ".delta", "have the source take a backup"]),
    ("BackupsLost", "backups-lost", &["cannot be restored", "quoring backup schedule --confirm gap"]),
    ("BackupKeyChanged", "backup-key-changed", &["has changed", "quoring backup schedule --confirm key"]),
    ("BackupsForeign", "backups-foreign", &["did not write", "quoring backup schedule --confirm foreign"]),
    ("KeyspaceUnconfirmed", "keyspace-unconfirmed", &["a keyspace of its own", "quoring keyspace confirm host-1"]),
    ("ClientCertificateExpiring", "client-certificate-expiring", &["host-1 expires within 3 days"]),
    // The further failures of docs/operations/recovery.md.
    ("rows with one beginning", "shard-cannot-split", &["the same 8 bytes", "another partitioner", "quoring settings set split_size="]),
    ("a large keyspace", "shard-cannot-split", &["the etcd keyspace default", "compact", "quoring settings set split_size="]),
    ("a dead machine", "node-down", &["NODE is down", "quoring replace NODE"]),
    ("a lost majority with tokens", "shards-unavailable", &["NODE is down", "even stale reads", "local.token"]),
    ("an unfinished recovery", "shards-unavailable", &["NODE was given up", "switched off", "quoring recover shard"]),
    ("too few nodes", "coordinators-at-risk", &["start 2 more serve nodes with --join NODE"]),
    ("too few coordinators", "coordinators-at-risk", &["there is only one", "quoring coordinators add"]),
    ("too few replicas", "shards-at-risk", &["one replica is too few", "quoring settings set replication=3"]),
    ("a failed manual backup", "backup-failed", &["the backup to", "quoring backup forget"]),
    ("a restored schedule", "backup-overdue", &["is paused", "quoring backup schedule --resume"]),
    ("a silent machine", "node-down", &["NODE does not answer", "check the process, the machine and the network"]),
    ("a silent majority", "shards-unavailable", &["no majority", "NODE does not answer", "not merely cut off"]),
    ("a cut", "network-cut", &["NODE runs, but cannot be reached from", "repair the network"]),
    ("a lost only copy", "shards-unavailable", &["the only copy of", "NODE is down", "restore a backup"]),
    ("a shard that could not be compared", "shards-unverified", &["not known to be equal", "quoring verify"]),
    ("a rolled back directory", "node-down", &["NODE runs, but takes no part", "quoring health --server http", "://NODE"]),
    ("an own rolled back directory", "node-not-ready", &["was rolled back", "remove the directory"]),
    ("a worker with another time", "node-not-ready", &["NODE is not ready", "clock"]),
    ("clocks that were ahead", "shard-time-ahead", &["TTLs stand still", "NODE/cluster/shards/"]),
    ("no bootstrap", "node-not-ready", &["NODE is not ready"]),
    ("no worker", "shards-unavailable", &["has no worker", "--coordinator NODE"]),
    ("an abandoned node", "node-not-ready", &["given up by quoring recover", "start a new node on an empty one"]),
    ("a past damage", "store-damaged", &["NODE was damaged within the last hour", "quoring verify"]),
    ("a copied directory", "node-not-ready", &["is a copy of that of the node at"]),
    ("a fenced only copy", "shards-unavailable", &["no replica that may serve", "remove the file DIVERGED"]),
    ("a damaged store", "store-damaged", &["NODE is damaged", "check its disk"]),
    ("a wiped directory", "node-down", &["NODE is gone, and another node has its address"]),
    ("a wiped coordinator", "node-down", &["NODE is gone", "quoring coordinators add NODE"]),
    ("an own wiped coordinator", "node-not-ready", &["is new or was lost", "quoring coordinators add NODE"]),
    ("a foreign directory", "node-not-ready", &["clusters never merge"]),
];

/// An order to start a node, with the nodes that it names.
static START_ORDER: LazyLock<Regex> = LazyLock::new(|| Regex::new(r"\brestart [^;]*").unwrap());

pub(crate) fn addr(node: &Node) -> String {
    format!("{}:{}", host_of(node.port), node.port)
}

pub(crate) fn row(failure: &str, failed: Option<&Node>) -> (&'static str, Vec<String>) {
    let (_, kind, words) = FAILURES.iter().find(|(name, ..)| *name == failure).expect("the table has it");
    (kind, words.iter().map(|word| word.replace("NODE", &failed.map(addr).unwrap_or_default())).collect())
}

pub(crate) fn failures() -> impl Iterator<Item = &'static str> {
    FAILURES.iter().map(|(name, ..)| *name)
}

pub(crate) fn kind_of(failure: &str) -> &'static str {
    row(failure, None).0
}

/// Returns whether a text has all these words, however its commands are set off.
fn has_words(text: &str, words: &[String]) -> bool {
    let text = text.replace('`', "").split_whitespace().collect::<Vec<_>>().join(" ");
    words.iter().all(|word| text.contains(word))
}

/// Looks for the finding of a failure in a JSON list, and returns those of its words that people see.
pub(crate) fn shown_words(
    findings: &Value,
    failure: &str,
    failed: Option<&Node>,
) -> Result<Vec<String>, String> {
    let (kind, mut words) = row(failure, failed);
    let all = findings.as_array().unwrap();
    let is_it = |finding: &Value| finding["kind"] == kind && has_words(&finding.to_string(), &words);
    let index =
        all.iter().position(is_it).ok_or_else(|| format!("no {kind} with {words:?} in {findings:#}"))?;
    // People see only the first remedy of each cause.
    if all[..index].iter().any(|earlier| earlier["cause"] == all[index]["cause"]) {
        words.retain(|word| all[index]["detail"].as_str().unwrap().contains(word));
    }
    Ok(words)
}

/// Returns the paragraph with these words in the output of `quoring status`.
pub(crate) fn find_in<'a>(status: &'a str, words: &[String]) -> Option<&'a str> {
    status.split("\n\n").find(|finding| has_words(finding, words))
}

/// Returns the printed commands, apart from the fixed ones for the machine, such as `timedatectl`.
pub(crate) fn commands_in(printed: &str) -> Vec<String> {
    let commands = printed.lines().filter_map(|line| Some(line.strip_prefix("    ")?.split_once("run ")?.1));
    commands
        .filter(|it| ["quoring ", "curl ", "df "].iter().any(|name| it.starts_with(name)))
        .map(str::to_owned)
        .collect()
}

/// Runs a command line in a shell that knows nothing of the cluster.
pub(crate) async fn paste(dir: &Path, line: &str) -> Output {
    let path = format!("{}:{}", Path::new(QUORING).parent().unwrap().display(), env::var("PATH").unwrap());
    let mut shell = Command::new("sh");
    shell.args(["-c", line]).current_dir(dir).env_clear().env("PATH", path);
    shell.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    finish(shell.kill_on_drop(true).spawn().unwrap(), b"").await
}

/// Checks that `observer` has the finding of a failure now, and that `quoring status` prints it with whole
/// commands. No finding may tell the operator to start the `failed` node while it runs.
pub(crate) async fn check_named(observer: &Node, failure: &str, failed: Option<&Node>) -> Result<(), String> {
    let answer =
        observer.http().get("/cluster/diagnosis").attempt().await.map_err(|why| format!("{why:?}"))?;
    let words = shown_words(&answer.is(200).json()["findings"], failure, failed)?;
    let root = observer.log.parent().unwrap();
    let status = quoring(root, &["status", "--server", &addr(observer)]).await;
    if !has_words(&status.stdout, &words) {
        return Err(format!("no {words:?} in {status:?}"));
    }
    // A wrong log filter ends a command just after its arguments were accepted, so the failure stays.
    for command in commands_in(&status.stdout).iter().filter(|command| command.starts_with("quoring ")) {
        paste(root, &format!("{command} --log quoring=no-level")).await.fails(2, &["RUST_LOG"]);
    }
    if let Some(running) = failed.filter(|node| node.is_up()).map(addr) {
        let order = START_ORDER.find_iter(&status.stdout).find(|order| order.as_str().contains(&running));
        order.map_or(Ok(()), |order| Err(format!("it runs, but: {}", order.as_str())))?;
    }
    if env::var_os("QUORING_SCREENSHOTS").is_some() {
        let sources = Path::new(ROOT);
        let mut look = Command::new(sources.join(".ci/tools/playwright"));
        look.arg(sources.join("tests/console/finding.py")).args([&addr(observer), failure]).args(&words);
        let output = look.output().await.unwrap();
        output.status.success().then_some(()).ok_or_else(|| String::from_utf8_lossy(&output.stderr))?;
    }
    Ok(())
}

/// Waits until [`check_named`] passes.
pub(crate) async fn until_named(observer: &Node, failure: &str, failed: Option<&Node>) {
    eventually(failure, HEAL, async || check_named(observer, failure, failed).await).await;
}

/// Waits until `observer` no longer has the finding of a failure.
pub(crate) async fn until_gone(observer: &Node, failure: &str) {
    eventually(&format!("{failure} ends"), HEAL, async || {
        let text = observer.http().get("/cluster/diagnosis").await.is(200).text();
        if text.contains(kind_of(failure)) { Err(text) } else { Ok(()) }
    })
    .await;
}

/// Waits until a node lists an event of this kind with these words, and returns the newest such event.
pub(crate) async fn until_event(observer: &Node, token: &str, kind: &str, words: &str) -> Value {
    eventually(&format!("an event '{kind}' with '{words}'"), HEAL, async || {
        let call = observer.http().get(format!("/cluster/events?kind={kind}")).bearer(token);
        let events = call.attempt().await.map_err(|why| format!("{why:?}"))?.json()["events"].take();
        let found =
            events.as_array().into_iter().flatten().rfind(|it| it["text"].as_str().unwrap().contains(words));
        found.cloned().ok_or_else(|| events.to_string())
    })
    .await
}

/// Waits until the newest of the events `down` and `up` about `node` is of this kind. A node that has neither
/// counts as up.
pub(crate) async fn until_recorded_as(observer: &Node, node: &Node, kind: &str) {
    eventually(&format!("{} is recorded as {kind}", addr(node)), HEAL, async || {
        let events = decided(observer.http().get("/cluster/events?limit=1000")).await.json();
        let is_about = |it: &&Value| it["node"] == addr(node) && (it["kind"] == "down" || it["kind"] == "up");
        let last = events["events"].as_array().unwrap().iter().rfind(is_about);
        let recorded = last.map_or("up", |it| it["kind"].as_str().unwrap());
        if recorded == kind { Ok(()) } else { Err(events.to_string()) }
    })
    .await;
}
