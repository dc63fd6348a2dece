//! The one place that decides whether state on this node is given up. No other module of the node calls the
//! functions that do it (`tests/tidy`). Each path here names its evidence, and
//! docs/internals/decisions/0033-evidence-before-removal.md lists them with those of Raft and of the store.
//!
//! No path lowers the number of whole copies of a cell to zero. A copy is deleted only after other nodes have
//! read theirs, all of it: damage shows only when a block is read. A damaged state is set aside first, which
//! takes less evidence as it destroys nothing, and is deleted once the new one is complete.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use quoring_api::{
    error::Error,
    format::ClusterVersion,
    ids::{Epoch, GroupId, NodeId},
};
use quoring_core::ring::map::IndexedMap;
use raft_store::{Damage, Store, StoreError};
use tokio::time::{Instant, sleep, timeout};

use super::{attempt::Attempt, evidence::Evidence, rules::Loss};
use crate::{node::state::Node, runtime::tasks::spawn_blocking};

/// For how long a damaged node lets those with lower numbers go first, and waits for its groups to start.
const GIVE_WAY_TIME: Duration = Duration::from_secs(10);

/// Time limit for the second check, which runs with all groups stopped.
const FINAL_CHECK_TIMEOUT: Duration = Duration::from_secs(5);

/// Interval between attempts of the second check.
const FINAL_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Has the next start set a damaged state aside, or the whole store if its log is damaged. `Ok` means that
/// the groups were stopped, so the process has to restart, whether or not the second check has passed.
///
/// Two nodes must not do this while relying on each other, and what is checked here changes: a split may make
/// this the only node with the child, and a purged log may require a state that no other node has. The node
/// therefore asks twice. Before the second time it announces that it is leaving, and no node relies on one
/// that says so. Then it stops all groups, so that the second result holds until the process ends.
pub(in crate::node) async fn discard_damaged(
    node: &Node,
    found_at: Instant,
    attempt: &Attempt,
) -> Result<(), String> {
    let store = node.host.store();
    blocking(store, Store::check_room_to_rebuild).await?;
    let damage = store.damage();
    let mut evidence =
        Evidence::new(node, if damage == Some(Damage::Log) { Loss::Votes } else { Loss::Service }, attempt);
    evidence.gives_way = found_at.elapsed() < GIVE_WAY_TIME;
    if !evidence.gives_way {
        let runs = |id: &GroupId| node.host.get(*id).is_some_and(|group| group.status().stopped.is_none());
        evidence.failed = groups_with_data(node).into_iter().filter(|id| !runs(id)).collect();
    }
    let check_seeds = || match damage != Some(Damage::Log) || node.has_seeds.load(Ordering::SeqCst) {
        true => Ok(()),
        false => {
            Err("one of its groups has no majority without it; give each at least three voters".to_owned())
        }
    };
    check_seeds()?;
    evidence.prove(&groups_with_data(node)).await?;
    check_seeds()?;

    evidence.note_groups();
    evidence.gives_way = false;
    node.host.stop_for_rebuild().await;
    let mut blocked_by = String::new();
    let second_check = async {
        while let Err(error) = store.freeze() {
            blocked_by = error.to_string();
            sleep(FINAL_CHECK_INTERVAL).await;
        }
        evidence.note_applied();
        while let Err(why) = evidence.prove(&groups_with_data(node)).await {
            blocked_by = why;
            sleep(FINAL_CHECK_INTERVAL).await;
        }
    };
    let discarded = match timeout(FINAL_CHECK_TIMEOUT, second_check).await {
        // The evidence is for the damage that was known then.
        Ok(()) => blocking(store, move |store| store.discard_state_for(damage)).await,
        Err(_) => Err(blocked_by),
    };
    if let Err(why) = discarded {
        tracing::warn!(why, "keep the state for now");
    }
    Ok(())
}

/// Deletes the state of a shard whose snapshot has no room beside it. The replica keeps its vote and the end
/// of its log, and is silent until it has a state again, so a majority must have whole copies without it.
///
/// The node asks a second time after it has stopped the replica, and a stopped replica counts for no other
/// node. For example, A and B of five voters are full, and E is down. Each may at first rely on C, D and the
/// other. But whichever of them stops later finds only C and D, and keeps its copy.
pub(in crate::node) async fn discard_stale(
    node: &Node,
    group: GroupId,
    attempt: &Attempt,
) -> Result<(), String> {
    let (mut evidence, groups) = (Evidence::new(node, Loss::Votes, attempt), [group]);
    evidence.prove(&groups).await?;
    let discard = async {
        evidence.note_applied();
        let second_check = timeout(FINAL_CHECK_TIMEOUT, evidence.prove(&groups)).await;
        second_check.map_err(|_| "the other replicas do not answer")??;
        // The stopped replica holds on to its cells.
        drop(evidence);
        node.host.expect_refill(group);
        blocking(node.host.store(), move |store| store.discard_state_of(group.0)).await
    };
    match node.host.is_misfit(group) {
        true => node.host.while_stopped(group, discard).await,
        false => Err("a snapshot may fit by now".into()),
    }
}

/// Deletes the states that were set aside for a bad block, once this node has a complete one again, and a
/// majority of the other voters of each group has a whole copy.
pub(in crate::node) async fn delete_replaced_states(node: Arc<Node>) {
    let store = node.host.store();
    // A shard that was split off meanwhile has its cells in the old state, too.
    let has_all_shards = || {
        node.router.map().zip(node.id()).is_some_and(|(map, me)| {
            map.shards_of(me).all(|(_, shard)| store.applied_index(shard.group.0).is_some())
        })
    };
    let is_complete =
        || store.groups_needing_snapshot().is_empty() && !store.is_corrupted() && has_all_shards();
    let mut logged = String::new();
    while !node.is_stopping() && blocking(store, |store| Ok(store.has_replaced_states())).await == Ok(true) {
        let attempt = Attempt::begin();
        let proved = match is_complete() {
            true => Evidence::new(&node, Loss::Copy, &attempt).prove(&groups_with_data(&node)).await,
            false => Err("the new state is not complete".to_owned()),
        };
        let deleted = match proved {
            Ok(()) if store.is_corrupted() => Err("the new state is damaged, too".to_owned()),
            Ok(()) => blocking(store, Store::delete_replaced_states).await,
            Err(why) => Err(why),
        };
        match deleted {
            Ok(()) => return tracing::info!("delete the damaged state: it was replaced"),
            Err(why) if why == logged => {}
            Err(why) => {
                tracing::info!(why, "keep the damaged state");
                logged = why;
            }
        }
        sleep(attempt.pause()).await;
    }
}

/// Makes the installation of a snapshot wait for evidence, where it removes cells that the snapshot lacks:
/// those of a shard that was split off while this replica was behind. Its old state may be their last whole
/// copy. One other whole copy is enough, as the group may need this replica for its majority.
pub(in crate::node) fn guard_snapshots(node: &Arc<Node>) {
    let weak = Arc::downgrade(node);
    node.host.guard_snapshots(move |group, sender, carried| {
        let node = weak.upgrade();
        Box::pin(async move {
            let node = node.ok_or("this node is stopping")?;
            if group == GroupId::COORDINATOR || node.host.store().applied_index(group.0).is_none() {
                return Ok(());
            }
            let attempt = Attempt::begin();
            let mut evidence = Evidence::new(&node, Loss::Service, &attempt);
            let mut parts = evidence.split_off_at(group, sender).await?;
            parts.retain(|part| !carried.contains(part));
            evidence.prove(&parts).await
        })
    });
}

/// Wipes a replica that no coordinator wants here. Returns whether it did. Its group must answer by
/// `deadline`.
///
/// The order may be outdated: it may come from a former leader of the coordinators, or rely on an old report
/// of the shard's leader. A replica that counts towards a majority must never be wiped, as it would lose what
/// it acknowledged. The shard itself is therefore asked: its leader proves that the committed membership is
/// without this replica, at a time after the replica's acknowledgements were recorded. A leader that counts
/// the replica *for entries* from then on has received an acknowledgement since, and then the replica stays
/// ([`crate::cluster::consensus::host::Host::wipe`]). A member that has missed the change may count the
/// replica for *votes* without that; for this case the vote and the floor are kept
/// (`consensus::election::votes`).
///
/// The replica may also have the last whole copy of a cell, so a majority of the voters must read theirs.
pub(in crate::node) async fn wipe_replica(
    node: &Node,
    me: NodeId,
    group: GroupId,
    deadline: Instant,
    attempt: &Attempt,
) -> Result<bool, Error> {
    let Some(noted) = node.host.wipe_target(group) else { return Ok(false) };
    if node.router.needs_replica(group, me, deadline).await? {
        return Ok(false);
    }
    Evidence::new(node, Loss::Copy, attempt).prove(&[group]).await.map_err(Error::Refused)?;
    node.host.wipe(&noted).await
}

/// Wipes a replica whose group has ended with a merge. Returns whether it did.
///
/// The coordinator that orders this names only retired groups, and those in its map of epoch `judged`. A
/// group that this map or a later one lacks is thus gone for good. Either it is the unused target, or it is a
/// source: all voters of that have read equal copies, and every replica of the target has its cells.
pub(in crate::node) async fn wipe_retired(node: &Node, group: GroupId, judged: Epoch) -> Result<bool, Error> {
    let map = {
        // The map must be on disk, or a restart would begin the group again.
        let _stored = node.map_install_lock.lock().await;
        node.router.map().filter(|map| map.settings.version >= ClusterVersion::PLANS_AND_MERGES)
    };
    if group == GroupId::COORDINATOR || map.is_none_or(|map| map.epoch < judged || map.shard(group).is_some())
    {
        return Ok(false);
    }
    node.host.discard(group).await.map(|()| true)
}

/// Removes a log that has no state, for a recovery that an operator has confirmed. The replica then begins
/// empty, with its vote and its floor.
pub(in crate::node) async fn discard_log(node: &Node, group: GroupId) -> Result<(), Error> {
    let discard =
        move |store: &Store| if store.needs_snapshot(group.0) { store.drop_group(group.0) } else { Ok(()) };
    blocking(node.host.store(), discard).await.map_err(Error::Unavailable)
}

/// Returns the groups that are stored here. One that could not begin and was replaced by another has no data,
/// and possibly no other node has it.
fn groups_with_data(node: &Node) -> Vec<GroupId> {
    let map = node.router.map();
    let counts = |id: &GroupId| {
        let is_shard = |map: &IndexedMap| map.shard(*id).is_some() || map.may_serve(*id, None);
        *id == GroupId::COORDINATOR || map.as_deref().is_none_or(is_shard)
    };
    node.host.store().groups().into_iter().map(GroupId).filter(counts).collect()
}

async fn blocking<T: Send + 'static>(
    store: &Store,
    work: impl FnOnce(&Store) -> Result<T, StoreError> + Send + 'static,
) -> Result<T, String> {
    let store = store.clone();
    spawn_blocking(move || work(&store))
        .await
        .map_err(|error| error.to_string())?
        .map_err(|error| error.to_string())
}
