//! The list of events, the history of requests, and the archive for a bug report.

use std::{collections::BTreeMap, fs, io::Read as _};

use flate2::read::GzDecoder;
use serde_json::{Value, json};

use crate::harness::{
    Cluster, HEAL, Node, Spec, decided, eventually, quoring, until_event, until_recorded_as,
};

#[tokio::test]
async fn events_outlast_every_node_and_every_coordinator() {
    let mut cluster = Cluster::start("events", Spec { shards: 2, ..Spec::both_roles() }).await;
    let port = cluster.start_worker(None);
    let (first, newcomer) = (&cluster.nodes[0], &cluster.nodes[3]);
    let http = first.http();
    for node in &cluster.nodes {
        until_event(first, "", "join", &format!("joined at 127.0.0.1:{}", node.port)).await;
    }
    decided(http.call("POST", format!("/cluster/workers/{}/drain", first.id()))).await.is(202);
    until_event(first, "", "move", &format!("off {}", first.id())).await;
    until_event(first, "", "move", "is now on").await;
    let (child, _) = cluster.split(1, "").await;
    until_event(newcomer, "", "split", &format!("Shard {child} was split off shard 1")).await;
    decided(http.call("POST", "/cluster/shards/1/merge")).await.is(200);
    until_event(newcomer, "", "merge", "Shard 1 was merged into").await;
    cluster.change_settings(&json!({ "max_value": "1MiB" })).await;
    until_event(first, "", "settings", "max_value from \"8MiB\" to \"1MiB\"").await;
    let backup = json!({ "to": format!("file://{}/backup", cluster.dir.path().display()) });
    decided(http.post("/backups", &backup)).await.is(202);
    until_event(first, "", "backup", "/backup is done").await;
    // Neither a dry run nor a refusal is an order.
    decided(http.call("POST", "/cluster/verify?dry_run=true")).await.is(200);
    decided(http.delete("/cluster/workers/nobody")).await.is(404);

    newcomer.kill();
    until_event(first, "", "down", &format!("is down at 127.0.0.1:{port}")).await;
    until_event(first, "", "election", "was elected leader").await;
    let listed = async |node: &Node| {
        let answer = decided(node.http().get("/cluster/events?limit=1000")).await;
        answer.is(200).json()["events"].as_array().unwrap().clone()
    };
    let before = listed(first).await;
    let orders: Vec<_> =
        before.iter().filter(|it| it["kind"] == "order").map(|it| it["text"].to_string()).collect();
    assert!(orders.concat().contains("Change settings: max_value"), "{orders:?}");
    assert!(!orders.concat().contains("Compare") && !orders.concat().contains("nobody"), "{orders:?}");

    // Each coordinator saves all events, so the last one that is left still has them after a crash.
    let last = &cluster.nodes[2];
    eventually("it has saved them", HEAL, async || {
        let saved = fs::read_to_string(last.dir.join("events.jsonl")).unwrap();
        before
            .iter()
            .find(|it| !saved.contains(it["id"].as_str().unwrap()))
            .map_or(Ok(()), |it| Err(it.to_string()))
    })
    .await;
    cluster.kill_all();
    last.start();
    let after = listed(last).await;
    assert!(before.iter().all(|event| after.contains(event)), "{after:?}");
    let server = format!("--server=127.0.0.1:{}", last.port);
    let shown = quoring(cluster.dir.path(), &["events", "--kind=order", "--limit=1", &server]).await.exits(0);
    assert!(
        shown.stdout.ends_with("/backup (asked by 127.0.0.1)\n") && shown.stdout.lines().count() == 1,
        "{shown:?}"
    );
    last.http().get("/cluster/events?kind=gossip").await.problem(400);
}

/// The worker that completes these moves has had each shard for only a moment. On the way, both workers vote.
#[tokio::test]
async fn each_completed_move_is_one_event() {
    let mut cluster = Cluster::start("move-events", Spec { replication: 1, ..Spec::one() }).await;
    let port = cluster.start_worker(None);
    let (coordinator, old, new) = (&cluster.nodes[0], cluster.worker(0), cluster.worker(1));
    let http = coordinator.http();
    until_event(coordinator, "", "join", &format!("joined at 127.0.0.1:{port}")).await;
    decided(http.call("POST", format!("/cluster/workers/{}/drain", old.id()))).await.is(202);

    let shards = cluster.shards().await;
    for shard in &shards {
        until_event(coordinator, "", "move", &format!("Shard {shard} is now on {}", new.id())).await;
    }
    let events = decided(http.get("/cluster/events?kind=move")).await.is(200).text();
    assert_eq!(events.matches("is now on").count(), shards.len(), "{events}");
}

#[tokio::test]
async fn a_new_recorder_omits_nothing() {
    let cluster = Cluster::start("recorders", Spec { shards: 1, ..Spec::both_roles() }).await;
    let roles = async || {
        let status = eventually("there is a leader", HEAL, async || cluster.status().await).await;
        let coordinators = &status["coordinators"];
        let addr = coordinators["members"][coordinators["leader"].to_string()].as_str().unwrap();
        let (leader, others): (Vec<_>, Vec<_>) =
            cluster.nodes.iter().partition(|node| addr.ends_with(&format!(":{}", node.port)));
        (leader[0], others)
    };
    // The same change is news each time that it is made, also just before and after the recorder stops.
    // A follower may see several changes as one, so no round ends with the size that it has begun with.
    let (mut sizes, mut made) = (["1MiB", "2MiB", "3MiB", "4MiB", "8MiB"].into_iter().cycle(), 0);
    let mut change = async |node: &Node| {
        let patch = json!({ "max_value": sizes.next() });
        decided(node.http().patch("/cluster/settings", &patch).header("if-match", "*")).await.is(202);
        made += 1;
        eventually("every change is told", HEAL, async || {
            let events = decided(node.http().get("/cluster/events?kind=settings")).await.json();
            if events["events"].as_array().unwrap().len() >= made { Ok(()) } else { Err(events.to_string()) }
        })
        .await;
    };
    for _ in 0..3 {
        let (leader, others) = roles().await;
        for _ in 0..3 {
            change(others[0]).await;
        }
        leader.ask_to_stop();
        change(others[0]).await;
        leader.until_exit(HEAL).await;
        cluster.restart_all().await;
    }

    // The follower that is left stands in, and the leader learns what it has told.
    let (leader, others) = roles().await;
    let paused = [leader, others[0]];
    for (kind, act) in [("up", Node::resume as fn(&Node)), ("down", Node::pause), ("up", Node::resume)] {
        paused.into_iter().for_each(act);
        for node in paused {
            until_recorded_as(others[1], node, kind).await;
        }
    }
}

#[tokio::test]
async fn a_report_has_every_node_that_answers_and_no_secret() {
    const SHARED: &str = "the secret of the nodes of a test";
    const VALUE: &str = "a-value-that-no-report-has";
    let args = &["--secret-file=secret", "--log=quoring=debug,openraft=info"];
    let cluster = Cluster::unstarted("report", Spec { args, shards: 1, ..Spec::both_roles() }).await;
    let dir = cluster.dir.path();
    fs::write(dir.join("secret"), SHARED).unwrap();
    cluster.restart_all().await;
    let (node, http) = (&cluster.nodes[0], cluster.nodes[0].http());
    let secret = |answer: Value| answer["secret"].as_str().unwrap().to_owned();
    let root = secret(decided(http.call("POST", "/auth/enable")).await.json());
    let observer = json!({ "name": "observer", "rights": [{ "cluster": ["read"] }] });
    let observer = secret(decided(http.post("/auth/tokens", &observer).bearer(&root)).await.json());
    decided(http.put("/kv/key", VALUE).bearer(&root)).await.is(200);
    assert_eq!(
        until_event(node, &observer, "token", "Create a token: observer").await["by"],
        "root at 127.0.0.1"
    );
    eventually("the history has the write", HEAL, async || {
        let history = decided(cluster.nodes[1].http().get("/cluster/history").bearer(&observer)).await.json();
        let has_latency = history["p99_ms"].as_array().unwrap().iter().any(|it| it.as_f64() > Some(0.0));
        if has_latency { Ok(()) } else { Err(history.to_string()) }
    })
    .await;

    cluster.nodes[2].kill();
    let server = format!("--server=127.0.0.1:{}", node.port);
    let debug =
        async |token: &str| quoring(dir, &["debug", "report.tar.gz", &server, "--token", token]).await;
    debug(&observer).await.fails(1, &["cluster: operate"]);
    assert!(debug(&root).await.exits(0).stdout.contains("2 of 3 nodes"));
    debug(&root).await.fails(1, &["report.tar.gz", "exists"]);

    let mut files = BTreeMap::new();
    let mut archive = tar::Archive::new(GzDecoder::new(fs::File::open(dir.join("report.tar.gz")).unwrap()));
    for mut file in archive.entries().unwrap().map(Result::unwrap) {
        let text: &mut String = files.entry(file.path().unwrap().display().to_string()).or_default();
        file.read_to_string(text).unwrap();
    }
    let part = |node: &Node, name: &str| {
        let found = files.iter().find(|(path, _)| path.ends_with(&format!("_{}/{name}", node.port)));
        found.unwrap_or_else(|| panic!("no {name} in {:?}", files.keys())).1.as_str()
    };
    for node in &cluster.nodes[..2] {
        for (name, words) in [
            ("version.json", env!("CARGO_PKG_VERSION")),
            ("settings.json", "replication"),
            ("map.json", "replicas"),
            ("metrics.txt", "quoring_raft_groups 2"),
            ("events.json", "started"),
            ("log.txt", "listening"),
        ] {
            assert!(part(node, name).contains(words), "{name}: {}", part(node, name));
        }
    }
    assert!(part(&cluster.nodes[2], "unreached.txt").contains("refused"));
    let local = fs::read_to_string(node.dir.join("local.token")).unwrap();
    for (path, text) in &files {
        for hidden in [SHARED, VALUE, &root, &observer, local.trim(), "salt", "DEBUG"] {
            assert!(!text.contains(hidden), "{path} has {hidden}");
        }
    }
    http.get("/cluster/debug?addr=127.0.0.1:1").bearer(&root).await.problem(404);

    // Without the coordinators, a token still opens the diagnosis, and nothing else does.
    cluster.nodes[1].kill();
    node.kill();
    node.start();
    until_event(node, &observer, "start", "after a crash").await;
    http.get("/kv/key?consistency=stale").bearer(&root).await.problem(503);
    http.get("/cluster/diagnosis").await.problem(401);
    let status = quoring(dir, &["status", &server, "--token", &observer]).await.exits(1);
    assert!(status.stdout.contains("tokens are refused"), "{status:?}");
    assert!(!http.get("/readyz?check=linearizable").await.problem(503).to_string().contains("127.0.0.1"));
}
