//! `quoring restore --into`: a part of a backup goes back into a cluster that clients keep using.

use std::fs;

use quoring_client::{Client, Request, http::Method};
use serde_json::{Value, json};

use super::terminal::Terminal;
use crate::harness::{
    Cluster, Fate, Output, Proxy, Spec, Stream, all_applied, begin_wait, counted, decided, granted,
    new_lease, put_rows, quoring, spawn_quoring,
};

async fn run_at(cluster: &Cluster, server: &str, line: &str) -> Output {
    let words: Vec<_> = line.split(' ').chain(["--server", server]).collect();
    quoring(cluster.dir.path(), &words).await
}

async fn run(cluster: &Cluster, line: &str) -> Output {
    run_at(cluster, &format!("127.0.0.1:{}", cluster.any().port), line).await
}

async fn back_up(cluster: &Cluster) {
    let backup = decided(cluster.any().get("/backup")).await.is(200).body;
    fs::write(cluster.dir.path().join("night"), backup).unwrap();
}

#[track_caller]
fn prints(output: Output, parts: &[&str]) {
    let output = output.exits(0);
    assert!(parts.iter().all(|part| output.stdout.contains(part)), "{parts:?}: {output:?}");
}

#[tokio::test]
async fn a_folder_comes_back_and_only_confirmed_values_are_overwritten() {
    let cluster = Cluster::start("undo-folder", Spec::one()).await;
    let node = cluster.any();
    let lease = granted(new_lease(node)).await;
    for key in
        ["app/port?ttl=1h", "app/host", "app/same", "app/held", &format!("app/live?lease={lease}"), "apple"]
    {
        node.put(format!("/kv/{key}"), "old").header("content-type", "a/b").await.is(200);
    }
    back_up(&cluster).await;
    let version = node.get("/kv/app/port").await.version();
    for key in ["app/port", "app/live", "apple"] {
        node.delete(format!("/kv/{key}")).await.is(200);
    }
    for key in ["app/host", &format!("app/held?lease={lease}")] {
        node.put(format!("/kv/{key}"), "new").await.is(200);
    }
    let restore = async |options: &str| run(&cluster, &format!("restore night --into kv {options}")).await;
    restore("--prefix=").await.fails(2, &["empty"]);
    restore("--key app").await.fails(4, &["nothing with the name \"app\"", "--prefix"]);
    restore("--prefix app/*").await.fails(4, &["part of the name"]);
    let plan =
        ["create     app/port\n", "overwrite  app/host\n", "leave      app/held", "1 overwritten, 3 left"];
    prints(restore("--prefix app/ --dry-run").await, &plan);
    node.get("/kv/app/port").await.is(404);

    let mut watch = Stream::from_now(node, "/watch/kv?prefix=app").await;
    prints(restore("--prefix app/ --missing").await, &["1 created, 0 overwritten, 4 left"]);
    let port = node.get("/kv/app/port").await.says("old");
    assert!(port.header("quoring-expires").is_some() && port.header("content-type") == Some("a/b"));
    assert!(port.version() > version && watch.changes(1).await[0].version() == port.version());

    let line = format!("restore {}/night --into kv --prefix app/", cluster.dir.path().display());
    for (answer, code, host, same) in [("\r", 1, "new", "old"), ("y\r", 0, "old", "late")] {
        let mut terminal = Terminal::start(&format!("127.0.0.1:{}", node.port), &line);
        assert!(terminal.until("[y/N]").await.contains("Overwrite 1 key"));
        node.put("/kv/app/same", same).header("content-type", "a/b").await.is(200);
        terminal.press(answer).await;
        assert_eq!(terminal.ends().await.0, Some(code));
        node.get("/kv/app/host").await.says(host);
        node.get("/kv/app/same").await.says(same);
    }
    node.get("/kv/app/held").await.says("new");
    node.get("/kv/apple").await.is(404);
    let released = ["restored 5 cells as of ", " into table \"kv\"\nleft out 1 cell with a lease"];
    prints(run(&cluster, "restore night --into kv").await, &released);
    node.get("/kv/app/live").await.is(404);
}

#[tokio::test]
async fn consuls_keys_come_back_with_their_flags_and_without_their_locks() {
    let cluster = Cluster::start("undo-consul", Spec::one()).await;
    let (node, large) = (cluster.any(), vec![0xff_u8; 3 << 20]);
    for key in [&format!("tf/app?flags={}", u64::MAX), "tf/app/tfstate.1f/0", "tf/app2", "tf//%00"] {
        node.put(format!("/v1/kv/{key}"), "old").await.says("true");
    }
    node.put("/v1/kv/tf/large", large.clone()).await.says("true");
    for behavior in ["release", "delete"] {
        let session =
            node.put("/v1/session/create", json!({ "Behavior": behavior }).to_string()).await.json();
        node.put(format!("/v1/kv/tf/{behavior}?acquire={}", session["ID"].as_str().unwrap()), "")
            .await
            .says("true");
    }
    back_up(&cluster).await;
    node.delete("/v1/kv/tf/?recurse").await.says("true");
    let index: u64 =
        node.get("/v1/kv/tf/app").await.is(404).header("x-consul-index").unwrap().parse().unwrap();
    let waiting = begin_wait(node.get(format!("/v1/kv/tf/app?index={index}")));

    run(&cluster, "restore night --into kv --key tf/app").await.fails(4, &["consul/dc1"]);
    run(&cluster, "restore night --table consul/dc1 --into consul/dc2")
        .await
        .fails(1, &["consul_datacenters"]);
    prints(run(&cluster, "restore night --into consul/dc1 --key tf/app").await, &["2 created"]);
    let entry = &waiting.await.unwrap().is(200).json()[0];
    assert!(entry["Flags"] == u64::MAX && entry["ModifyIndex"].as_u64().unwrap() > index, "{entry}");
    node.put("/v1/kv/tf/app?flags=1", "old").await.says("true");
    prints(run(&cluster, "restore night --into consul/dc1").await, &["4 created, 1 overwritten, 2 left"]);
    assert!(node.get("/v1/kv/tf/large?raw").await.body == large);
    node.get("/v1/kv/tf//%00?raw").await.says("old");
    assert_eq!(node.get("/v1/kv/tf/release").await.is(200).json()[0]["Session"], Value::Null);
    node.get("/v1/kv/tf/delete").await.is(404);
}

#[tokio::test]
async fn what_is_missing_comes_back_through_a_concurrent_write_a_lost_answer_and_a_kill() {
    let cluster = Cluster::start("undo-races", Spec::one()).await;
    let node = cluster.any();
    for path in ["/data/t/r/a", "/data/t/r/b", "/v1/kv/a", "/v1/kv/b"] {
        node.put(path, "old").await.is(200);
    }
    all_applied(put_rows(node, "many", (0..1_200).map(|row| row.to_string()))).await;
    back_up(&cluster).await;
    for path in ["/data/t/r", "/v1/kv/?recurse"] {
        node.delete(path).await.is(200);
    }
    for (into, folder) in [("t", "/data/t/r"), ("consul/dc1", "/v1/kv")] {
        // A client's write lands right after the comparison. The restore's second write loses its answer.
        let mut fates = [Fate::Delay, Fate::Overtake, Fate::Pass, Fate::Cut].into_iter();
        let choose = move |head: &str| {
            if head.starts_with('P') { fates.next().unwrap_or(Fate::Pass) } else { Fate::Pass }
        };
        let proxy = Proxy::start(node.port, choose).await;
        let put = Request::new(Method::PUT, format!("{folder}/a").parse().unwrap());
        Client::to(&proxy.url).unwrap().send(Request { body: "new".into(), ..put }).await.unwrap_err();
        let restored = run_at(&cluster, &proxy.url, &format!("restore night --into {into} --missing")).await;
        prints(restored, &["1 created, 0 overwritten, 1 left"]);
        node.get(format!("{folder}/a?raw")).await.says("new");
        node.get(format!("{folder}/b?raw")).await.says("old");
    }

    let mut writes = 0;
    let choose = move |head: &str| {
        writes += u32::from(head.contains("idempotency-key"));
        if writes > 1 { Fate::Hang } else { Fate::Pass }
    };
    let (proxy, line) =
        (Proxy::start(node.port, choose).await, "restore night --table many --into copy --missing");
    let words: Vec<_> = line.split(' ').chain(["--server", &proxy.url]).collect();
    let mut killed = spawn_quoring(cluster.dir.path(), &words);
    proxy.until_holding().await;
    killed.kill().await.unwrap();
    // Only a comparison of few cells gets its answer, as on a slow link.
    let choose = |head: &str| {
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        if length > Some(5_000_u32) && !head.contains("idempotency-key") { Fate::Cut } else { Fate::Pass }
    };
    run_at(&cluster, &Proxy::start(node.port, choose).await.url, line).await.exits(0);
    assert_eq!(counted(node.get("/data/copy")).await, 1_200);
}

#[tokio::test]
async fn a_time_chooses_the_newest_complete_backup_before_it() {
    let cluster = Cluster::start("undo-at", Spec::one()).await;
    let (node, mut backups) = (cluster.any(), Vec::new());
    for (value, schedule) in [("first", "all --every 1h --keep 1d --now"), ("second", "--now")] {
        node.put("/kv/k", value).await.is(200);
        run(&cluster, &format!("backup schedule {schedule}")).await.exits(0);
        let shown: Value =
            run(&cluster, "backup show all --at now --json").await.exits(0).stdout.parse().unwrap();
        backups.push((value, ["moment", "place"].map(|fact| shown[fact].as_str().unwrap().to_owned())));
    }
    for (value, [moment, place]) in &backups {
        prints(
            run(&cluster, &format!("restore all --at {moment} --into kv --key k")).await,
            &[place.as_str()],
        );
        node.get("/kv/k").await.says(value);
    }
    run(&cluster, "restore all --into kv").await.fails(1, &["--at"]);
    run(&cluster, "restore all --into kv --at 2020-01-31").await.fails(4, &["the oldest began"]);
    let complete = format!("{}/complete", backups[1].1[1].trim_start_matches("file://"));
    fs::rename(&complete, cluster.dir.path().join("aside")).unwrap();
    run(&cluster, "backup verify all --at now").await.exits(1).names(&backups[1].1[1]);
    fs::rename(cluster.dir.path().join("aside"), &complete).unwrap();

    // A newer folder has the tag of another cluster.
    let chain = backups[0].1[1].rsplit('-').next().unwrap();
    let foreign = cluster.dir.path().join(format!("all/20990101T000000.000Z-00000000-{chain}"));
    fs::create_dir(&foreign).unwrap();
    fs::write(foreign.join("complete"), "").unwrap();
    run(&cluster, "backup verify all --at 2099-01-02").await.exits(1).names("--of-cluster");
    node.put("/kv/k", "third").await.is(200);
    run(&cluster, "restore all --at 2099-01-02 --into kv --key k").await.exits(0);
    node.get("/kv/k").await.says("second");
}
