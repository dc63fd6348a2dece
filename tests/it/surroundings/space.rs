//! Space that returns without further writes.

use std::fs;

use rand::Rng as _;

use super::one_node;
use crate::harness::{Cluster, HEAL, Spec, decided, eventually};

#[tokio::test]
async fn deleted_and_expired_values_leave_an_idle_disk() {
    let cluster = Cluster::start("space", Spec { args: &["--memtables", "12MiB"], ..one_node() }).await;
    let (node, http) = (&cluster.nodes[0], cluster.any());
    let until_files = async |what: &str, holds: fn(u64) -> bool| {
        eventually(what, HEAL, async || {
            let files = fs::read_dir(node.dir.join("data")).unwrap().flatten();
            let mib = files.filter_map(|file| Some(file.metadata().ok()?.len())).sum::<u64>() >> 20;
            if holds(mib) { Ok(()) } else { Err(format!("{mib} MiB")) }
        })
        .await;
    };
    for (method, query) in [("DELETE", ""), ("PATCH", "?ttl=1ms")] {
        for key in 0..20 {
            let mut value = vec![0; 1 << 20];
            rand::rng().fill_bytes(&mut value);
            decided(http.put(format!("/kv/{key}"), value)).await.is(200);
        }
        until_files("the values are in files", |mib| mib >= 12).await;
        for key in 0..20 {
            http.call(method, format!("/kv/{key}{query}")).await.is(200);
        }
        until_files("their space is back", |mib| mib < 3).await;
    }
}

#[tokio::test]
async fn replaced_values_and_purged_entries_leave_an_idle_disk() {
    let cluster = Cluster::start("replaced", one_node()).await;
    let (node, http) = (&cluster.nodes[0], cluster.any());
    for bytes in [1 << 20, 1] {
        for key in 0..48 {
            let mut value = vec![0; bytes];
            rand::rng().fill_bytes(&mut value);
            decided(http.put(format!("/kv/{key}"), value)).await.is(200);
        }
    }
    eventually("little more than two files of the WAL is left", HEAL, async || {
        let mib = |part| {
            let files = fs::read_dir(node.dir.join(part)).unwrap().flatten();
            files.filter_map(|file| Some(file.metadata().ok()?.len())).sum::<u64>() >> 20
        };
        let parts = ["wal", "log", "data"].map(mib);
        if parts.iter().sum::<u64>() <= 20 { Ok(()) } else { Err(format!("{parts:?} MiB")) }
    })
    .await;
}
