//! Snapshots out of a keyspace, and into one. `.ci/test programs` exchanges them with etcd.

use quoring_etcd::{internal::SnapshotResponse, *};
use serde_json::json;

use super::{client::*, site::*};
use crate::harness::{Cluster, HEAL, Spec, eventually, quoring};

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
    let copied = etcd.range(under("")).await.unwrap();
    assert!(copied.kvs == saved.kvs);
    assert_eq!(copied.header.unwrap().revision, saved.header.unwrap().revision + 1_000_000_000);
    assert_eq!(etcd.time_to_live(lease).await.unwrap().keys, ["leased"]);
}

#[tokio::test]
async fn an_import_names_what_it_cannot_keep_and_a_keyspace_can_allow_large_requests() {
    let settings = "version = 13\nrequest_timeout = \"30s\"";
    let spec = Spec { nodes: 1, shards: 1, settings, args: &["--memory=256MiB"], ..Spec::both_roles() };
    let cluster = Cluster::start("etcd-large", spec).await;
    let node = cluster.any();
    let etcd = Etcd::plain(node.port).await;
    let run = async |line: &str| {
        let line = format!("{line} --server 127.0.0.1:{}", node.port);
        quoring(cluster.dir.path(), &line.split(' ').collect::<Vec<_>>()).await
    };
    let save = async || {
        let mut call = etcd.open("Maintenance/Snapshot").await.unwrap();
        call.send(&());
        let mut file = Vec::new();
        while let Ok(part) = call.next::<SnapshotResponse>().await {
            file.extend(part.blob);
        }
        std::fs::write(cluster.dir.path().join("etcd.db"), file).unwrap();
    };
    let shown = async |name: &str| node.get(format!("/cluster/keyspaces/{name}")).await.is(200).json();
    let too_large = Err(Status::of_etcd(INVALID_ARGUMENT, "request is too large"));
    let large = vec![7; (3 << 20) - 200];

    until_ok(async || etcd.put("small", "x").await).await;
    save().await;
    let warnings = run("keyspace import old etcd.db").await.exits(0).stderr;
    assert!(warnings.contains("new values of mod_revision"), "{warnings}");
    run("keyspace import old etcd.db --bump-revision 9").await.fails(1, &["cluster version 14"]);
    run("keyspace update default --max-request 3MiB").await.fails(1, &["cluster version 14"]);
    assert_eq!(etcd.put("large", &large).await, too_large);

    run("version raise").await.exits(0);
    let allow = async || {
        let done = run("keyspace update default --max-request 3MiB").await;
        if done.stdout.contains("3145728") { Ok(()) } else { Err(done.stderr) }
    };
    eventually("the node knows the new version", HEAL, allow).await;
    run("keyspace update default --max-request 4MiB").await.fails(1, &["3MiB"]);
    let mut watch = etcd.watch(WatchCreateRequest { prev_kv: true, ..watch_of("large", 0) }).await.unwrap();
    etcd.put("large", &large).await.unwrap();
    let in_json = json!({ "key": "bGFyZ2U=", "value": "BwcH".repeat(large.len() / 3) });
    node.post("/v3/kv/put", &in_json).await.is(200);
    assert!(watch.events(2).await[1].prev_kv.as_ref().unwrap().value == large);
    assert_eq!(etcd.put("large", vec![7; 3 << 20]).await, too_large);

    save().await;
    let revision = shown("default").await["revision"].as_i64().unwrap();
    let warnings = run("keyspace import new etcd.db --bump-revision 9").await.exits(0).stderr;
    assert!(warnings.contains("\"large\"") && !warnings.contains("small"), "{warnings}");
    assert_eq!(shown("new").await["revision"], revision + 9);
    run(&format!("keyspace import new etcd.db --bump-revision {}", u64::MAX)).await.fails(2, &["at most"]);
    let warnings = run("keyspace import default etcd.db --dry-run").await.exits(0).stderr;
    assert!(!warnings.contains("large"), "{warnings}");

    run(&format!("backup create {}/backup", cluster.dir.path().display())).await.exits(0);
    let warnings = run("restore backup --keyspace default --into copy").await.exits(0).stderr;
    assert!(warnings.contains("--min-revision"), "{warnings}");
    let warnings = run("restore backup --keyspace new --dry-run").await.exits(0).stderr;
    assert!(warnings.contains("\"large\""), "{warnings}");
    let all = node.get("/cluster/keyspaces").await.is(200).json();
    let limits = all["keyspaces"].as_array().unwrap().iter().map(|it| it["max_request_bytes"].as_u64());
    assert_eq!(Vec::from_iter(limits), [Some(3 << 20), Some(3 << 20), None, None]);
    run("keyspace update default --max-request 2MiB").await.exits(0);
    assert_eq!(etcd.put("large", &large).await, too_large);
    node.post("/v3/kv/put", &in_json).await.is(400);
}
