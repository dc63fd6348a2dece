//! A tenant that asks for more connections or memory than a small node has.

use quoring_etcd::*;

use super::{client::*, site::*};
use crate::harness::{Cluster, Spec};

fn small_node() -> Spec {
    let (settings, args) = ("request_timeout = \"30s\"", &["--memory=512MiB"]);
    Spec { nodes: 1, shards: 1, settings, args, ..Spec::both_roles() }
}

#[tokio::test]
async fn leaked_connections_leave_room_for_a_neighbor() {
    const DESCRIPTORS: usize = 400;
    let mut cluster = with_certificates("etcd-connections", small_node()).await;
    cluster.nodes[0].kill();
    cluster.nodes[0].add_command_prefix(vec!["prlimit".into(), format!("--nofile={DESCRIPTORS}").into()]);
    cluster.restart_all().await;
    let first = client_of(&cluster, 0, "leaky").await;
    until_ok(async || first.put("k", "v").await).await;
    let mut open = Vec::new();
    for (name, wanted, served) in [("leaky", DESCRIPTORS, 100..DESCRIPTORS * 3 / 4), ("neighbor", 20, 20..21)]
    {
        let before = open.len();
        for _ in 0..wanted {
            let client = client_of(&cluster, 0, name).await;
            if client.get("k").await.is_err() {
                break;
            }
            open.push(client);
        }
        assert!(served.contains(&(open.len() - before)), "{name} has {}", open.len() - before);
    }
    first.put("k", "still served").await.unwrap();
    drop(open);
    until_ok(async || client_of(&cluster, 0, "leaky").await.get("k").await).await;
}

#[tokio::test]
async fn streams_that_wait_for_memory_hold_no_copy_of_a_large_delete() {
    let cluster = Cluster::start("etcd-fan-out", small_node()).await;
    let etcd = Etcd::plain(cluster.any().port).await;
    for part in 0..4 {
        let puts = all((0..128).map(|number| put(&format!("{part}{number:4000}"), "")));
        until_ok(async || etcd.txn(&puts).await).await;
    }
    // The events have 4 MB for each stream, and 1.6 GB for all.
    let mut unread = Vec::new();
    for _ in 0..4 {
        let connection = Etcd::plain(cluster.any().port).await;
        for _ in 0..100 {
            unread.push(
                connection.watch(WatchCreateRequest { prev_kv: true, ..watch_of("", 0) }).await.unwrap(),
            );
        }
    }
    etcd.delete("").await.unwrap();
    // All streams are woken long before the first one has sent so much.
    let notices = unread.iter_mut().map(|stream| Box::pin(stream.notice()));
    assert_eq!(futures_util::future::select_ok(notices).await.unwrap().0.events.len(), 512);
    let peak = cluster.nodes[0].peak_memory();
    assert!(peak < 400 << 20, "{} MiB", peak >> 20);
}
