//! `quoring replace`. The runbook in tests/deploy runs it with TLS and tokens.

use std::fs;

use super::coordinators::until_members;
use crate::harness::{Cluster, Load, Node, Role, Spec, free_port, quoring};

#[tokio::test]
async fn a_dead_node_is_replaced_at_its_own_address_and_at_another() {
    let mut cluster = Cluster::start("replace", Spec { shards: 2, ..Spec::both_roles() }).await;
    let dir = cluster.dir.path().to_owned();
    let run = async |line: String| quoring(&dir, &line.split(' ').collect::<Vec<_>>()).await;
    let [first, second, third] = [0, 1, 2].map(|index| format!("127.0.0.1:{}", cluster.nodes[index].port));
    let load = Load::start("replace", 2, &cluster.ports()[2..]);
    load.until_more(20).await;
    run(format!("replace {first} --yes")).await.fails(1, &["still answers"]);

    let first_id = cluster.nodes[0].id();
    cluster.nodes[0].kill();
    run(format!("replace {first} --yes --timeout 3s")).await.exits(1);
    fs::remove_dir_all(&cluster.nodes[0].dir).unwrap();
    cluster.nodes[0].start();
    run(format!("replace {first} --dry-run --timeout 1m")).await.exits(0);
    run(format!("replace {first}")).await.exits(2).names("--yes");
    let status = cluster.status().await.unwrap();
    assert!(
        status["workers"].as_array().unwrap().iter().all(|worker| worker["draining"] == false),
        "{status}"
    );
    run(format!("replace {first} --yes")).await.exits(0);
    let again = |name: &str| format!("replace {name} --yes");
    let (by_address, by_id, mistyped) =
        tokio::join!(run(again(&first)), run(again(&first_id)), run(again("typo")));
    for repeated in [by_address, by_id] {
        assert!(repeated.exits(0).stdout.contains("nothing to replace"));
    }
    mistyped.fails(4, &["no member has the address or id typo"]);

    // The cluster survives this only if the first replacement is complete.
    let (id, port) = (cluster.nodes[1].id(), free_port());
    cluster.nodes.remove(1).kill();
    let mut node = Node::new(&dir, Role::Both, port, "", &[]);
    node.change_role(Role::Both, &third);
    node.start();
    cluster.nodes.push(node);
    run(format!("replace {id} 127.0.0.1:{port} --dry-run --timeout 1m")).await.exits(0);
    run("replace typo --yes".into()).await.fails(4, &[&second]);
    // An interrupted run has come this far.
    run(format!("drain {id} --yes")).await.exits(0);
    run(format!("coordinators add 127.0.0.1:{port}")).await.exits(0);
    run(format!("replace {second} --yes")).await.exits(0);
    until_members(&cluster, &cluster.ports()).await;
    assert_eq!(cluster.status().await.unwrap()["workers"].as_array().unwrap().len(), 3);
    load.verify(&cluster).await;
}
