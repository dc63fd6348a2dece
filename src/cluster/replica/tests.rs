//! Tests of both kinds of replicas.

use std::{sync::Arc, time::Duration};

use quoring_api::{command::Proposal, error::Outcome, format::encode_plain, ids::NodeId};
use quoring_core::{coordinator::command::Command, shard::Shard};
use raft_store::{Options, types::Node};
use tokio::time::Instant;

use super::*;

const PATIENCE: Duration = Duration::from_secs(60);

async fn lead(group: GroupId) -> (Arc<Host>, Arc<Group>) {
    let host = Host::alone(Options::in_memory());
    let id = host.store().id();
    let shard = Shard { group, partitioner: Default::default() };
    match group {
        GroupId::COORDINATOR => {
            drop(CoordinatorReplica::start(&host, NodeId(1), Shared::new()).await.unwrap())
        }
        _ => drop(ShardReplica::open(&host, shard.into(), NodeId(1)).await.unwrap()),
    }
    let group = host.get(group).unwrap();
    group.initialize([(NodeId(1), Node { addr: "h:1".into(), store: id })].into()).await.unwrap();
    assert!(group.reaches(PATIENCE, |metrics| metrics.state.is_leader()).await);
    host.clock().tick(Some(NodeId(1)), &[group.voter_sets()]);
    (host, group)
}

#[tokio::test]
async fn a_group_is_a_replica_of_one_kind_only() {
    for (id, is_shard) in [(GroupId(1), true), (GroupId::COORDINATOR, false)] {
        let (host, group) = lead(id).await;
        assert_eq!(ShardReplica::all(&host).len(), usize::from(is_shard));
        assert_eq!(ShardReplica::get(&host, id).is_some(), is_shard);
        assert_eq!(CoordinatorReplica::of(group).is_some(), !is_shard);
    }
}

/// The gate keeps the commands of a newer binary out, and a replica stops at one that is in its log.
#[tokio::test]
async fn an_unknown_variant_or_field_is_never_skipped() {
    for (id, known) in [
        (GroupId(1), encode_plain(&<Proposal>::Maintenance, &[])),
        (GroupId::COORDINATOR, encode_plain(&Command::MarkInitialized { groups: Vec::new() }, &[])),
    ] {
        for unknown in [vec![0x7f], [&known[..], &[0]].concat()] {
            let ((_host, group), deadline) = (lead(id).await, Instant::now() + PATIENCE);
            let refused = group.propose(unknown.clone().into(), deadline).await.unwrap_err();
            assert_eq!(refused.outcome(), Outcome::None);
            group.propose(known.clone().into(), deadline).await.unwrap();

            let applied = group.reader().applied();
            let _ = group.propose_unchecked(unknown.into(), deadline).await;
            group.reaches(PATIENCE, |metrics| metrics.running_state.is_err()).await;
            let why = group.status().stopped.expect("the replica stops");
            assert!(why.contains("run a newer binary"), "{why}");
            assert_eq!(group.reader().applied(), applied);
        }
    }
}
