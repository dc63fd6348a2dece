//! Directories that are not the node's own: copies, those of other clusters and programs, and deleted ones.

use std::{
    fs::{self, File},
    os::unix::fs::FileExt as _,
};

use super::restored_copy::copy_dir;
use crate::{
    faults::verify::until_says,
    harness::{
        Cluster, HEAL, Node, Process, Role, Spec, decided, eventually, free_port, quoring, until_named,
    },
};

#[tokio::test]
async fn a_clone_stays_out_and_a_moved_node_is_let_in() {
    let mut cluster = Cluster::start("clone", Spec::both_roles()).await;
    cluster.until_at_rest().await;
    let [clone, moved] = [free_port(), free_port()].map(|port| {
        let peers =
            [port, cluster.nodes[1].port, cluster.nodes[2].port].map(|port| format!("127.0.0.1:{port}"));
        Node::new(cluster.dir.path(), Role::Both, port, &peers.join(","), &[])
    });
    let original = &cluster.nodes[0];
    original.pause();
    copy_dir(&original.dir, &clone.dir);
    original.resume();
    clone.start();
    until_says(&clone, "/readyz", &format!("copy of that of the node at 127.0.0.1:{}", original.port)).await;
    until_named(&clone, "a copied directory", None).await;
    clone.http().put("/kv/clone", "lost").await.problem(503);
    decided(original.http().put("/kv/clone", "kept")).await.is(200);
    cluster.until_healthy().await;

    // The clone stays out when the original is gone, too: it lacks what the original has acknowledged.
    original.kill();
    clone.kill();
    clone.start();
    until_says(&clone, "/readyz", "never accepted again").await;
    fs::rename(&original.dir, &moved.dir).unwrap();
    cluster.nodes[0] = moved;
    cluster.restart_all().await;
    cluster.nodes[1].kill();
    decided(cluster.nodes[0].http().get("/kv/clone")).await.says("kept");
}

#[tokio::test]
async fn a_torn_copy_gets_no_successor() {
    let cluster = Cluster::start("torn-copy", Spec { shards: 1, ..Spec::both_roles() }).await;
    let (original, copy) = (&cluster.nodes[0], cluster.dir.path().join("copy"));
    eventually("it could be replaced", HEAL, async || {
        fs::read(original.dir.join("seeds")).ok().filter(|seeds| !seeds.is_empty()).ok_or_else(String::new)
    })
    .await;
    original.kill();
    copy_dir(&original.dir, &copy);
    for segment in fs::read_dir(copy.join("wal")).unwrap().map(|entry| entry.unwrap().path()) {
        File::options().write(true).open(segment).unwrap().write_all_at(b"torn", 70).unwrap();
    }
    let args = ["serve", &free_port().to_string(), copy.to_str().unwrap()];
    quoring(cluster.dir.path(), &args).await.exits(1).names("may be a copy of the running node");
}

#[tokio::test]
async fn three_nodes_that_once_ran_alone_are_not_three_ready_clusters() {
    let cluster = Cluster::unstarted("three-alone", Spec::both_roles()).await;
    for node in &cluster.nodes {
        fs::create_dir_all(&node.dir).unwrap();
        let args = ["serve", &node.port.to_string(), node.dir.to_str().unwrap()];
        let alone = Process::quoring(&args, cluster.dir.path(), &node.log).unwrap();
        until_says(node, "/cluster", "\"shards\"").await;
        alone.kill();
    }
    cluster.nodes.iter().for_each(Node::start);
    for node in &cluster.nodes {
        until_says(node, "/readyz", "clusters never merge").await;
        node.http().get("/readyz").await.is(503);
    }
    until_named(&cluster.nodes[0], "a foreign directory", None).await;
}

/// A cluster is restored at the addresses of the old one, and a worker of the old one is started again.
#[tokio::test]
async fn a_node_of_a_former_cluster_says_so() {
    let cluster = Cluster::start("former", Spec { shards: 1, ..Spec::one() }).await;
    cluster.kill_all();
    fs::remove_dir_all(&cluster.nodes[0].dir).unwrap();
    cluster.nodes.iter().for_each(Node::start);
    until_says(cluster.worker(0), "/readyz", "start it on an empty directory").await;
}

#[tokio::test]
async fn the_directory_of_another_program_is_refused_and_unchanged() {
    let dir = tempfile::tempdir().unwrap();
    for part in ["wal", "snapshot"] {
        let data = dir.path().join(format!("has-{part}"));
        fs::create_dir_all(data.join(part)).unwrap();
        fs::write(data.join(part).join("00000000"), "theirs").unwrap();
        let args = ["serve", &free_port().to_string(), data.to_str().unwrap()];
        quoring(dir.path(), &args).await.exits(1).names(data.join(part).to_str().unwrap());
        assert_eq!(fs::read_dir(&data).unwrap().count(), 1);
        assert_eq!(fs::read_to_string(data.join(part).join("00000000")).unwrap(), "theirs");
    }
}

#[tokio::test]
async fn a_linked_wal_is_used_and_a_deleted_directory_ends_the_node() {
    let spec = Spec { coordinators: 0, workers: 0, nodes: 1, shards: 1, ..Spec::default() };
    let cluster = Cluster::unstarted("deleted", spec).await;
    let (node, elsewhere) = (&cluster.nodes[0], cluster.dir.path().join("another-disk"));
    for dir in [&node.dir, &elsewhere] {
        fs::create_dir_all(dir).unwrap();
    }
    std::os::unix::fs::symlink(&elsewhere, node.dir.join("wal")).unwrap();
    cluster.restart_all().await;
    decided(node.http().put("/kv/key", "x")).await.is(200);
    node.kill();
    cluster.restart_all().await;
    decided(node.http().get("/kv/key")).await.says("x");
    assert!(node.dir.join("wal").is_symlink() && fs::read_dir(&elsewhere).unwrap().count() > 0);

    // The WAL stays, so its syncs show nothing.
    fs::rename(&node.dir, cluster.dir.path().join("deleted")).unwrap();
    assert_eq!(node.until_exit(HEAL).await.code(), Some(1));
    assert!(node.log_tail().contains("deleted, moved or replaced"), "{}", node.log_tail());
}
