//! The certificates of one application reach one keyspace, or the operator learns that they do not.

use super::client::{Etcd, PERMISSION_DENIED, until_error, until_ok, watch_of};
use crate::harness::{
    Cluster, Spec,
    findings::{until_gone, until_named},
    quoring, set_authority,
};

#[tokio::test]
async fn names_are_reported_assigned_and_refused() {
    let mut cluster =
        Cluster::unstarted("certificates", Spec { nodes: 1, shards: 1, ..Spec::both_roles() }).await;
    let (dir, port) = (cluster.dir.path().to_owned(), cluster.nodes[0].port);
    let run = async |line: &str| quoring(&dir, &line.split(' ').collect::<Vec<_>>()).await;
    let admin =
        async |line: &str| run(&format!("{line} --ca=tls/ca.pem --server=https://127.0.0.1:{port}")).await;
    for line in ["ca", "node 127.0.0.1", "client host-1 --days=3", "client host-2", "client stray"] {
        run(&format!("cert {line}")).await.exits(0);
    }
    cluster.nodes[0].set_tls(&dir.join("tls"), Some("permissive"));
    cluster.nodes[0].add_args(&["--tls-client-auth=optional"]);
    cluster.restart_all().await;
    let connect = async |name: &str| Etcd::tls(port, &dir.join("tls"), Some(name)).await;
    let sees_key = async |name: &str| until_ok(async || connect(name).await.get("k").await).await.is_some();
    let node = &cluster.nodes[0];
    admin("keyspace create blue").await.exits(0);
    until_ok(async || connect("blue").await.put("k", "v").await).await;

    // A read is enough for the finding, and a restart keeps it.
    assert!(!sees_key("host-1").await);
    until_named(node, "ClientCertificateExpiring", None).await;
    run("cert client host-1 --renew").await.exits(0);
    assert!(!sees_key("host-1").await);
    until_gone(node, "ClientCertificateExpiring").await;
    until_named(node, "KeyspaceUnconfirmed", None).await;
    cluster.kill_all();
    cluster.restart_all().await;
    until_named(node, "KeyspaceUnconfirmed", None).await;
    admin("keyspace confirm misspelt").await.exits(4);
    admin("keyspace confirm host-1").await.exits(0);
    until_gone(node, "KeyspaceUnconfirmed").await;

    let second = connect("host-2").await;
    until_ok(async || second.put("own", "v").await).await;
    let mut watch = second.watch(watch_of("k", 0)).await.unwrap();
    admin("keyspace assign blue host-*").await.exits(2).names("--yes");
    admin("keyspace assign blue host-* --yes").await.exits(0);
    while watch.notice().await.is_ok() {}
    assert!(sees_key("host-1").await && sees_key("host-2").await);
    until_gone(node, "KeyspaceUnconfirmed").await;

    let until_refused = async || {
        until_error(PERMISSION_DENIED, "permission denied", async || connect("stray").await.get("k").await)
            .await;
    };
    admin("settings set keyspace_auto_create=false").await.exits(0);
    until_refused().await;
    admin("keyspace assign blue *").await.exits(0);
    admin("keyspace create green").await.exits(0);
    assert!(sees_key("stray").await && !sees_key("green").await);

    cluster.kill_all();
    cluster.nodes[0].set_tls(&dir.join("tls"), Some("required"));
    cluster.nodes[0].add_args(&["--tls-client-auth=optional"]);
    set_authority(port, Some(&dir.join("tls/ca.pem")));
    cluster.restart_all().await;
    let root = admin("auth enable").await.exits(0).stdout;
    admin(&format!("keyspace create blue --token={}", root.trim())).await.exits(0);
    until_refused().await;
    assert!(sees_key("host-2").await);
    set_authority(port, None);
}
