//! What a restore keeps of leases and locks, and what it makes of the positions of watches.

use std::fs;

use serde_json::json;

use crate::harness::{
    Cluster, HEAL, Node, Spec, Stream, Workdir, by_row, decided, eventually, granted, new_lease, quoring,
    token_of, until_gone,
};

/// A restore sets Consul's index back, and a client that does not notice misses changes
/// (hashicorp/consul#5358).
#[tokio::test]
async fn leases_and_locks_return_tokens_rise_and_positions_are_lost() {
    let (dir, spec) = (Workdir::new("leases-backup"), Spec { nodes: 1, shards: 2, ..Spec::both_roles() });
    let old = Cluster::start("leases-old", spec.clone()).await;
    let node = old.any();
    let (holder, waiter) = (granted(new_lease(node)).await, granted(new_lease(node)).await);
    let early = Stream::from_now(node, "/watch/kv").await.position;
    node.put(format!("/kv/owned?lease={holder}"), "x").await.is(200);
    node.put(format!("/locks/job?lease={holder}"), "holder").await.is(200);
    node.put(format!("/locks/job?lease={waiter}&wait=0s"), "waiter").await.is(202);
    fs::write(dir.path().join("backup"), decided(node.get("/backup")).await.is(200).body).unwrap();
    // The backup knows nothing of these holders, but other systems have seen their tokens.
    for lease in [&holder, &waiter] {
        node.delete(format!("/locks/job?lease={lease}")).await.is(200);
    }
    let mut greatest = 0;
    for _ in 0..5 {
        greatest = token_of(node.put(format!("/locks/job?lease={holder}"), "").await);
        node.delete(format!("/locks/job?token={greatest}")).await.is(200);
    }
    let late = Stream::from_now(node, "/watch/kv").await.position;
    drop(old);

    let new = Cluster::unstarted("leases-new", Spec { shards: 3, args: &["--restore"], ..spec }).await;
    new.nodes.iter().for_each(Node::start);
    eventually("the cluster has its shards", HEAL, async || new.check_healthy(&new.status().await?)).await;
    let node = new.any();
    let server = format!("127.0.0.1:{}", node.port);
    quoring(dir.path(), &["restore", "backup", "--server", &server]).await.exits(0);
    assert_eq!(decided(node.get("/data")).await.is(200).json()["tables"], json!(["kv"]));
    for position in [early, late] {
        decided(node.get(format!("/watch/kv?after={position}"))).await.problem(410);
        assert_eq!(by_row(&Stream::since(node, "/watch/kv", &position).await), ["reset"]);
        let events = Stream::since(node, "/watch/kv?start=snapshot", &position).await;
        assert_eq!(by_row(&events), ["reset", "put owned value x"]);
        assert_eq!(events[0].name, "reset");
    }

    node.call("PATCH", format!("/leases/{holder}?ttl=1h")).await.is(200);
    let lock = node.get("/locks/job").await.is(200).json();
    assert!(lock["value"] == "holder" && lock["waiting"] == 1, "{lock}");
    node.delete(format!("/leases/{holder}")).await;
    until_gone(node.get("/kv/owned")).await;
    let next = token_of(node.put(format!("/locks/job?lease={waiter}&wait=15s"), "").await);
    assert!(next > greatest, "the waiter from the backup got {next} after {greatest}");
    node.delete(format!("/locks/job?token={next}")).await.is(200);
    assert!(token_of(node.put(format!("/locks/job?lease={waiter}"), "").await) > next);
}
