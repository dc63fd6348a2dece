//! The faults of openraft's alpha do not reach a group (decision 48).

use std::{sync::Arc, time::Duration};

use openraft::{EntryPayload, RaftLogReader as _};
use quoring_api::ids::NodeId;
use raft_store::{
    Gate, Options, Stage,
    types::{Membership, Node, leader_vote},
    version::as_transfer,
};
use tokio::time::timeout;

use super::{
    group::Group,
    host::Host,
    membership::MembershipProgress,
    replication::receiver::{accept, install},
    types::{AppendRequest, AppendResponse, Entry, LogId, Metrics, Snapshot, Vote, VoteRequest},
};

const PATIENCE: Duration = Duration::from_secs(60);

fn leader() -> Vote {
    leader_vote(1, 2)
}

fn id(index: u64) -> LogId {
    LogId::new(leader().leader_id, index)
}

/// Returns an append of the entries after `prev`, up to `last`.
fn append(prev: Option<u64>, last: u64, commit: u64) -> AppendRequest {
    let entry = |index| {
        let members = Membership::new_with_defaults(vec![[1, 2].into()], []);
        let payload = if index == 0 { EntryPayload::Membership(members) } else { EntryPayload::Blank };
        Entry { log_id: id(index), payload }
    };
    let entries = (prev.map_or(0, |prev| prev + 1)..=last).map(entry).collect();
    AppendRequest { vote: leader(), prev_log_id: prev.map(id), entries, leader_commit: Some(id(commit)) }
}

async fn until(group: &Group, holds: impl Fn(&Metrics) -> bool + Send) {
    group.raft.wait(Some(PATIENCE)).metrics(holds, "the test goes on").await.unwrap();
}

async fn until_applied(group: &Group, index: u64) {
    until(group, |metrics| metrics.last_applied == Some(id(index))).await;
}

/// Returns a follower with the entries up to `last`, which has applied those up to `commit`.
async fn follower(last: u64, commit: u64) -> (Arc<Host>, Arc<Group>) {
    let host = Host::alone(Options::in_memory());
    let group = host.start_idle(1).await;
    assert_eq!(accept(&group.raft, append(None, last, commit)).await, Ok(AppendResponse::Success));
    until_applied(&group, commit).await;
    (host, group)
}

async fn snapshot(last: u64) -> (Arc<Host>, Snapshot) {
    let (host, group) = follower(last, last).await;
    (host, group.raft.get_snapshot().await.unwrap().unwrap())
}

#[tokio::test]
async fn a_leader_changes_no_members_before_an_entry_of_its_term() {
    let gate = Gate::default();
    let host = Host::alone(Options { gate: Some(gate.clone()), ..Options::in_memory() });
    let group = host.start_idle(1).await;
    group.initialize([(NodeId(1), Node::default())].into()).await.unwrap();
    until(&group, |_| group.reader().applied().is_some_and(|applied| applied.index == 1)).await;

    gate.hold(Stage::Apply, group.id().0);
    let vote = Vote { committed: false, ..leader_vote(5, 0) };
    let last_log_id = group.reader().applied();
    let request = as_transfer(VoteRequest::new(vote, last_log_id), group.metrics(|metrics| metrics.vote));
    assert!(group.raft.vote(request).await.unwrap().vote_granted);
    group.raft.trigger().elect(false).await.unwrap();
    until(&group, |metrics| metrics.last_log_index == Some(2)).await;

    let wanted = [1, 2].map(|node| (NodeId(node), Node::default())).into();
    let progress = timeout(PATIENCE, group.change_members(&wanted)).await;
    assert_eq!((progress, group.status().last), (Ok(Ok(MembershipProgress::InProgress)), 2));

    gate.release_all();
    until(&group, |metrics| metrics.last_applied.is_some_and(|applied| applied.index == 2)).await;
    group.change_members(&wanted).await.unwrap();
    until(&group, |metrics| metrics.membership_config.get_node(&2).is_some()).await;
}

#[tokio::test]
async fn a_stream_reads_nothing_across_a_purge() {
    let (host, group) = follower(9, 5).await;
    group.raft.trigger().snapshot().await.unwrap();
    until(&group, |metrics| metrics.snapshot == Some(id(5))).await;
    group.raft.trigger().purge_log(5).await.unwrap();
    until(&group, |metrics| metrics.purged == Some(id(5))).await;
    let mut log = host.store().log(group.id().0);
    assert_eq!(log.limited_get_log_entries(3, 10).await.unwrap().len(), 0);
    assert_eq!(log.limited_get_log_entries(6, 10).await.unwrap().len(), 4);
}

#[tokio::test]
async fn the_appends_of_abandoned_streams_change_nothing() {
    let (_host, group) = follower(4, 2).await;
    let with_gap = AppendRequest { prev_log_id: Some(id(4)), ..append(Some(8), 10, 2) };
    let later_commit = Some(LogId::new(leader_vote(3, 2).leader_id, 6));
    for request in [with_gap, AppendRequest { leader_commit: later_commit, ..append(Some(4), 4, 2) }] {
        accept(&group.raft, request).await.unwrap_err();
    }
    assert_eq!(accept(&group.raft, append(Some(4), 5, 3)).await, Ok(AppendResponse::Success));
    until_applied(&group, 3).await;
}

#[tokio::test]
async fn the_entries_after_a_snapshot_that_ends_inside_the_log_are_applied() {
    let (_host, group) = follower(9, 2).await;
    let (_source, snapshot) = snapshot(6).await;
    install(&group.raft, &group.follower, leader(), snapshot).await.unwrap();
    until_applied(&group, 6).await;
    accept(&group.raft, append(Some(6), 9, 9)).await.unwrap();
    until_applied(&group, 9).await;
    assert_eq!(group.metrics(|metrics| metrics.snapshot), None, "the log has made the snapshot needless");
}

#[tokio::test]
async fn snapshots_that_arrive_together_are_installed_in_turn() {
    let (_host, group) = follower(4, 2).await;
    let (_first_source, first) = snapshot(6).await;
    let (_second_source, second) = snapshot(9).await;
    let install = |snapshot| install(&group.raft, &group.follower, leader(), snapshot);
    tokio::try_join!(install(first), install(second)).unwrap();
    accept(&group.raft, append(Some(9), 10, 10)).await.unwrap();
    until_applied(&group, 10).await;
}
