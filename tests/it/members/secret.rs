//! Clusters whose nodes prove themselves by a shared secret.

use std::fs;

use crate::harness::{Cluster, HEAL, Load, Node, Role, Spec, eventually, free_port, quoring};

const OLD: &str = "4f1d0c6a8be27395a1c0d7e6f5b49382";
const NEW: &str = "9a7e31c5d2086bf4e3a9c18057d6b2f0";

#[tokio::test]
async fn a_running_cluster_takes_on_a_secret_and_changes_it() {
    let mut cluster = Cluster::start("to-secret", Spec::both_roles()).await;
    let load = Load::start("to-secret", 4, &cluster.ports());
    load.until_more(50).await;
    // Each round takes a step of both changes; src/peer/secret_test.rs has all pairs of steps.
    for (mode, secrets) in [("permissive", [OLD, NEW]), ("required", [NEW, OLD])] {
        fs::write(cluster.dir.path().join("secret"), secrets.join("\n")).unwrap();
        for index in 0..cluster.nodes.len() {
            let node = &mut cluster.nodes[index];
            load.avoid(node.port).await;
            assert!(node.stop(HEAL).await.success(), "{}", node.log_tail());
            node.set_secret("secret", mode);
            node.start();
            cluster.until_healthy().await;
            load.avoid(0).await;
            load.until_more(30).await;
            assert_eq!(load.refusals(), Default::default(), "{mode}, {secrets:?}, node {index}");
        }
    }
    cluster.nodes[0].kill();
    load.until_more(30).await;
    cluster.nodes[0].start();
    cluster.until_healthy().await;
    load.verify(&cluster).await;
    for log in cluster.nodes.iter().map(|node| fs::read_to_string(&node.log).unwrap()) {
        assert!(!log.contains(OLD) && !log.contains(NEW));
    }
}

#[tokio::test]
async fn a_worker_without_the_secret_does_not_join_and_says_why() {
    let spec = Spec { nodes: 1, settings: "secret_file = \"secret\"", ..Spec::both_roles() };
    let cluster = Cluster::unstarted("wrong-secret", spec).await;
    let dir = cluster.dir.path();
    let serve = ["serve", &free_port().to_string(), "--no-persistence"];
    quoring(dir, &serve).await.fails(1, &["secret: cannot be read"]);
    fs::write(dir.join("secret"), "short").unwrap();
    quoring(dir, &serve).await.fails(1, &["secret: holds a secret of fewer than 16 bytes"]);

    fs::write(dir.join("secret"), NEW).unwrap();
    fs::write(dir.join("other"), OLD).unwrap();
    cluster.restart_all().await;
    let seed = format!("127.0.0.1:{}", cluster.nodes[0].port);
    for (args, why) in [(&[][..], "has no secret"), (&["--secret-file=other"], "different secrets")] {
        let worker = Node::new(dir, Role::Worker, free_port(), &seed, args);
        worker.start();
        eventually("the worker says why", HEAL, async || {
            let log = fs::read_to_string(&worker.log).unwrap();
            if log.contains(why) { Ok(()) } else { Err(log) }
        })
        .await;
        let invited =
            cluster.any().call("POST", format!("/cluster/join?addr=127.0.0.1:{}", worker.port)).await;
        assert!(invited.text().contains(why), "{invited:?}");
        assert_eq!(cluster.status().await.unwrap()["workers"].as_array().unwrap().len(), 1);
    }
}
