//! Commands of a newer binary: the gate keeps them out, and a replica stops at one that is in its log.

use quoring_api::{command::Proposal, error::Outcome, format::encode_plain};
use quoring_core::coordinator::command::Command;
use raft_store::Options;

use super::*;
use crate::cluster::consensus::{
    host::Host,
    machine::{Machine, Shared},
};

const PATIENCE: Duration = Duration::from_secs(60);

async fn lead(group: GroupId) -> (Arc<Host>, Arc<Group>) {
    let host = Host::alone(Options::in_memory());
    let id = host.store().id();
    let machine = match group {
        GroupId::COORDINATOR => Machine::coordinator(Shared::new()),
        _ => host.shard(Shard { group, partitioner: Default::default() }),
    };
    let group = host.start(group, NodeId(1), machine).await.unwrap();
    group.initialize([(NodeId(1), Node { addr: "h:1".into(), store: id })].into()).await.unwrap();
    group.raft.wait(Some(PATIENCE)).state(ServerState::Leader, "it leads").await.unwrap();
    host.clock().tick(Some(NodeId(1)), &[group.voter_sets()]);
    (host, group)
}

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

            let applied = group.reader.applied();
            let _ = group.proposer.propose(unknown.into(), deadline).await;
            let wait = group.raft.wait(Some(PATIENCE));
            let _ = wait.metrics(|metrics| metrics.running_state.is_err(), "it stops").await;
            let why = group.status().stopped.expect("the replica stops");
            assert!(why.contains("run a newer binary"), "{why}");
            assert_eq!(group.reader.applied(), applied);
        }
    }
}
