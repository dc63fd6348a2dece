//! The partitioner `folders`: what a folder needs of the cluster, and what its watchers see.

use std::{collections::BTreeMap, fs};

use futures_util::future::join_all;
use serde_json::{Value, json};

use crate::{
    cli::down::Local,
    harness::{Cluster, Event, HEAL, Http, Spec, Stream, decided, eventually, names_in, series},
};

async fn ring(node: Http, key: &str) -> Value {
    node.get(format!("/ring?key={key}")).await.is(200).json()
}

/// Gives ten keys of a folder one value, in one transaction.
async fn set_all(node: Http, folder: &str, value: &str) {
    let puts: Vec<_> =
        (0..10).map(|n| json!({"op": "put", "key": format!("{folder}{n}"), "value": value})).collect();
    node.post("/txn", &json!({"then": puts})).header("idempotency-key", &value[..3]).await.is(200);
}

#[tokio::test]
async fn a_folder_needs_no_shard_but_its_own() {
    let spec = Spec { partitioner: "folders", workers: 2, shards: 16, replication: 1, ..Spec::one() };
    let cluster = Cluster::start("folders-alone", spec).await;
    // The first worker may have got all shards.
    cluster.until_at_rest().await;
    let (leader, others) = cluster.leader_and_followers("app/0").await;
    let node = leader.http();
    others[0].kill();

    let mut stream = Stream::from_now(node, "/watch/kv?prefix=app/").await;
    set_all(node, "app/", "one").await;
    assert_eq!(stream.changes(10).await.len(), 10);
    for query in ["prefix=app/", "prefix=app/&order=name", "from=app/0&to=app/a"] {
        let page = node.get(format!("/kv?{query}")).await.is(200).json();
        assert_eq!((page["keys"].as_array().unwrap().len(), &page["next"]), (10, &Value::Null), "{query}");
    }
    let list_and_put = |prefix: &str| {
        let put = json!({"op": "put", "key": "app/0", "value": prefix});
        node.post("/txn", &json!({"then": [{"op": "list", "prefix": prefix}, put]}))
    };
    assert_eq!(names_in(&list_and_put("app/").await.is(200).json()["results"][0]).len(), 10);
    // Without its slash, the prefix also selects `apple`, which may be anywhere.
    let range = tokio::spawn(list_and_put("app").into_future());
    let writes = eventually("the wider range is answered", HEAL, async || {
        node.put("/kv/app/1", "free").await.is(200);
        if range.is_finished() { Ok(()) } else { Err("it waits".to_owned()) }
    });
    let (wider, ()) = tokio::join!(node.get("/kv?prefix=app&order=name").into_future(), writes);
    assert!(matches!(wider.status, 503 | 504), "{}", wider.text());
    range.await.unwrap().problem(503);
    node.get("/kv/app/0").await.says("app/");
    let waits = series(node.get("/metrics"), "quoring_lock_wait_seconds_count").await;
    assert_eq!(waits, 0, "a writer has waited for the range");
}

/// Asserts that all ten keys have one value wherever the events have a position. Returns the last value.
fn replay(events: &[Event]) -> String {
    let mut mirror = BTreeMap::new();
    for event in events {
        mirror.insert(event.text("row"), &event.text("value")[..3]);
        if event.id.is_some() {
            let is_whole = mirror.len() == 10 && mirror.values().all(|value| *value == mirror["app/0"]);
            assert!(is_whole, "a position divides a transaction: {mirror:?}");
        }
    }
    mirror["app/0"].to_owned()
}

#[tokio::test]
async fn no_position_divides_a_transaction_even_after_its_shard_has_split() {
    let cluster = Cluster::start("folders-whole", Spec { partitioner: "folders", ..Spec::one() }).await;
    let (node, path) = (cluster.any(), "/watch/kv?prefix=app/");
    let mut live = Stream::from_now(node, path).await;
    let before = live.position.clone();
    // The changes fill several pages, which end at other transactions in the two halves.
    let mut events = Vec::new();
    for round in 100..130 {
        set_all(node, "app/", &format!("{round}{}", "x".repeat(40_000))).await;
        events.extend(live.changes(10).await);
    }
    assert_eq!(replay(&events), "129");

    let mut places = join_all((0..10).map(async |n| ring(node, &format!("app/{n}")).await)).await;
    places.sort_by_key(|place| place["position"].to_string());
    let at = format!("?at={}", places[3]["position"].as_str().unwrap());
    let (upper, _) = cluster.split(places[3]["shard"].as_u64().unwrap(), &at).await;
    cluster.until_healthy().await;
    assert!(cluster.shards().await.contains(&upper));
    let (_, again) = Stream::open(node, path, &[("last-event-id", &before)]).await;
    assert!(again.iter().filter(|event| event.id.is_some()).count() > 1, "the changes came in one piece");
    assert_eq!((again.len(), replay(&again)), (300, "129".into()));
    node.put("/kv/app%2F0", "after").await.is(200);
    assert_eq!(live.changes(1).await[0].brief(), "put app/0 value after");
}

#[tokio::test]
async fn a_watch_that_was_idle_sees_every_shard_change_after_a_leader_has_died() {
    let cluster = Cluster::start("idle-watch", Spec { shards: 8, ..Spec::three_workers() }).await;
    let (leader, others) = cluster.leader_and_followers("0").await;
    let node = others[0].http();
    let mut stream = Stream::from_now(node, "/watch/idle?progress=1s").await;
    // By then, every shard has proved that it has no change, so the loops are parked.
    for _ in 0..3 {
        assert_eq!(stream.next().await.unwrap().name, "progress");
    }
    leader.kill();
    for row in 0..40 {
        let put = node.put(format!("/data/idle/{row}/c"), "x").header("idempotency-key", "once");
        decided(put).await.is(200);
        assert_eq!(stream.changes(1).await[0].brief(), format!("put {row} c x"));
    }
}

#[tokio::test]
async fn a_backup_goes_to_folders_and_back_with_versions_that_never_fall() {
    let local = Local::new("folders-restore", 1, 1).await;
    let (dir, node) = (local.dir.path(), Http::at(local.ports[0]));
    let keys: Vec<_> = (0..30).map(|n| format!("/kv/dir{}%2F{n}", n % 3)).collect();
    let mut versions = BTreeMap::new();
    for (round, partitioner) in ["xxh3", "folders", "xxh3", "md5"].into_iter().enumerate() {
        let spec = Spec { partitioner, shards: 3 + round as u32, ..Spec::one() };
        fs::write(dir.join("cluster.toml"), spec.toml(&local.ports[..1], &local.ports[1..], &[])).unwrap();
        if round > 0 {
            local.run(&["restore", "backup"]).await.exits(0);
        }
        local.run(&["up", "--wait"]).await.exits(0);
        assert_eq!(node.get("/ring/led").await.is(200).json()["partitioner"], partitioner);
        // One slot has all writes of a round, so each shard overwrites its record.
        let put = |round: usize, number: usize| {
            let put =
                node.put(&keys[number], round.to_string()).header("idempotency-key", number.to_string());
            put.header("quoring-slot", format!("round{round}:{}", number + 1))
        };
        for (number, key) in keys.iter().enumerate() {
            let before = versions.get(key).copied();
            if let Some(version) = before {
                // A late attempt is refused, or gets its first answer.
                let late = put(round - 1, number).await;
                assert!(late.status == 422 || late.version() == version, "{key} was written again");
                assert_eq!(node.get(key).await.says(&(round - 1).to_string()).version(), version);
            }
            let version = put(round, number).await.is(200).version();
            assert!(Some(version) > before, "{key}: {version} after {before:?}");
            versions.insert(key, version);
        }
        // These records follow the slot's, but have less time left.
        for number in 0..20 {
            let keyed = node.put(format!("/kv/dir0%2Fkeyed{number}"), "");
            keyed.header("idempotency-key", format!("{round}-{number}")).await.is(200);
        }
        let listed = async || {
            let page = node.get("/kv?prefix=dir1/&order=name").await.is(200).json();
            (page["keys"].as_array().unwrap().len() == 10).then_some(()).ok_or_else(|| page.to_string())
        };
        eventually("a folder is listed", HEAL, listed).await;
        fs::write(dir.join("backup"), node.get("/backup").await.is(200).body).unwrap();
        local.down().await;
        fs::remove_dir_all(dir.join("data")).unwrap();
    }
}
