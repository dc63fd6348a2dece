//! Repair of a corrupt store (`raft_store::Corruption`): the node hands over whatever another one can lead,
//! reports the damage, and rebuilds its state from the other replicas, if they have theirs. If the damage is
//! in the log, it gives up the whole store under the same conditions ([`super::succession`]).
//!
//! Two nodes must not discard their states while relying on each other. A node with a corrupt state says so
//! when asked, and gives that state to no other node. Of two such nodes, the one with the lower number goes
//! first, and the other keeps its state until the first one has its state again. Meanwhile a majority of the
//! members must have their state, as far as that is possible without this node; a member that does not answer
//! does not count.
//!
//! Answers become outdated, and so does what is checked here: a split that is applied after the check would
//! make this the only node with the child, or a purged log would require a state that no other node has. A
//! node therefore asks twice. Before the second time it announces that it is about to discard its state, and
//! no node relies on one that says so: of two nodes that ask at the same time, one has announced it before
//! the other one asks. Then it stops all groups, and from there on its state and its logs do not change. The
//! result of the second check therefore holds until the process ends. The process ends in any case, as
//! stopped groups do not start again in it.

use std::{sync::Arc, time::Duration};

use futures_util::{StreamExt as _, TryFutureExt as _, future::join_all, stream};
use raft_store::{Damage, ScrubCursor};
use tokio::time::{Instant, sleep, timeout};

use crate::{
    consensus::rebuild::StateReport,
    ids::{GroupId, NodeId},
    metrics as name,
    node::{
        not_ready::NotReady,
        state::{Node, UNFIT_TRANSFER_TIMEOUT},
    },
    peer::Peer,
    quorum::is_majority,
    ring::map::IndexedMap,
    rpc::verify::GetVerification,
};

/// Interval between checks whether the others can stand in, between attempts to hand leaderships over
/// meanwhile, and between attempts to rebuild groups.
const REPAIR_INTERVAL: Duration = Duration::from_secs(1);

/// Time limit for the second check, which runs with all groups stopped.
const FINAL_CHECK_TIMEOUT: Duration = Duration::from_secs(5);

/// Interval between attempts of the second check.
const FINAL_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Number of groups whose members are asked at the same time. A silent member costs each group a second, and
/// the second check has five.
const MAX_CONCURRENT_CALLS: usize = 512;

/// Number of groups that are rebuilt at the same time.
const MAX_CONCURRENT_REBUILDS: usize = 4;

/// The whole state is read once in this time, if [`SCRUB_MAX_BYTES_PER_SECOND`] allows it.
const SCRUB_PERIOD: Duration = Duration::from_secs(7 * 24 * 3600);

/// Maximum read rate of a scrub, bytes per second.
const SCRUB_MAX_BYTES_PER_SECOND: u64 = 16 << 20;

/// Minimum read rate of a scrub, bytes per second; it applies if there is little data.
const SCRUB_MIN_BYTES_PER_SECOND: u64 = 512 << 10;

/// Interval between scrubs of the log, which is short.
const LOG_SCRUB_INTERVAL: Duration = Duration::from_secs(3600);

/// Size of one scrub step, bytes.
const SCRUB_STEP_BYTES: u64 = 1 << 20;

/// The state has to be rebuilt. Opening the store does that, so the process has to restart.
#[derive(Debug, thiserror::Error)]
#[error("a part of the store of this node is corrupt; restarting to rebuild it from the other replicas")]
pub struct RestartRequired;

/// Returns why the node is not ready, if the reason is its state.
pub(in crate::node) fn not_ready(node: &Node) -> Option<NotReady> {
    let store = node.host.store();
    if let Some(corruption) = &*store.corruption().borrow() {
        let blocked_by = node.discard_blocked_by.lock().clone();
        return Some(NotReady::Corrupt { corruption: corruption.to_string(), blocked_by });
    }
    let groups = store.groups_needing_snapshot().len();
    (groups > 0).then_some(NotReady::Rebuilding(groups))
}

/// Waits until the state was discarded, or the time for that is up. The process has to restart in both cases.
pub(in crate::node) async fn wait_until_discarded(node: &Arc<Node>) -> RestartRequired {
    let mut rot = node.host.store().corruption();
    // An error would mean that the store is gone, and the node with it.
    let _ = rot.wait_for(Option::is_some).await;
    loop {
        node.host.transfer_leaderships(Instant::now() + UNFIT_TRANSFER_TIMEOUT).await;
        match check_sources_compared(node).and_then(|()| may_discard_state(node)).await {
            Ok(()) => break,
            Err(why) => note_discard_blocked(node, why),
        }
        sleep(REPAIR_INTERVAL).await;
    }
    node.host.stop_for_rebuild().await;
    if timeout(FINAL_CHECK_TIMEOUT, discard_state(node)).await.is_err() {
        tracing::warn!(why = *node.discard_blocked_by.lock(), "keep the state for now");
    }
    RestartRequired
}

/// Makes a node that has diverged wait for the end of the run. The same cause may have struck another node in
/// another shard. A copy of that replica would give it a majority before the difference is on record.
async fn check_sources_compared(node: &Node) -> Result<(), String> {
    if !node.host.store().is_diverged() {
        return Ok(());
    }
    match node.router.coordinate(GetVerification, Instant::now() + FINAL_CHECK_TIMEOUT).await {
        Ok(report) if report.checked == report.shards => Ok(()),
        Ok(_) => Err("the other shards are still being compared".into()),
        Err(error) => Err(error.to_string()),
    }
}

/// Discards the state once that is allowed. The groups are stopped.
async fn discard_state(node: &Arc<Node>) {
    let store = node.host.store();
    while let Err(error) = store.freeze() {
        note_discard_blocked(node, error.to_string());
        sleep(FINAL_CHECK_INTERVAL).await;
    }
    while let Err(why) = may_discard_state(node).await {
        note_discard_blocked(node, why);
        sleep(FINAL_CHECK_INTERVAL).await;
    }
    let store = store.clone();
    match tokio::task::spawn_blocking(move || store.discard_state()).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => tracing::error!(%error, "discard the state"),
        Err(error) => tracing::error!(%error, "discard the state"),
    }
}

fn note_discard_blocked(node: &Node, why: String) {
    let mut blocked_by = node.discard_blocked_by.lock();
    if *blocked_by != why {
        tracing::warn!(%why, "cannot discard the corrupt state yet");
        *blocked_by = why;
    }
}

/// Returns `Ok` if the others have the state of every group here, else the reason why this node must keep its
/// own.
async fn may_discard_state(node: &Arc<Node>) -> Result<(), String> {
    let me = node.id().ok_or("this node has not joined a cluster")?;
    let loses_votes = node.host.store().damage() == Some(Damage::Log);
    let look = |id: GroupId| async move {
        let ask = |other: NodeId| async move {
            (other, node.host.request_state_report(id, &Peer::Node(other)).await.ok())
        };
        let answers = join_all(others(node, id, me).into_iter().map(ask)).await;
        if loses_votes && !others_are_a_majority(&answers) {
            return Err(format!("group {id} has no sound majority without this node"));
        }
        check_replicas(id, me, node.host.store().min_snapshot_index(id.0), &answers)
    };
    let map = node.router.map();
    // A group that could not begin and was replaced by another one has no data, and possibly no other node
    // has it.
    let counts = |id: &GroupId| {
        let is_shard = |map: &IndexedMap| map.shard(*id).is_some() || map.may_serve(*id, None);
        *id == GroupId::COORDINATOR || map.as_deref().is_none_or(is_shard)
    };
    let groups = node.host.store().groups().into_iter().map(GroupId).filter(counts);
    let mut checked = stream::iter(groups.map(look)).buffered(MAX_CONCURRENT_CALLS);
    while let Some(checked) = checked.next().await {
        checked?;
    }
    Ok(())
}

/// Returns whether a group can do without this node's vote for good. A corrupt replica may stop at any time.
fn others_are_a_majority(answers: &[(NodeId, Option<StateReport>)]) -> bool {
    let sound = answers.iter().filter(|(_, answer)| matches!(answer, Some(StateReport::Intact(_))));
    is_majority(sound.count(), answers.len() + 1)
}

/// Returns `Ok` if the answers of the other nodes allow this one to discard its state of a group, else the
/// reason against it. A state that replaces it must reach at least index `needs`. An answer of `None` did not
/// arrive.
fn check_replicas(
    id: GroupId,
    me: NodeId,
    needs: u64,
    answers: &[(NodeId, Option<StateReport>)],
) -> Result<(), String> {
    if answers.is_empty() {
        return Err(format!(
            "no other node has group {id}: data in the damaged part of the file is lost unless the disk \
             recovers, and the rest is served. Export it (quoring list) and write it to a new cluster"
        ));
    }
    let wanted = (answers.len().div_ceil(2) + 1).min(answers.len());
    let (mut is_covered, mut holders) = (false, 0);
    for (other, answer) in answers {
        match answer {
            Some(StateReport::Intact(applied)) if *applied >= needs => {
                (is_covered, holders) = (true, holders + 1)
            }
            Some(StateReport::Missing | StateReport::Discarding) => {
                return Err(format!("node {other} is still rebuilding its state of group {id}"));
            }
            Some(StateReport::Corrupt) if *other < me => {
                return Err(format!(
                    "node {other} cannot read its state of group {id} either, and is rebuilt first"
                ));
            }
            Some(StateReport::Corrupt) => holders += 1,
            Some(StateReport::Intact(_) | StateReport::NotHosted) | None => {}
        }
    }
    if !is_covered || holders < wanted {
        return Err(format!(
            "for group {id}, {wanted} other replicas must have their state in the meantime, and {holders} \
             report it"
        ));
    }
    Ok(())
}

/// Returns the other nodes that should have a group, by the map and by the membership in this node's replica.
fn others(node: &Node, id: GroupId, me: NodeId) -> Vec<NodeId> {
    let mut others: Vec<NodeId> = match node.router.map() {
        Some(map) if id == GroupId::COORDINATOR => map.coordinators.keys().copied().collect(),
        Some(map) => map.shard(id).map(|(_, shard)| shard.replicas.clone()).unwrap_or_default(),
        None => Vec::new(),
    };
    others.extend(node.host.store().members(id.0).into_iter().map(NodeId));
    others.sort_unstable();
    others.dedup();
    others.retain(|other| *other != me);
    others
}

/// Rebuilds shards that lack their state from other replicas, as long as the node runs.
pub(in crate::node) async fn rebuild(node: Arc<Node>) {
    while !node.is_stopping() {
        if let Some(me) = node.id() {
            let bare = node.host.store().groups_needing_snapshot().into_iter().map(GroupId);
            let bare = bare.filter(|id| *id != GroupId::COORDINATOR);
            let node = &node;
            let rebuild_group = |id: GroupId| async move {
                for other in others(node, id, me) {
                    if rebuild_from(node, id, &Peer::Node(other)).await {
                        return;
                    }
                }
            };
            stream::iter(bare.map(rebuild_group))
                .buffer_unordered(MAX_CONCURRENT_REBUILDS)
                .for_each(|()| async {})
                .await;
        }
        sleep(REPAIR_INTERVAL).await;
    }
}

/// Rebuilds a group's state from `peer`. Returns whether the group has its state now.
async fn rebuild_from(node: &Node, id: GroupId, peer: &Peer) -> bool {
    match node.host.rebuild(id, peer).await {
        Ok(()) => {
            tracing::info!(group = %id, ?peer, "state rebuilt");
            true
        }
        Err(error) => {
            tracing::info!(group = %id, ?peer, %error, "rebuild state");
            false
        }
    }
}

/// Waits until this coordinator has its group's state, from a member that its last map names or from one of
/// the peers in `told`.
pub(in crate::node) async fn wait_until_rebuilt(node: &Node, me: NodeId, told: &[Peer]) {
    while node.host.store().needs_snapshot(GroupId::COORDINATOR.0) && !node.is_stopping() {
        let others = others(node, GroupId::COORDINATOR, me).into_iter().map(Peer::Node);
        for peer in others.chain(told.iter().cloned()) {
            if rebuild_from(node, GroupId::COORDINATOR, &peer).await {
                return;
            }
        }
        sleep(REPAIR_INTERVAL).await;
    }
}

/// Reads the whole state periodically, to find corruption while the other replicas can still repair it.
pub(in crate::node) async fn scrub(node: Arc<Node>) {
    let mut at = ScrubCursor::default();
    while !node.is_stopping() {
        let store = node.host.store().clone();
        let per_second = (store.stats().data_file_bytes / SCRUB_PERIOD.as_secs())
            .clamp(SCRUB_MIN_BYTES_PER_SECOND, SCRUB_MAX_BYTES_PER_SECOND);
        let read = tokio::task::spawn_blocking(move || {
            let mut at = at;
            let read = store.scrub(&mut at, SCRUB_STEP_BYTES);
            (at, read)
        });
        let Ok((next, read)) = read.await else { return };
        at = next;
        let mut bytes = SCRUB_STEP_BYTES;
        match read {
            Ok(step) => {
                bytes = step.bytes;
                metrics::counter!(name::STORE_SCRUBBED_BYTES_TOTAL).increment(step.bytes);
                if step.ends_pass {
                    metrics::counter!(name::STORE_SCRUBS_TOTAL).increment(1);
                }
            }
            // The store has recorded the corruption, and finding more of it changes nothing.
            Err(_) if node.host.store().is_corrupted() => return,
            Err(error) => tracing::warn!(%error, "scrub the state"),
        }
        sleep(Duration::from_secs_f64(bytes.max(SCRUB_STEP_BYTES) as f64 / per_second as f64)).await;
    }
}

/// Reads the whole log periodically. Otherwise damage to it would show only at the next start, and perhaps on
/// several nodes at once.
pub(in crate::node) async fn scrub_log(node: Arc<Node>) {
    let step_time = Duration::from_secs_f64(SCRUB_STEP_BYTES as f64 / SCRUB_MAX_BYTES_PER_SECOND as f64);
    let mut at = ScrubCursor::default();
    while !node.is_stopping() {
        let store = node.host.store().clone();
        let read = tokio::task::spawn_blocking(move || (store.scrub_log(&mut at, SCRUB_STEP_BYTES), at));
        let Ok((read, next)) = read.await else { return };
        at = next;
        // The store records a corruption by itself.
        sleep(if read.is_ok_and(|step| !step.ends_pass) { step_time } else { LOG_SCRUB_INTERVAL }).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ME: NodeId = NodeId(2);

    fn checked(answers: &[(u64, Option<StateReport>)]) -> Result<(), String> {
        let answers: Vec<_> = answers.iter().map(|(node, has)| (NodeId(*node), *has)).collect();
        check_replicas(GroupId(7), ME, 100, &answers)
    }

    #[test]
    fn votes_are_given_up_only_to_a_sound_majority() {
        let whole = (NodeId(1), Some(StateReport::Intact(100)));
        assert!(others_are_a_majority(&[whole, (NodeId(3), whole.1)]));
        assert!(!others_are_a_majority(&[whole, (NodeId(3), Some(StateReport::Corrupt))]));
        assert!(!others_are_a_majority(&[whole]));
    }

    #[test]
    fn a_majority_must_have_its_state() {
        let whole = Some(StateReport::Intact(100));
        assert_eq!(checked(&[(1, whole), (3, whole)]), Ok(()));
        assert!(checked(&[]).is_err(), "a single copy is never given up");
        assert_eq!(checked(&[(1, whole)]), Ok(()), "of two copies the other one is all that there is");
        for missing in [None, Some(StateReport::NotHosted), Some(StateReport::Intact(99))] {
            assert!(checked(&[(1, whole), (3, missing)]).is_err(), "{missing:?}");
            assert_eq!(checked(&[(1, whole), (3, whole), (4, whole), (5, missing)]), Ok(()), "{missing:?}");
        }
    }

    #[test]
    fn damaged_replicas_do_not_rely_on_each_other() {
        let (whole, rotten) = (Some(StateReport::Intact(100)), Some(StateReport::Corrupt));
        assert!(checked(&[(1, rotten), (3, whole)]).is_err(), "the lower number goes first");
        assert_eq!(checked(&[(1, whole), (3, rotten)]), Ok(()), "it keeps what it has until then");
        assert!(checked(&[(3, rotten), (4, rotten)]).is_err(), "somebody has to give it");
        // A node that announces this before it asks is never relied on, whatever its number: of two nodes
        // that ask at the same time, at least one finds the other's announcement.
        for about in [StateReport::Discarding, StateReport::Missing] {
            for other in [1, 3] {
                assert!(
                    checked(&[(other, Some(about)), (4, whole), (5, whole)]).is_err(),
                    "{about:?} {other}"
                );
            }
        }
    }
}
