//! Continuous backups and a standby on real processes, while nodes, followers and files are lost.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use serde_json::{Value, json};
use tokio::process::Child;

use super::schedules::{folder, run, until};
use crate::{
    cli::terminal::Terminal,
    harness::{
        Cluster, HEAL, Load, Node, Spec, decided, eventually, findings::until_gone, finish, merge_down_to,
        spawn_quoring, until_named,
    },
};

/// A source with a continuous schedule, and a cluster that awaits a restore. They share only `dir`.
pub(super) struct Sites {
    pub(super) source: Cluster,
    pub(super) standby: Cluster,
    dir: tempfile::TempDir,
}

impl Sites {
    pub(super) async fn start(name: &str, nodes: usize) -> Self {
        Self::with_interval(name, nodes, "1s").await
    }

    async fn with_interval(name: &str, nodes: usize, every: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("key"), "k".repeat(32)).unwrap();
        let source = Cluster::start(name, Spec { nodes, shards: 3, ..Spec::both_roles() }).await;
        let spec = Spec { nodes: 1, shards: 2, args: &["--restore"], ..Spec::both_roles() };
        let standby = Cluster::beside(&format!("{name}-standby"), spec);
        standby.nodes.iter().for_each(Node::start);
        let sites = Self { source, standby, dir };
        run(&sites.source, &format!("backup schedule {} --every {every} --now", sites.from())).await.exits(0);
        eventually("it has shards", HEAL, async || {
            sites.standby.check_healthy(&sites.standby.status().await?)
        })
        .await;
        sites
    }

    fn from(&self) -> String {
        format!("{0}/to --key-file {0}/key", self.dir.path().display())
    }

    pub(super) fn follow(&self) -> Child {
        let line = format!("restore {} --follow --server 127.0.0.1:{}", self.from(), self.standby.any().port);
        spawn_quoring(self.dir.path(), &line.split(' ').collect::<Vec<_>>())
    }

    /// Waits for a backup that has all writes so far, and returns it.
    pub(super) async fn next_backup(&self) -> Value {
        let mut last = Value::Null;
        // The cut of the second one may precede the call, if its file was being written.
        for _ in 0..3 {
            let is_new = |it: &Value| it["last_good"]["moment"].as_str() > last["moment"].as_str();
            last = until(&self.source, "a further backup is good", is_new).await["last_good"].take();
        }
        last
    }

    pub(super) async fn until_reached(&self, backup: &Value) {
        eventually("the standby has the backup", HEAL, async || {
            let status =
                self.standby.any().get("/cluster/standby").attempt().await.map_err(|it| format!("{it:?}"))?;
            let status = status.json();
            if status["moment"].as_str() >= backup["moment"].as_str() {
                Ok(())
            } else {
                Err(status.to_string())
            }
        })
        .await;
    }

    async fn put(&self, key: &str, value: &'static str) -> u64 {
        decided(self.source.any().put(format!("/kv/{key}"), value)).await.is(200).version()
    }

    /// Damages a delta that the standby, whose follower is not running, still needs. The source's coordinator
    /// does not read it again.
    pub(super) async fn damage_a_delta(&self) -> PathBuf {
        let delta = folder(&self.next_backup().await["to"]);
        fs::write(&delta, &fs::read(&delta).unwrap()[..60]).unwrap();
        delta
    }

    /// Removes a delta while the source can take no ordinary backup, so that the gap stays open.
    pub(super) async fn open_a_gap(&self) {
        let noise: String = (0..2_000).map(|_| format!("{:x}", rand::random::<u128>())).collect();
        run(&self.source, "backup schedule --bytes-per-second 1KiB").await.exits(0);
        until(&self.source, "the backup ends", |it| it["running"].is_null()).await;
        self.source.any().put("/kv/noise", noise).await.is(200);
        fs::remove_file(folder(&self.next_backup().await["to"])).unwrap();
        self.next_backup().await;
        // A new leader checks at once what its predecessor would notice with its next survey.
        self.source.kill_all();
        self.source.restart_all().await;
    }
}

fn deltas(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let all = paths.flat_map(|path| if path.is_dir() { deltas(&path) } else { vec![path] });
    all.filter(|path| path.extension().is_some_and(|it| it == "delta")).collect()
}

#[tokio::test]
async fn a_standby_follows_through_faults_and_is_promoted() {
    let sites = Sites::start("standby", 3).await;
    let Sites { source, standby, .. } = &sites;
    let mut follower = sites.follow();
    let load = Load::start("standby", 2, &source.ports());
    sites.put("deleted", "x").await;
    sites.put("kept?ttl=1h", "x").await;
    sites.until_reached(&sites.next_backup().await).await;
    assert!(standby.any().get("/kv/kept").await.problem(503).to_string().contains("standby"));
    standby.any().get("/readyz").await.is(503);
    eventually("a standby can be restarted node by node", HEAL, async || {
        let ready = standby.any().get("/readyz?check=caught-up").await;
        if ready.status == 200 { Ok(()) } else { Err(ready.text()) }
    })
    .await;
    let status = run(standby, "status").await.exits(0).stdout;
    assert!(
        status.contains("standby of") && !status.contains("not ready") && !status.contains("paused"),
        "{status}"
    );

    follower.kill().await.unwrap();
    source.split(source.shards().await[0], "").await;
    for node in &source.nodes {
        load.avoid(node.port).await;
        node.kill();
        node.start();
        source.until_healthy().await;
    }
    merge_down_to(source, 2).await;
    standby.kill_all();
    standby.nodes.iter().for_each(Node::start);
    eventually("the standby answers", HEAL, async || standby.status().await).await;
    let follower = sites.follow();
    source.any().delete("/kv/deleted").await.is(200);
    let add =
        || json!([{ "op": "add", "key": "count", "by": 1 }, { "op": "put", "key": "other", "value": "x" }]);
    source.any().post("/txn", &json!({ "then": add() })).header("idempotency-key", "once").await.is(200);
    source.change_settings(&json!({ "max_value": "32MiB" })).await;
    load.until_more(20).await;
    sites.until_reached(&sites.next_backup().await).await;
    let promote = format!("restore {} --promote", sites.from());
    run(standby, &promote).await.fails(1, &["still writing", "--yes"]);

    let written = load.stop().await;
    sites.next_backup().await;
    let lost = sites.put("lost", "x").await;
    source.kill_all();
    assert!(run(standby, &promote).await.exits(0).stdout.contains("serves the data as of"));
    finish(follower, b"").await.exits(0);
    run(standby, &promote).await.exits(0);
    written.verify(standby).await;
    standby.any().get("/kv/deleted").await.is(404);
    assert!(standby.any().get("/kv/kept").await.is(200).header("quoring-expires").is_some());
    standby.any().post("/txn", &json!({ "then": add() })).header("idempotency-key", "once").await.is(200);
    standby.any().get("/kv/count").await.says("1");
    assert!(standby.any().put("/kv/new", "x").await.is(200).version() > lost);
    assert_eq!(standby.any().get("/cluster/settings").await.json()["max_value"], "32MiB");
    assert_eq!(standby.any().get("/cluster/standby").await.json()["state"], "promoted");
    let starts =
        deltas(sites.dir.path()).into_iter().filter(|path| path.to_string_lossy().contains("-none."));
    assert_eq!(starts.count(), 1, "a fault has made a gap");

    // The promoted cluster continues the history, so `--at` needs no choice between the two.
    run(standby, "backup schedule --resume --now").await.exits(0);
    run(standby, &format!("backup verify {} --at now", sites.from())).await.exits(0);
}

#[tokio::test]
async fn a_time_between_ordinary_backups_is_restored_and_no_gap_is_passed_over() {
    let sites = Sites::start("deltas", 1).await;
    let source = &sites.source;
    let mut moments = Vec::new();
    for value in ["first", "second"] {
        sites.put("k", value).await;
        moments.push(sites.next_backup().await);
    }
    source.any().delete("/kv/k").await.is(200);
    let restore =
        |backup: &Value| format!("restore {} --at {}", sites.from(), backup["moment"].as_str().unwrap());
    run(source, &format!("{} --into kv --key k", restore(&moments[0]))).await.exits(0);
    source.any().get("/kv/k").await.says("first");
    let by_url =
        sites.from().replacen(sites.from().split(' ').next().unwrap(), moments[1]["to"].as_str().unwrap(), 1);
    run(source, &format!("backup verify {by_url}")).await.exits(0);
    let listed = run(source, &format!("backup list {}", sites.from())).await.exits(0).stdout;
    assert!(listed.contains("CONTINUOUS") && listed.lines().count() < 10, "{listed}");
    run(&sites.standby, &restore(&moments[1])).await.exits(0);
    sites.standby.any().get("/kv/k").await.says("second");

    sites.open_a_gap().await;
    until_named(&source.nodes[0], "BackupGap", None).await;
    let refusal = run(source, &format!("backup verify {} --at now", sites.from())).await.exits(1).stderr;
    assert!(refusal.contains("gap between") && refusal.contains("--at"), "{refusal}");
    run(source, "backup schedule --bytes-per-second 0B").await.exits(0);
    until_gone(&source.nodes[0], "BackupGap").await;
    sites.next_backup().await;
    let verify = format!("backup verify {} --at now", sites.from());
    run(source, &verify).await.exits(0);

    // No later delta shows that the last ones are lost.
    sites.next_backup().await;
    source.kill_all();
    deltas(sites.dir.path()).iter().for_each(|delta| fs::remove_file(delta).unwrap());
    let warning = run(&sites.standby, &verify).await.exits(0).stderr;
    assert!(warning.contains("older than that time"), "{warning}");
}

#[tokio::test]
async fn a_damaged_delta_stops_the_standby_until_an_ordinary_backup_follows() {
    let sites = Sites::start("standby-damage", 1).await;
    let Sites { source, standby, .. } = &sites;
    sites.put("deleted", "x").await;
    let mut follower = sites.follow();
    sites.until_reached(&sites.next_backup().await).await;
    follower.kill().await.unwrap();
    until_named(&standby.nodes[0], "StandbyLagging", None).await;

    sites.damage_a_delta().await;
    source.any().delete("/kv/deleted").await.is(200);
    sites.put("later", "x").await;
    let mut follower = sites.follow();
    until_named(&standby.nodes[0], "StandbyStopped", None).await;
    let promote = format!("restore {} --promote", sites.from());
    run(standby, &promote).await.fails(1, &["can reach only", "--yes"]);
    run(source, "backup schedule --now").await.exits(0);
    until_gone(&standby.nodes[0], "StandbyStopped").await;
    sites.until_reached(&sites.next_backup().await).await;

    // The destination may be lost together with the site.
    follower.kill().await.unwrap();
    source.kill_all();
    fs::remove_dir_all(sites.dir.path().join("to")).unwrap();
    run(standby, &format!("{promote} --yes")).await.exits(0);
    standby.any().get("/kv/deleted").await.is(404);
    standby.any().get("/kv/later").await.says("x");
}

#[tokio::test]
async fn a_new_key_is_followed_and_a_source_from_an_older_snapshot_is_not() {
    let sites = Sites::start("standby-fork", 1).await;
    let source = &sites.source;
    let follower = sites.follow();
    sites.until_reached(&sites.next_backup().await).await;
    fs::write(sites.dir.path().join("key.new"), "n".repeat(32)).unwrap();
    fs::rename(sites.dir.path().join("key.new"), sites.dir.path().join("key")).unwrap();
    sites.until_reached(&sites.next_backup().await).await;
    run(source, &format!("backup verify {} --at now", sites.from())).await.exits(0);

    boot_from_a_snapshot(&sites, follower, false).await;
}

#[tokio::test]
async fn a_damaged_delta_does_not_hide_a_source_from_an_older_snapshot() {
    let sites = Sites::start("standby-hidden-fork", 1).await;
    boot_from_a_snapshot(&sites, sites.follow(), true).await;
}

/// Checks that the standby keeps a write which the source loses.
async fn boot_from_a_snapshot(sites: &Sites, mut follower: Child, damages_a_delta: bool) {
    let Sites { source, standby, .. } = sites;
    let node = &source.nodes[0];
    let snapshot = sites.dir.path().join("snapshot");
    let copy = |from: &Path, to: &Path| {
        assert!(Command::new("cp").arg("-a").args([from, to]).status().unwrap().success())
    };
    sites.next_backup().await;
    node.kill();
    copy(&node.dir, &snapshot);
    source.restart_all().await;
    sites.put("order", "x").await;
    sites.until_reached(&sites.next_backup().await).await;
    if damages_a_delta {
        follower.kill().await.unwrap();
        sites.damage_a_delta().await;
    }
    node.kill();
    fs::remove_dir_all(&node.dir).unwrap();
    copy(&snapshot, &node.dir);
    source.restart_all().await;
    sites.next_backup().await;
    let promote = format!("restore {} --promote", sites.from());
    run(standby, &promote).await.fails(1, &["another history"]);
    run(standby, &format!("{promote} --yes")).await.exits(0);
    standby.any().get("/kv/order").await.says("x");
}

#[tokio::test]
async fn a_refused_promotion_leaves_the_standby_whole() {
    let sites = Sites::start("standby-refusal", 1).await;
    let Sites { source, standby, .. } = &sites;
    sites.put("k", "x").await;
    let mut follower = sites.follow();
    sites.until_reached(&sites.next_backup().await).await;
    follower.kill().await.unwrap();
    run(standby, "backup schedule --resume").await.fails(1, &["standby"]);

    // A comparison with the newer backup would need the standby's own one.
    run(source, "backup schedule --now").await.exits(0);
    source.kill_all();
    deltas(sites.dir.path()).iter().for_each(|delta| fs::remove_file(delta).unwrap());
    let promote = format!("restore {} --promote", sites.from());
    run(standby, &promote).await.fails(1, &["anew", "--yes"]);
    fs::remove_dir_all(sites.dir.path().join("to")).unwrap();
    run(standby, &format!("{promote} --yes")).await.exits(0);
    standby.any().get("/kv/k").await.says("x");
}

#[tokio::test]
async fn a_promotion_asks_if_the_destination_goes_away_while_it_watches_the_source() {
    let sites = Sites::with_interval("standby-blind", 1, "50s").await;
    let _follower = sites.follow();
    sites
        .until_reached(
            &until(&sites.source, "it is good", |it| !it["last_good"].is_null()).await["last_good"],
        )
        .await;
    let server = format!("127.0.0.1:{}", sites.standby.any().port);
    let mut terminal = Terminal::start(&server, &format!("restore {} --promote", sites.from()));
    terminal.until("waiting up to").await;
    fs::rename(sites.dir.path().join("to"), sites.dir.path().join("away")).unwrap();
    terminal.until("[y/N]").await;
    terminal.press("\r").await;
    assert_eq!(terminal.ends().await.0, Some(1));
    sites.standby.any().get("/kv/k").await.is(503);
}

#[tokio::test]
async fn a_promotion_asks_beside_another_promoted_standby() {
    let sites = Sites::start("standby-second", 1).await;
    let other =
        Cluster::beside("standby-other", Spec { nodes: 1, args: &["--restore"], ..Spec::both_roles() });
    other.nodes.iter().for_each(Node::start);
    eventually("it has shards", HEAL, async || other.check_healthy(&other.status().await?)).await;
    let promote = format!("restore {} --promote", sites.from());
    run(&other, &format!("{promote} --yes")).await.exits(0);
    run(&other, "backup schedule --resume --now").await.exits(0);
    let newest = sites.next_backup().await;
    let source = newest["to"].as_str().unwrap().split("deltas-").last().unwrap()[..8].to_owned();
    sites.source.kill_all();
    run(&other, "backup schedule --now").await.exits(0);
    let refusal = run(&sites.standby, &format!("{promote} --of-cluster {source}")).await.exits(1).stderr;
    assert!(refusal.contains("another promoted standby"), "{refusal}");
}
