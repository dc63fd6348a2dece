//! Tests of [`super`]: which groups are at risk, and what the warnings say.

use quoring_api::ids::StoreId;

use super::*;
use crate::{
    config::Settings,
    ring::map::{Coordinator, Worker, sample::CLUSTER_ID},
};

/// Returns the warnings about a cluster whose first nodes coordinate, and whose one shard is on the first
/// workers.
fn said(coordinators: u64, workers: u64, replication: u32, down: &[u64]) -> Vec<String> {
    let (addr, store) = (|node: u64| format!("n:{node}"), StoreId::default());
    let members = (1..=coordinators).map(|node| (NodeId(node), Coordinator { addr: addr(node), store }));
    let settings = Settings { replication, ..Settings::default() };
    let mut map = ClusterMap::initial(CLUSTER_ID, settings, members.collect());
    for node in 1..=workers {
        let id = format!("w{node}").parse().unwrap();
        map.workers.insert(NodeId(node), Worker { id, addr: addr(node), store, zone: None, draining: false });
    }
    let voters =
        |group, count| Voters::new(GroupId(group), (1..=count).map(NodeId), |node| !down.contains(&node.0));
    let groups = [voters(0, coordinators), voters(1, workers.min(replication.into()))];
    warnings(&map, &groups).iter().map(Warning::to_string).collect()
}

#[test]
fn a_group_is_at_risk_with_a_bare_majority() {
    for (all, at_risk) in [(1, 1), (2, 2), (3, 2), (4, 3), (5, 3)] {
        for up in 0..=all {
            let voters = Voters::new(GroupId(1), (1..=all).map(NodeId), |node| node.0 <= up);
            assert_eq!(voters.is_at_risk(), up == at_risk, "{up} of {all}");
        }
    }
    assert!(said(3, 3, 3, &[]).is_empty() && said(5, 5, 5, &[5]).is_empty());
}

#[test]
fn a_cluster_that_grew_from_one_node_is_told_to_add_its_workers() {
    let expected = "the loss of a single node (n:1) would stop the coordinators, as there is only one; run \
        quoring coordinators add n:2, then quoring coordinators add n:3 (a node must run as quoring serve for \
        that, not as quoring worker)";
    assert_eq!(said(1, 4, 3, &[]), [expected]);
}

#[test]
fn a_small_cluster_is_told_what_it_lacks() {
    let expected = [
        "the loss of a single node (n:1) would stop the coordinators, as there is only one; start 1 more node \
         by quoring serve PORT DIR --join n:1, and run quoring coordinators add n:2, then quoring coordinators \
         add HOST:PORT for each new one",
        "the loss of a single node (n:1 or n:2) would stop shard 1, as two replicas are too few; start 1 more \
         node by quoring serve PORT DIR --join n:1",
    ];
    assert_eq!(said(1, 2, 3, &[]), expected);
    let expected = "the loss of a single node (n:1) would stop shard 1, as one replica is too few; run quoring \
        settings set replication=3";
    assert_eq!(said(3, 3, 1, &[]), [expected]);
}

#[test]
fn a_node_that_is_down_is_named() {
    let expected = [
        "the loss of a single node (n:1 or n:3) would stop the coordinators, as only 2 of 3 answer; restart the \
         one at n:2; if it is lost for good, run quoring coordinators remove n:2",
        "the loss of a single node (n:1 or n:3) would stop shard 1, as a replica is down; restart worker w2 at \
         n:2; if it is lost for good, run quoring remove w2",
    ];
    assert_eq!(said(3, 3, 3, &[2]), expected);
}
