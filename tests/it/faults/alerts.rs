//! The dashboard and the alerts in a real Prometheus: every panel has data, a healthy cluster raises none,
//! and every alert fires when its fault is made, while `quoring status` names that fault. One cluster goes
//! through all faults.

use std::{
    cell::RefCell,
    collections::BTreeSet,
    fs,
    time::{Duration, Instant},
};

use futures_util::{StreamExt as _, stream};
use rustix::{
    fs::{FallocateFlags, fallocate, fstatvfs},
    io::Errno,
};
use serde_json::{Value, json};

use super::{
    lost_backups::forge,
    schedules::folder,
    splits::incompressible,
    standby::Sites,
    verify::{falsify, start_run, until_report},
};
use crate::etcd::{
    client::{Etcd, until_ok},
    tenants::{begin_restore, set_quota},
};
use crate::harness::{
    Cluster, Disk, HEAL, Http, Load, Node, Prometheus, Raw, Role, Spec, WallClock, can_mount, check_named,
    decided, eventually, free_port, quoring,
};

const SETTINGS: &str = "ping_interval = \"200ms\"\ninactive_after = \"2s\"\nreplace_after = \"1h\"";

/// Limit on the descriptors of one worker.
const DESCRIPTORS: usize = 320;

/// One coordinator, and one shard on three workers. The last worker has `clock` and few descriptors.
struct Drill {
    prometheus: Prometheus,
    /// A worker with a small disk, which joins late. Until then it is down, so it has a job of its own.
    spare: Node,
    cluster: Cluster,
    /// Those of the first two workers, and of the spare.
    disks: [Disk; 3],
    clock: WallClock,
    fired: RefCell<BTreeSet<String>>,
}

#[tokio::test]
#[ignore = "needs an outside program: .ci/test release"]
async fn panels_have_data_and_alerts_fire_at_their_faults() {
    if !can_mount() {
        return;
    }
    let Some(drill) = Drill::start().await else { return };
    let _load = Load::start("alerts", 1, &[drill.gateway().port]);
    drill.be_healthy().await;
    drill.neglect_the_machines().await;
    drill.lose_files().await;
    drill.falsify_replicas().await;
    drill.restart_the_leader().await;
    drill.move_to_a_bad_disk().await;
    drill.overdo_the_watches().await;
    drill.fill_a_keyspace().await;
    drill.lose_the_nodes().await;

    let rules = drill.prometheus.get("rules").await.unwrap();
    for rule in items(&rules["groups"]).flat_map(|group| items(&group["rules"])) {
        let name = rule["name"].as_str().unwrap();
        assert!(drill.fired.borrow().contains(name) || OF_TWO_SITES.contains(&name), "no fault for {rule}");
        assert!(rule["annotations"]["runbook"].is_string(), "no runbook for {rule}");
    }
}

/// The alerts that need a source and its standby.
const OF_TWO_SITES: [&str; 3] = ["QuoringStandbyLagging", "QuoringStandbyStopped", "QuoringBackupGap"];

#[tokio::test]
#[ignore = "needs an outside program: .ci/test release"]
async fn a_standby_raises_alerts_only_at_its_faults() {
    let sites = Sites::start("alerts-standby", 1).await;
    let job = |name, cluster: &Cluster| {
        let targets = [format!("127.0.0.1:{}", cluster.any().port)];
        json!({ "job_name": name, "static_configs": [{ "targets": targets }] })
    };
    let jobs = json!([job("source", &sites.source), job("standby", &sites.standby)]);
    let Some(prometheus) = Prometheus::with_jobs(sites.source.dir.path(), jobs) else { return };
    let until_data = async |query: &str| {
        let has_data = async || prometheus.has_data(query).await?.then_some(()).ok_or("no data".to_owned());
        eventually(query, HEAL, has_data).await
    };
    let fires = async |name| until_data(&format!("ALERTS{{alertname='{name}',alertstate='firing'}}")).await;
    let mut follower = sites.follow();
    sites.until_reached(&sites.next_backup().await).await;
    let alerts = "last_over_time(ALERTS{job='standby',alertname!~'.*AtRisk'}[2s])";
    until_data(&format!("absent({alerts}) and on () quoring_standby{{job='standby'}} == 1")).await;
    follower.kill().await.unwrap();
    fires(OF_TWO_SITES[0]).await;
    sites.damage_a_delta().await;
    let _follower = sites.follow();
    fires(OF_TWO_SITES[1]).await;
    sites.open_a_gap().await;
    fires(OF_TWO_SITES[2]).await;
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Returns the queries of the dashboard's panels and variables, as Grafana would send them.
fn dashboard_queries() -> Vec<String> {
    let text = include_str!("../../../docs/grafana/quoring.json");
    let text = text.replace("$job", "quoring").replace("$instance", ".+").replace("$__rate_interval", "1m");
    let dashboard: Value = serde_json::from_str(&text).unwrap();
    // A collapsed row has its panels inside.
    let panels = items(&dashboard["panels"]).flat_map(|panel| items(&panel["panels"]).chain([panel]));
    let targets =
        panels.filter(|panel| panel["type"] != "row").flat_map(|panel| panel["targets"].as_array().unwrap());
    let variables = dashboard["templating"]["list"].as_array().unwrap().iter().filter_map(|variable| {
        Some(variable["query"].as_str()?.strip_prefix("label_values(")?.rsplit_once(',')?.0)
    });
    targets.map(|target| target["expr"].as_str().unwrap()).chain(variables).map(str::to_owned).collect()
}

impl Drill {
    async fn start() -> Option<Self> {
        // With small memtables the log is soon compacted, and a new replica needs a snapshot.
        let args = &["--memtables=12MiB"];
        let spec = Spec { coordinators: 1, shards: 1, settings: SETTINGS, args, ..Spec::default() };
        let mut cluster = Cluster::unstarted("alerts", spec).await;
        let dir = &cluster.dir.path().to_owned();
        for args in [&["cert", "ca"][..], &["cert", "node", "127.0.0.1"]] {
            quoring(dir, args).await.exits(0);
        }
        let seed = format!("127.0.0.1:{}", cluster.nodes[0].port);
        let mut spare = Node::new(dir, Role::Worker, free_port(), &seed, args);
        let prometheus = Prometheus::start(dir, &[("quoring", &cluster.ports()), ("spare", &[spare.port])])?;

        let disks = ["first", "second", "spare"].map(|name| Disk::new(&dir.join(name)));
        let clock = WallClock::new(&dir.join("clock"));
        cluster.nodes[1].set_command_prefix(disks[0].command_prefix());
        cluster.nodes[1].add_args(&["--audit=worker-audit.log"]);
        cluster.nodes[2].set_command_prefix(disks[1].command_prefix());
        let limit = vec!["prlimit".into(), format!("--nofile={DESCRIPTORS}").into()];
        cluster.nodes[3].set_command_prefix([limit, clock.command_prefix()].concat());
        // Only the spare sees its disk; the link leads there from outside.
        let mount = r#"mkdir -p "$0" && mount -t tmpfs -o size=512m tmpfs "$0" &&
            ln -s "/proc/$$/root$0" small-disk && exec "$@""#;
        let prefix =
            ["unshare", "--map-root-user", "--mount", "sh", "-c", mount, spare.dir.to_str().unwrap()];
        spare.set_command_prefix([prefix.map(Into::into).into(), disks[2].command_prefix()].concat());
        for node in cluster.nodes.iter_mut().chain([&mut spare]) {
            node.set_tls(&dir.join("tls"), Some("permissive"));
            node.add_args(&["--tls-client-auth=optional"]);
        }
        cluster.restart_all().await;
        Some(Self { prometheus, spare, cluster, disks, clock, fired: RefCell::default() })
    }

    fn gateway(&self) -> Http {
        self.cluster.nodes[0].http()
    }

    async fn until_data(&self, query: &str) {
        eventually(query, HEAL, async || match self.prometheus.has_data(query).await? {
            true => Ok(()),
            false => Err(format!("no data; alerts: {}", self.prometheus.get("alerts").await?)),
        })
        .await;
    }

    /// Checks that an alert fires now, for this node if there is one, and that the diagnosis agrees.
    async fn check_firing(&self, name: &str, node: Option<&Node>) -> Result<(), String> {
        let failure = name;
        let (name, data) = (format!("Quoring{name}"), self.prometheus.get("alerts").await?);
        let alert = items(&data["alerts"]).find(|alert| {
            alert["labels"]["alertname"] == name
                && alert["state"] == "firing"
                && node.is_none_or(|node| alert["labels"]["instance"] == format!("127.0.0.1:{}", node.port))
        });
        let summary = alert.ok_or_else(|| data.to_string())?["annotations"]["summary"].as_str().unwrap();
        assert!(
            summary.contains("127.0.0.1:") || summary.contains(" quoring "),
            "it names no place: {summary}"
        );
        // Only Prometheus knows what it scrapes.
        if failure != "NotScraped" {
            let failure = &failure.replace("LongOverdue", "Overdue");
            check_named(self.cluster.nodes.iter().find(|node| node.is_up()).unwrap(), failure, node).await?;
        }
        eprintln!("{name}: {summary}");
        self.fired.borrow_mut().insert(name);
        Ok(())
    }

    async fn until_firing(&self, names: &[&str], node: Option<&Node>) {
        for name in names {
            eventually(name, HEAL, async || self.check_firing(name, node).await).await;
        }
    }

    async fn be_healthy(&self) {
        decided(self.gateway().put("/kv/key", "right").header("idempotency-key", "once")).await.is(200);
        // Not even a pending one, in four evaluations. A busy machine may cause real ones before that.
        let alerts = "last_over_time(ALERTS{alertname!='QuoringCoordinatorsAtRisk'}[2s])";
        self.until_data(&format!("count(up offset 2s == 1) == 4 unless count({alerts})")).await;
        // This cluster has one coordinator.
        self.until_firing(&["CoordinatorsAtRisk"], None).await;
        let etcd = Etcd::plain(self.gateway().port).await;
        until_ok(async || etcd.put("large", vec![0; 90 << 10]).await).await;
        for query in dashboard_queries() {
            self.until_data(&query).await;
        }
        self.until_data("quoring_idempotency_oldest_seconds > 1").await;
        for node in self.cluster.each().take(2) {
            let found = self.prometheus.lint(&node.get("/metrics").await.is(200).text());
            // promtool wants seconds, but releases have promised these.
            let kept = ["quoring_tls_certificate_days_left ", "quoring_store_sync_microseconds_total "];
            assert!(found.lines().all(|line| kept.iter().any(|name| line.starts_with(name))), "{found}");
        }
    }

    /// Makes faults that do not hide each other, all at once.
    async fn neglect_the_machines(&self) {
        let [first, second, third] = [0, 1, 2].map(|index| self.cluster.worker(index));
        quoring(self.cluster.dir.path(), &["cert", "node", "127.0.0.1", "--renew", "--days=1"])
            .await
            .exits(0);
        second.hang_up();
        // The log and the audit log, which lie beside the directory of data.
        self.disks[0].fail(Errno::NOSPC, "w", "-alerts/worker-");
        first.http().put("/kv/unaudited", "").await;
        self.disks[..2].iter().for_each(|disk| disk.set_slow(true));
        self.clock.is_ahead(3_600);
        let mut idle = Vec::new();
        for _ in 0..DESCRIPTORS {
            idle.push(Raw::connect(third.port).await);
        }
        self.until_firing(&["AuditLogFailing", "LogLinesDropped"], Some(first)).await;
        drop(idle);
        self.until_firing(&["ConnectionsRefused", "ClockWrong", "NodeNotReady"], Some(third)).await;
        self.clock.is_ahead(0);
        self.disks[0].mend();
        self.until_firing(&["CertificateExpiring", "CertificateAboutToExpire", "SlowSyncs"], Some(second))
            .await;
        self.until_firing(&["SlowCommits"], None).await;
        self.disks[..2].iter().for_each(|disk| disk.set_slow(false));
    }

    /// Takes away the nodes' key, and the destination of the backups.
    async fn lose_files(&self) {
        let (dir, server) = (self.cluster.dir.path(), format!("--server=127.0.0.1:{}", self.gateway().port));
        fs::create_dir(dir.join("backups")).unwrap();
        let back_up = async |key: &str| {
            fs::write(dir.join("backup.key"), key.repeat(64)).unwrap();
            let line = format!(
                "backup schedule backups --every=2s --keep=1h --key-file=backup.key --now --json {server}"
            );
            let printed = quoring(dir, &line.split(' ').collect::<Vec<_>>()).await.exits(0).stdout;
            folder(&printed.parse::<Value>().unwrap()["last_good"]["to"])
        };
        let (first, second) = (back_up("1").await, back_up("1").await);
        back_up("2").await;
        forge(&first);
        fs::remove_dir_all(second).unwrap();
        self.until_firing(&["BackupKeyChanged", "BackupsForeign", "BackupsLost"], None).await;
        self.until_data("time() - quoring_backup_last_success_timestamp_seconds < 600").await;
        fs::rename(dir.join("backups"), dir.join("backups.aside")).unwrap();
        fs::write(dir.join("backups"), "").unwrap();
        fs::rename(dir.join("tls/node.key"), dir.join("key.aside")).unwrap();
        self.until_firing(&["CannotRestart"], Some(self.cluster.worker(0))).await;
        fs::rename(dir.join("key.aside"), dir.join("tls/node.key")).unwrap();
        self.until_firing(&["BackupFailed", "BackupOverdue", "BackupLongOverdue"], None).await;
        quoring(dir, &["backup", "schedule", "--off", &server]).await.exits(0);
    }

    async fn restart_the_leader(&self) {
        let primary = self.gateway().get("/ring?key=key").await.json()["replicas"][0].take();
        let primary = self.cluster.named(primary.as_str().unwrap());
        let leads = format!("quoring_raft_groups_led{{instance='127.0.0.1:{}'}} == 1", primary.port);
        let another_leads = leads.replacen('=', "!=", 1) + " unless quoring_cluster_leader";
        eventually("the leader flaps", 2 * HEAL, async || {
            primary.kill();
            self.until_data(&another_leads).await;
            primary.start();
            self.until_data(&leads).await;
            self.check_firing("NodeRestarting", Some(primary)).await?;
            self.check_firing("LeadersFlapping", None).await
        })
        .await;
        self.until_data("quoring_raft_elections_total > quoring_raft_elections_lost_total").await;
    }

    async fn falsify_replicas(&self) {
        let [coordinator, first, second, third] = &self.cluster.nodes[..] else { panic!("four nodes") };
        falsify(first, "right", "one lie").await;
        start_run(coordinator).await;
        self.until_firing(&["ReplicaDiverged"], None).await;
        until_report(coordinator, |report| report["ok"] == true).await;

        falsify(second, "right", "one lie").await;
        falsify(third, "right", "another lie").await;
        start_run(coordinator).await;
        self.until_firing(&["ReplicasInConflict", "ShardsUnverified"], None).await;
        decided(self.gateway().put("/kv/key", "right")).await.is(200);
        start_run(coordinator).await;
        until_report(coordinator, |report| report["ok"] == true).await;
    }

    /// Moves the third worker's replica to the spare.
    async fn move_to_a_bad_disk(&self) {
        let mut value = incompressible(1 << 20);
        for column in 0..12 {
            decided(self.gateway().put(format!("/data/wide/row/{column}"), value())).await.is(200);
        }
        // Only further writes make a node purge what a compaction in the middle of a round has left.
        let compacted = "count(quoring_store_log_bytes_total - quoring_store_log_held_bytes > 2e6) == 3";
        let mut next_round = Instant::now();
        eventually("every log is compacted", HEAL, async || {
            if next_round <= Instant::now() {
                for _ in 0..4 {
                    decided(self.gateway().put("/kv/large", vec![b'x'; 1 << 20])).await.is(200);
                }
                next_round = Instant::now() + Duration::from_secs(10);
            }
            self.prometheus.has_data(compacted).await?.then_some(()).ok_or_else(|| "not yet".to_owned())
        })
        .await;
        self.disks[2].fail(Errno::IO, "ws", "/snapshot/");
        self.spare.start();
        let drain = format!("/cluster/workers/{}/drain", self.cluster.worker(2).id());
        eventually("the drain is taken", HEAL, async || {
            let response = self.gateway().call("POST", &drain).await;
            if response.status == 202 { Ok(()) } else { Err(response.text()) }
        })
        .await;
        self.until_firing(&["DiskLow"], Some(&self.spare)).await;
        self.until_firing(&["SnapshotsFailing", "MovesStuck"], None).await;
        self.until_data("quoring_cluster_move_bytes > 0 and quoring_cluster_move_lag_entries > 0").await;
        // No split begins during a move, so the cluster keeps its one shard.
        self.cluster.change_settings(&json!({ "split_size": "1MiB" })).await;
        self.until_firing(&["ShardCannotSplit"], None).await;
        self.cluster.change_settings(&json!({ "split_size": null })).await;
        self.disks[2].mend();
        self.until_data("quoring_cluster_moves == 0").await;
        self.until_data("max(quoring_snapshot_sent_bytes_total) > 2 ^ 20").await;
    }

    async fn overdo_the_watches(&self) {
        let gateway = self.gateway();
        let mut watcher = Raw::connect(gateway.port).await;
        watcher
            .send("GET /watch/bulk HTTP/1.1\r\nhost: 127.0.0.1\r\naccept: text/event-stream\r\n\r\n")
            .await;
        assert_eq!(watcher.read_response().await.unwrap().0, 200);
        // These cells are one write to a row, and a write may have 8 MiB of events.
        let value = "x".repeat(250 << 10);
        let put =
            |c: String| json!({ "op": "put", "table": "bulk", "row": "r", "column": c, "value": value });
        let writes: Vec<_> = (0..34).map(|column: u32| column.to_string()).map(put).collect();
        decided(gateway.post("/batch", &json!(writes))).await.is(200);

        // These are just over four fifths of the tables that a shard can have watched.
        let watch = |table: u32| async move {
            decided(gateway.get(format!("/watch/table-{table}"))).await.is(200);
        };
        stream::iter(0..820).for_each_concurrent(32, watch).await;
        self.until_firing(&["WatchersReset"], Some(&self.cluster.nodes[0])).await;
        self.until_firing(&["WatchLimitNear"], None).await;
    }

    async fn fill_a_keyspace(&self) {
        let gateway = self.gateway();
        quoring(self.cluster.dir.path(), &["cert", "client", "host-1", "--days=3"]).await.exits(0);
        let host = Etcd::tls(gateway.port, &self.cluster.dir.path().join("tls"), Some("host-1")).await;
        until_ok(async || host.get("large").await).await;
        self.until_firing(&["KeyspaceUnconfirmed", "ClientCertificateExpiring"], None).await;
        for (call, alert) in [
            (set_quota(gateway, "default", "100KiB"), "KeyspaceNearlyFull"),
            (set_quota(gateway, "default", "91KiB"), "KeyspaceFull"),
            (begin_restore(gateway, "default"), "KeyspaceRestoreUnfinished"),
        ] {
            decided(call).await.is(200);
            self.until_firing(&[alert], None).await;
        }
    }

    async fn lose_the_nodes(&self) {
        let [coordinator, first, second, _] = &self.cluster.nodes[..] else { panic!("four nodes") };
        self.disks[0].hang();
        for _ in 0..250 {
            decided(self.gateway().put("/kv/missed", "")).await.is(200);
        }
        self.until_firing(&["DiskStalled"], Some(first)).await;
        self.until_firing(&["ReplicaLagging"], None).await;

        first.kill();
        // Each idempotency record has the large value in it.
        let batch = json!([
            { "op": "get", "key": "large" },
            { "op": "put", "table": "other", "row": "large", "column": "c", "value": "" },
        ]);
        for key in 0..58 {
            // A batch is 200 even if its shard has not answered, and then leaves no record.
            eventually("the batch is applied", HEAL, async || {
                let call = self.gateway().post("/batch", &batch).header("idempotency-key", key.to_string());
                let results = decided(call).await.is(200).json();
                if items(&results).all(|it| it["status"] == 200) {
                    Ok(())
                } else {
                    Err(results[1].to_string())
                }
            })
            .await;
        }
        self.until_firing(&["NodeDown"], Some(first)).await;
        self.until_firing(&["ShardsUnderReplicated", "ShardsAtRisk", "IdempotencyRecordsFull"], None).await;
        eventually("/cluster shows the lag", HEAL, async || {
            let status = self.gateway().get("/cluster").await.json();
            if status["shards"][0]["lag"].as_u64() > Some(250) { Ok(()) } else { Err(status.to_string()) }
        })
        .await;

        decided(self.gateway().call("POST", "/leases?ttl=100s")).await.is(201);
        let second_leads = second.http().get("/metrics").await.text().contains("\nquoring_raft_groups_led 1");
        let of_follower = &self.disks[if second_leads { 2 } else { 1 }];
        of_follower.hang();
        eventually("jobs fail", 2 * HEAL, async || self.check_firing("JobsFailing", None).await).await;
        of_follower.heal();

        // Each request that fails takes all of its time.
        self.cluster.shorten_timeout("1s").await;
        second.kill();
        let filler = fs::File::create(self.cluster.dir.path().join("small-disk/filler")).unwrap();
        let disk = fstatvfs(&filler).unwrap();
        fallocate(&filler, FallocateFlags::empty(), 0, disk.f_bavail * disk.f_frsize * 2 / 3).unwrap();
        self.until_firing(&["DiskFull"], Some(&self.spare)).await;
        self.until_firing(&["ShardsUnavailable", "RequestsFailing"], None).await;

        // The falsified replica may have been rebuilt between two scrapes. This one has no peers for that.
        self.spare.kill();
        coordinator.kill();
        fs::write(second.dir.join("DIVERGED"), "it differs").unwrap();
        second.start();
        self.until_firing(&["StoreDamaged"], Some(second)).await;
        self.until_firing(&["NoCoordinatorLeader"], None).await;
        self.prometheus.drop_targets();
        self.until_firing(&["NotScraped"], None).await;
    }
}
