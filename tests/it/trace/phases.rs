//! `Server-Timing` names the phases that a request went through, and they add up.

use std::fs;

use serde_json::json;

use crate::harness::{Call, Cluster, Disk, HEAL, Response, Spec, decided, eventually};

/// Returns the status and the names of the phases.
fn phases(response: &Response) -> String {
    assert_eq!(response.header("preference-applied"), Some("timing"));
    let header = response.header("server-timing").unwrap();
    let metrics = header.split(", ").filter_map(|metric| metric.split_once(";dur="));
    let (mut names, mut ms): (Vec<_>, Vec<_>) =
        metrics.map(|(name, ms)| (name, ms.parse::<f64>().unwrap())).unzip();
    assert_eq!(names.pop(), Some("total"));
    // Each is rounded down to a microsecond.
    assert!((ms.pop().unwrap() - ms.iter().sum::<f64>()).abs() < 0.02, "{header}");
    format!("{} {}", response.status, names.join(" "))
}

async fn has_phases(call: Call, expected: &str) -> Result<(), String> {
    let found = phases(&call.header("prefer", "wait=5, Timing; x").await);
    if found == expected { Ok(()) } else { Err(format!("'{found}' in place of '{expected}'")) }
}

#[tokio::test]
async fn phases_show_the_way_of_a_request_and_where_it_stuck() {
    let settings = "ping_interval = \"500ms\"\nversion = 2";
    let mut cluster = Cluster::unstarted("phases", Spec { shards: 2, settings, ..Spec::both_roles() }).await;
    let mut disks = Vec::new();
    for node in &mut cluster.nodes {
        let dir = cluster.dir.path().join(node.port.to_string());
        fs::create_dir(&dir).unwrap();
        let disk = Disk::new(&dir);
        node.set_command_prefix(disk.command_prefix());
        disks.push((node.port, disk));
    }
    cluster.restart_all().await;
    assert_eq!(decided(cluster.any().put("/kv/k", "v")).await.is(200).header("server-timing"), None);

    // Each step is repeated if the leader changes during it.
    eventually("a leader that may be an older binary is not asked", HEAL, async || {
        let (_, followers) = cluster.leader_and_followers("k").await;
        has_phases(followers[0].http().get("/kv/k"), "200 parse route hop respond").await
    })
    .await;
    decided(cluster.any().call("POST", "/cluster/version")).await.is(200);

    eventually("each kind of request has its phases", HEAL, async || {
        let (leader, followers) = cluster.leader_and_followers("k").await;
        for (node, route) in [(leader.http(), "route"), (followers[0].http(), "route hop")] {
            let write = format!("parse upload {route} queue fsync replicate apply respond");
            has_phases(node.put("/kv/k", "v"), &format!("200 {write}")).await?;
            has_phases(node.put("/kv/k", "v").header("if-none-match", "*"), &format!("412 {write}")).await?;
            has_phases(node.get("/kv/k"), &format!("200 parse {route} confirm read respond")).await?;
            has_phases(node.get("/data/no/k"), &format!("404 parse {route} confirm read lookup respond"))
                .await?;
            has_phases(node.get("/kv/k?consistency=stale"), "200 parse route read respond").await?;
            has_phases(node.get("/kv/k?consistency=x"), "400 parse respond").await?;
            has_phases(node.get("/cluster"), "200 parse handle respond").await?;
        }
        let add = leader.http().call("PATCH", "/kv/n?op=add").body("1");
        let append = |key: String| json!({ "op": "append", "key": key, "value": "v" });
        let alone = leader.http().post("/txn", &json!({ "then": [append("k".into())] }));
        let appends: Vec<_> = (0..50).map(|n| append(n.to_string())).collect();
        let across = leader.http().post("/txn", &json!({ "then": appends }));
        let snapshot = leader.http().post("/txn", &json!({ "then": [{ "op": "get", "key": "k" }] }));
        let write = "queue fsync replicate apply respond";
        for (call, end) in [
            (add, write),
            (alone, write),
            (across, write),
            (leader.http().delete("/kv?prefix=1"), "respond"),
            (snapshot, "confirm read respond"),
            (leader.http().get("/kv?order=name"), "read respond"),
        ] {
            let found = phases(&call.header("prefer", "timing").await);
            (found.starts_with("200 parse") && found.ends_with(end)).then_some(()).ok_or(found)?;
        }
        let puts = (0..50).map(|n| json!({ "op": "put", "key": n.to_string(), "value": "v" })).collect();
        let batch = phases(&leader.http().post("/batch", &puts).header("prefer", "timing").await);
        batch.ends_with("queue fsync replicate apply respond").then_some(()).ok_or(batch)
    })
    .await;

    cluster.shorten_timeout("1s").await;
    for (spares_leader, reached) in [(true, "fsync replicate"), (false, "fsync")] {
        eventually("a write that times out shows whose disk hangs", HEAL, async || {
            decided(cluster.any().put("/kv/k", "v")).await;
            let (leader, followers) = cluster.leader_and_followers("k").await;
            let hung = disks.iter().filter(|(port, _)| !spares_leader || *port != leader.port);
            hung.clone().for_each(|(_, disk)| disk.hang());
            let expected = format!("504 parse upload route hop queue {reached} respond");
            let found = has_phases(followers[0].http().put("/kv/k", "v"), &expected).await;
            hung.for_each(|(_, disk)| disk.heal());
            found
        })
        .await;
    }

    let (leader, followers) = cluster.leader_and_followers("k").await;
    leader.kill();
    followers[1].kill();
    eventually("a read without a leader shows its retries", HEAL, async || {
        let read = followers[0].http().get("/kv/k").header("prefer", "timing").await.is(503);
        let header = read.header("server-timing").unwrap().to_owned();
        (phases(&read).contains(" retry ") && header.contains("retries;desc=")).then_some(()).ok_or(header)
    })
    .await;
}
