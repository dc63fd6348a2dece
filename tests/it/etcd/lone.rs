//! A lone tenant gets what a default etcd serves.

use futures_util::future::{join_all, try_join_all};
use quoring_etcd::*;

use super::{client::*, site::*};
use crate::harness::{HEAL, eventually, quoring};

#[tokio::test]
async fn a_connection_carries_many_watches_beside_a_burst_of_calls() {
    let (_cluster, etcd) = keyspace("streams").await;
    let mut watches = try_join_all((0..1_200).map(|_| etcd.watch(watch_of("k", 0)))).await.unwrap();
    try_join_all((0..1_500).map(|_| etcd.delete("absent/"))).await.unwrap();
    let at = etcd.put("k", "").await.unwrap();
    let all = join_all(watches.iter_mut().map(|watch| watch.events(1))).await;
    assert!(all.iter().all(|events| revisions(events) == [at]));
}

#[tokio::test]
async fn a_large_revision_comes_in_fragments_only_on_request() {
    let (_cluster, etcd) = keyspace("fragments").await;
    for key in ["a", "b", "c", "d", "e"] {
        etcd.put(key, vec![0; 600 << 10]).await.unwrap();
    }
    let at = etcd.delete("").await.unwrap();
    for (fragment, parts) in [(true, &[(2, true), (2, true), (1, false)][..]), (false, &[(5, false)])] {
        let mut watch =
            etcd.watch(WatchCreateRequest { fragment, prev_kv: true, ..watch_of("", at) }).await.unwrap();
        for part in parts {
            assert_eq!(watch.notice().await.map(|it| (it.events.len(), it.fragment)), Ok(*part));
        }
    }
}

#[tokio::test]
async fn a_keyspace_that_fills_with_history_names_its_remedy() {
    let (cluster, etcd) = keyspace("history").await;
    let run = async |line: &str| {
        let line = format!("{line} --server http://127.0.0.1:{}", cluster.any().port);
        quoring(cluster.dir.path(), &line.split(' ').collect::<Vec<_>>()).await
    };
    for _ in 0..6 {
        etcd.put("k", vec![0; 100 << 10]).await.unwrap();
    }
    run("keyspace update history --quota 1MiB").await.exits(0);
    eventually("status names the remedy", HEAL, async || {
        let status = run("status").await.stdout;
        if status.contains("keyspace update history --auto-compaction 1h") { Ok(()) } else { Err(status) }
    })
    .await;
    run("keyspace update history --auto-compaction 1").await.exits(1);
    run("keyspace update history --auto-compaction 0m1s").await.exits(0);
    eventually("the space returns", HEAL, async || {
        let shown = cluster.any().get("/cluster/keyspaces/history").await.is(200).json();
        assert_eq!(shown["auto_compaction"], "1s");
        if shown["size_bytes"].as_u64() < Some(101 << 10) { Ok(()) } else { Err(shown.to_string()) }
    })
    .await;
    run(&format!("backup create {}/history", cluster.dir.path().display())).await.exits(0);
    run("restore history --keyspace history --into history-copy").await.exits(0);
    assert_eq!(
        cluster.any().get("/cluster/keyspaces/history-copy").await.is(200).json()["auto_compaction"],
        "1s"
    );
    assert!(
        !run("keyspace update history --auto-compaction off")
            .await
            .exits(0)
            .stdout
            .contains("auto_compaction")
    );
}
