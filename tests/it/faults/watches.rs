//! Streams, waits and positions while nodes stop, shards move, and a majority is lost.

use crate::harness::{
    Cluster, HEAL, Http, Node, Spec, Stream, begin_wait, by_row, decided, eventually, granted, new_lease,
    quoring, token_of, until_waiting,
};

const KEYS: &str = "/watch/kv";

/// Writes a key exactly once, however often the request is sent.
async fn put_once(node: Http, key: &str, value: &'static str) -> u64 {
    let put = node.put(format!("/kv/{key}"), value).header("idempotency-key", format!("{key}-{value}"));
    decided(put).await.is(200).version()
}

#[tokio::test]
async fn a_stop_ends_every_wait_and_only_a_recovery_loses_positions() {
    let cluster = Cluster::start("watch-stop", Spec { coordinators: 1, shards: 1, ..Spec::default() }).await;
    let other = cluster.nodes[0].http();
    let version = put_once(other, "a", "1").await;
    let (holder, waiter) = (granted(new_lease(other)).await, granted(new_lease(other)).await);
    let token = token_of(decided(other.put(format!("/locks/job?lease={holder}"), "")).await);
    let left = async || {
        let lease = decided(other.get(format!("/leases/{holder}"))).await.is(200).json();
        lease["expires_in_ms"].as_u64().unwrap()
    };

    let (leader, _) = cluster.leader_and_followers("a").await;
    let node = leader.http();
    let mut ending = Stream::from_now(node, KEYS).await;
    let mut lasting = Stream::from_now(other, KEYS).await;
    let start = ending.position.clone();
    let unchanged = begin_wait(node.get("/kv/a").header("if-none-match", format!("\"{version}\"")));
    let absent = begin_wait(node.get("/kv/none"));
    let polling = begin_wait(node.get(format!("{KEYS}?after={start}")));
    let queued = begin_wait(node.put(format!("/locks/job?lease={waiter}"), ""));
    until_waiting(node.get("/metrics"), "request", 4).await;
    eventually("the waiter has its place", HEAL, async || {
        let lock = decided(other.get("/locks/job")).await.is(200).json();
        if lock["waiting"] == 1 { Ok(()) } else { Err(lock.to_string()) }
    })
    .await;
    assert!(leader.stop(HEAL).await.success(), "{}", leader.log_tail());
    ending.ends_with(503).await;
    assert_eq!(unchanged.await.unwrap().is(304).version(), version);
    absent.await.unwrap().problem(404);
    assert_eq!(polling.await.unwrap().is(200).json()["events"].as_array().map(Vec::len), Some(0));
    assert_eq!(queued.await.unwrap().is(202).json()["ahead"], 1);

    // Watches of etcd fell silent after an election (etcd-io/etcd#589).
    put_once(other, "b", "1").await;
    // A restart gives back all time since the last entry, so the lease must lose time before that entry.
    let before = left().await;
    eventually("the lease counts down", HEAL, async || {
        let now = left().await;
        if now + 1_500 < before { Ok(()) } else { Err(now.to_string()) }
    })
    .await;
    decided(other.delete("/kv/a").header("idempotency-key", "delete")).await.is(200);
    let expected = ["delete a value", "put b value 1"];
    assert_eq!(by_row(&lasting.changes(2).await), expected);

    // The position is from a node that has missed both changes.
    cluster.kill_all();
    cluster.restart_all().await;
    assert_eq!(by_row(&Stream::since(node, KEYS, &start).await), expected);
    // A restart gave the leases of etcd their whole TTL again (etcd-io/etcd#20273).
    assert!(left().await < before);
    let lock = decided(node.get("/locks/job")).await.is(200);
    assert!(lock.version() == token && lock.json()["waiting"] == 1, "{lock:?}");

    let survivor = cluster.worker(0).http();
    let mut stream = Stream::from_now(survivor, KEYS).await;
    cluster.workers().skip(1).for_each(Node::kill);
    stream.ends_with(503).await;
    let server = format!("127.0.0.1:{}", other.port);
    quoring(cluster.dir.path(), &["recover", "shard", "1", "--yes", "--server", &server]).await.exits(0);
    decided(survivor.get(format!("{KEYS}?after={}", stream.position))).await.problem(410);
    assert_eq!(by_row(&Stream::since(survivor, KEYS, &stream.position).await), ["reset"]);
}

/// The new replica never applies the writes from before the move, and the old one is gone. In etcd, a member
/// that caught up by a snapshot sent no events for it (etcd-io/etcd#8411), and a compaction lost deletes
/// (etcd-io/etcd#18089, etcd-io/etcd#19179).
#[tokio::test]
async fn the_history_of_a_shard_moves_with_it() {
    let spec = Spec {
        coordinators: 1,
        workers: 2,
        shards: 1,
        replication: 1,
        args: &["--memtables", "12MiB"],
        ..Spec::default()
    };
    let cluster = Cluster::start("watch-move", spec).await;
    let (node, path) = (cluster.nodes[0].http(), "/watch/kv?prefix=app/");
    let start = Stream::from_now(node, path).await.position;
    put_once(node, "app/a", "1").await;
    node.delete("/kv/app/a").await.is(200);
    // So much makes the leader shorten its log.
    for _ in 0..8 {
        node.put("/data/ballast/r/c", vec![b'v'; 1 << 20]).await.is(200);
    }
    let (old, _) = cluster.leader_and_followers("app/a").await;
    decided(node.call("POST", format!("/cluster/workers/{}/drain", old.id()))).await.is(202);
    put_once(node, "app/a", "2").await;
    eventually("the shard has moved", HEAL, async || {
        let status = cluster.status().await?;
        cluster.check_healthy(&status)?;
        if status["shards"][0]["leader"] == old.id() { Err(status.to_string()) } else { Ok(()) }
    })
    .await;
    old.kill();
    put_once(node, "app/a", "3").await;
    let expected = ["put app/a value 1", "delete app/a value", "put app/a value 2", "put app/a value 3"];
    for node in cluster.nodes.iter().filter(|node| node.is_up()) {
        assert_eq!(by_row(&Stream::since(node.http(), path, &start).await), expected);
    }
}
