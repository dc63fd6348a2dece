//! A running cluster that is switched to TLS, and back.

use crate::harness::{Cluster, HEAL, Load, Spec, quoring, set_authority};

/// Switches node by node under a load. Each is killed, or else stopped, and then no request may fail.
async fn switch_to_tls_and_back(name: &str, kills: bool) {
    let mut cluster = Cluster::start(name, Spec::both_roles()).await;
    let dir = cluster.dir.path().join("tls");
    for args in [&["cert", "ca"][..], &["cert", "node", "127.0.0.1"]] {
        quoring(cluster.dir.path(), args).await.exits(0);
    }
    let load = Load::start(name, 4, &cluster.ports());
    load.until_more(50).await;
    for mode in [Some("permissive"), Some("required"), Some("permissive"), None] {
        for index in 0..cluster.nodes.len() {
            let node = &mut cluster.nodes[index];
            if kills {
                node.kill();
                load.avoid(node.port).await;
            } else {
                load.avoid(node.port).await;
                assert!(node.stop(HEAL).await.success(), "{}", node.log_tail());
            }
            node.set_tls(&dir, mode);
            set_authority(node.port, (mode == Some("required")).then(|| dir.join("ca.pem")).as_deref());
            node.start();
            cluster.until_healthy().await;
            load.avoid(0).await;
            load.until_more(30).await;
            let refusals = load.refusals();
            assert!(kills || refusals.is_empty(), "{mode:?}, {}: {refusals:?}", cluster.nodes[index].port);
        }
    }
    load.verify(&cluster).await;
}

#[tokio::test]
async fn a_running_cluster_is_switched_to_tls_and_back() {
    switch_to_tls_and_back("to-tls", false).await;
}

#[tokio::test]
async fn kills_during_a_switch_lose_nothing() {
    switch_to_tls_and_back("to-tls-kills", true).await;
}
