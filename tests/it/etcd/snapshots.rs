//! Snapshots out of a keyspace, and into one. `.ci/test programs` exchanges them with etcd.

use quoring_etcd::{internal::SnapshotResponse, *};

use super::{client::*, site::*};
use crate::harness::{Cluster, Spec, quoring};

#[tokio::test]
async fn a_snapshot_has_one_revision_and_only_a_whole_file_is_imported() {
    let (settings, args) = ("request_timeout = \"30s\"", &["--memory=256MiB"]);
    let cluster =
        Cluster::start("etcd-snapshot", Spec { nodes: 1, shards: 1, settings, args, ..Spec::both_roles() })
            .await;
    let etcd = Etcd::plain(cluster.any().port).await;
    let lease = until_ok(async || etcd.grant(3_600).await).await;
    // The names alone exceed what this node sorts at once, and their order is not that of their revisions.
    for part in 0..20 {
        etcd.txn(&all((0..128).map(|number| put(&format!("{number}{part:4000}"), vec![part; number]))))
            .await
            .unwrap();
    }
    etcd.put_leased("leased", vec![7; 1 << 20], lease).await.unwrap();
    let saved = etcd.range(under("")).await.unwrap();

    let mut call = etcd.open("Maintenance/Snapshot").await.unwrap();
    call.send(&());
    let first: SnapshotResponse = call.next().await.unwrap();
    etcd.delete("").await.unwrap();
    let last = etcd.put("later", "").await.unwrap();
    etcd.call::<()>("KV/Compact", &CompactionRequest { revision: last, physical: true }).await.unwrap();
    let mut file = first.blob.to_vec();
    while let Ok(part) =
        call.next::<SnapshotResponse>().await.inspect_err(|it| assert_eq!(it.code, OK, "{it:?}"))
    {
        file.extend(part.blob);
    }
    assert_eq!((file.len() - first.blob.len()) as u64, first.remaining_bytes);

    let import = async |file: &[u8], flags: &[&str]| {
        std::fs::write(cluster.dir.path().join("etcd.db"), file).unwrap();
        let server = format!("--server=http://127.0.0.1:{}", cluster.any().port);
        quoring(cluster.dir.path(), &[&["keyspace", "import", "default", "etcd.db", &server], flags].concat())
            .await
    };
    assert!(import(&file[..1 << 20], &["--yes"]).await.exits(1).stderr.contains("cut off"));
    assert!(import(&file, &[]).await.exits(2).stderr.contains("2561 keys and 1 lease"));
    assert_eq!(etcd.get("later").await.unwrap().unwrap().mod_revision, last);
    import(&file[..file.len() - 32], &["--yes"]).await.exits(0);
    let copied = etcd.range(under("")).await.unwrap().kvs;
    assert!(copied.iter().all(|kv| kv.mod_revision > last));
    let kept = |kv| KeyValue { mod_revision: 0, ..kv };
    assert!(copied.into_iter().map(kept).eq(saved.kvs.into_iter().map(kept)));
    assert_eq!(etcd.time_to_live(lease).await.unwrap().keys, ["leased"]);
}
