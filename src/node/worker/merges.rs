//! A worker's part in a merge: it freezes and reads sources, starts and fills targets, and thaws the sources
//! of merges that were aborted (docs/internals/decisions/0030-merge-by-copying.md).

use std::{sync::Arc, time::Duration};

use futures_util::future::{join_all, try_join, try_join3};
use quoring_api::{
    command::{MergeStep, Proposal, Reply, Timestamp},
    error::Error,
    format::ClusterVersion,
    ids::{GroupId, KeyRange},
};
use quoring_core::{
    coordinator::{
        merges::{Source, check_size, too_large},
        recovery::NUMBER_JUMP,
    },
    ring::map::IndexedMap,
    shard::request::Request,
    shard::{
        AnyShard, births,
        changed_keys::Inheritance,
        merge::{self, Contents},
    },
    version_epoch,
};
use tokio::time::{Instant, sleep, timeout};

use super::{reconcile::members, replicas::replica};
use crate::{
    cluster::{
        peer::{ConnectionClass, Peer},
        replica::ShardReplica,
        rpc::{
            self, EncodedCall,
            deltas::ReadInheritance,
            merge::{FillTarget, Filled, FreezeSource, FreezeWithFloor, StartTarget},
            shard::decode_write_reply,
        },
    },
    node::state::{Node, RECONCILE_INTERVAL},
    runtime::tasks::spawn_blocking,
};

/// Time limit for committing a thaw. It is proposed again after that.
const THAW_TIMEOUT: Duration = Duration::from_secs(2);

/// Interval between checks of the target's replicas.
const TARGET_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Thaws the shards led here whose merges were aborted, as long as the node runs.
pub(super) async fn run(node: Arc<Node>) {
    let mut epochs = node.router.epochs();
    loop {
        if let Some(map) = node.router.map() {
            let mut frozen = ShardReplica::all(&node.host);
            frozen.retain(|group| group.holds().frozen().is_some() && group.is_leader());
            let thawed = join_all(frozen.into_iter().map(|group| thaw(&node, &map, group))).await;
            for error in thawed.into_iter().filter_map(Result::err) {
                node.log_error("thaw a shard", &error);
            }
        }
        // The epoch's sender lives as long as the router; a timeout is the ordinary case.
        let _ = timeout(RECONCILE_INTERVAL, epochs.changed()).await;
    }
}

async fn thaw(node: &Node, map: &IndexedMap, group: ShardReplica) -> Result<(), Error> {
    // No map after a committed merge lists its sources.
    let aborted =
        group.holds().frozen().filter(|epoch| *epoch < map.epoch && map.shard(group.id()).is_some());
    let Some(epoch) = aborted else { return Ok(()) };
    // A recovery of the coordinators may have lost the commit, and the target may have given out versions.
    let version = match map.epoch.0 - epoch.0 >= NUMBER_JUMP / 2 {
        true => version_epoch::jump(0, node.host.clock().now()).map_err(unavailable)?,
        false => 0,
    };
    commit(&group, Proposal::Merge(MergeStep::Thaw { epoch, version }), Instant::now() + THAW_TIMEOUT).await
}

/// Returns the size of a shard that this node leads.
pub(in crate::node) async fn measure(node: &Node, source: Source, deadline: Instant) -> Result<u64, Error> {
    let group = replica(node, source.group)?;
    group.read_barrier(deadline).await?;
    Ok(read(node, group, source.key_range, deadline).await?.bytes)
}

/// Freezes a shard that this node leads, and returns its contents and the floor of its births.
pub(in crate::node) async fn freeze(
    node: &Node,
    FreezeSource(epoch, source): FreezeSource,
    deadline: Instant,
) -> Result<(Contents, Option<Timestamp>), Error> {
    let group = replica(node, source.group)?;
    commit(&group, Proposal::Merge(MergeStep::Freeze(epoch)), deadline).await?;
    let contents = read(node, group.clone(), source.key_range, deadline).await?;
    // Records still expire in a frozen shard. The floor is read last, so that it covers all that are missing.
    Ok((contents, births::floor(&group.applied_view()?, group.any_shard()).map_err(unavailable)?))
}

/// Works as [`freeze`], for a target that knows nothing of births.
pub(in crate::node) async fn freeze_without_floor(
    node: &Node,
    order: FreezeSource,
    deadline: Instant,
) -> Result<Contents, Error> {
    match freeze(node, order, deadline).await? {
        (contents, None) => Ok(contents),
        _ => Err(unavailable("the new shard's leader has not learnt of the new cluster version yet")),
    }
}

/// Returns the log of changed keys of a shard that this node has frozen. Its later entries only reclaim
/// cells, which the target does itself.
pub(in crate::node) async fn inheritance(node: &Node, group: GroupId) -> Result<Inheritance, Error> {
    let group = replica(node, group)?;
    let read = move || Inheritance::read(&group.applied_view()?, group.any_shard()).map_err(unavailable);
    spawn_blocking(read).await.map_err(unavailable)?
}

async fn read(node: &Node, group: ShardReplica, arc: KeyRange, deadline: Instant) -> Result<Contents, Error> {
    let shard = group.any_shard();
    let id = shard.group;
    if group.time_ahead_ms() > 0 {
        return Err(Error::Refused(format!(
            "the time of shard {id} is ahead, and would expire the cells of the other one; set it back with POST \
             /cluster/shards/{id}/time"
        )));
    }
    if group.key_range()?.is_some_and(|own| own != arc) {
        return Err(unavailable(format!("shard {id} was split")));
    }
    let permit = node.host.scan_permit(deadline).await?;
    let contents = spawn_blocking(move || {
        let _permit = permit;
        Contents::read(&group.applied_view()?, shard, arc).map_err(unavailable)
    });
    let contents = contents.await.map_err(unavailable)??;
    if node.host.store().is_corrupted() {
        return Err(unavailable(format!("the leader of shard {id} has a corrupt state")));
    }
    contents.ok_or_else(too_large)
}

/// Starts a replica of the target. After a restart it runs again only once the map lists it.
pub(in crate::node) async fn start(
    node: &Node,
    StartTarget { epoch, group }: StartTarget,
) -> Result<(), Error> {
    let map = node.router.require_map()?;
    let me = node.id().filter(|_| map.epoch <= epoch).ok_or_else(|| unavailable("the map has changed"))?;
    if node.host.store().available_bytes() < 2 * merge::MAX_MERGE_BYTES {
        let addr = &node.advertise;
        return Err(Error::Refused(format!("the disk of {addr} has no room for the copy; add disk space")));
    }
    node.router.set_merge_target(group);
    let shard = AnyShard::new(group, map.partitioner());
    ShardReplica::open(&node.host, shard, me).await.map(drop)
}

/// Makes this node the target's leader, freezes the sources, and copies them to every replica of the target.
pub(in crate::node) async fn fill(
    node: &Node,
    order: FillTarget,
    deadline: Instant,
) -> Result<Filled, Error> {
    let FillTarget { epoch, group, replicas, sources: [lower, upper] } = order;
    let (target, map) = (replica(node, group)?, node.router.require_map()?);
    let members = members(&map, &replicas);
    if members.len() < replicas.len() {
        return Err(unavailable("its map lacks a worker"));
    }
    // Whatever can be waited for comes before the freeze.
    let connect = |source: Source| async move {
        if node.id() != Some(source.leader) {
            let leader = Peer::Node(source.leader);
            node.links.connection(&leader, ConnectionClass::Bulk, deadline).await.map_err(unavailable)?;
        }
        Ok(())
    };
    let begin = async {
        target.initialize(members).await?;
        until_replicated(node, &target, deadline).await?;
        target.commit_time(deadline).await?;
        commit(&target, merge::first_proposal(), deadline).await?;
        if node.links.cluster_version() >= Some(ClusterVersion::TRANSACTIONS) {
            // The index of an empty shard is complete at once, and the imports keep it so.
            commit(&target, Proposal::BuildIndex, deadline).await?;
        }
        Ok::<_, Error>(())
    };
    try_join3(begin, connect(lower), connect(upper)).await?;

    let began = Instant::now();
    let has_births = target.cluster_version() >= ClusterVersion::BIRTHS;
    let logs_keys = map.has_continuous_backups();
    let freeze = |source: Source| async move {
        let (leader, order) = (Peer::Node(source.leader), FreezeSource(epoch, source));
        let call =
            if has_births { EncodedCall::new(&FreezeWithFloor(order)) } else { EncodedCall::new(&order) };
        let reply = node.router.call_encoded(&leader, ConnectionClass::Bulk, &call, deadline).await?;
        let (contents, floor) = match has_births {
            true => rpc::decode_reply::<FreezeWithFloor>(&reply)?,
            false => (rpc::decode_reply::<FreezeSource>(&reply)?, None),
        };
        let mut keys = Inheritance::default();
        if logs_keys {
            let call = EncodedCall::new(&ReadInheritance(source.group));
            let reply = node.router.call_encoded(&leader, ConnectionClass::Bulk, &call, deadline).await?;
            keys = rpc::decode_reply::<ReadInheritance>(&reply)?;
        }
        Ok::<_, Error>((contents, floor, keys))
    };
    let (of_lower, of_upper) = try_join(freeze(lower), freeze(upper)).await?;
    let (contents, floor) = ((of_lower.0, of_upper.0), of_lower.1.max(of_upper.1));
    if floor.is_some() {
        target.propose(Request::KeepBirths { floor, limits: None }.encode(), deadline).await?;
    }
    let bytes = contents.0.bytes + contents.1.bytes;
    check_size(bytes)?;
    let key_range = KeyRange { start: lower.key_range.start, end: upper.key_range.end };
    let stops = [(lower, &contents.0), (upper, &contents.1)]
        .map(|(source, it)| (source.key_range, Timestamp(it.time_ms)));
    let mut inherited = of_lower.2.changes(of_upper.2);
    for proposal in merge::proposals(contents.into(), key_range) {
        if matches!(proposal, Proposal::Merge(MergeStep::Open { .. }))
            && target.cluster_version() >= ClusterVersion::SERVED_TIME
        {
            for change in inherited.drain(..) {
                target.propose(Request::ChangedKeys(change).encode(), deadline).await?;
            }
            target.propose(Request::ResumeSources(stops).encode(), deadline).await?;
        }
        commit(&target, proposal, deadline).await?;
    }
    // A majority is not enough: a recovery takes any member's copy for a whole one.
    until_replicated(node, &target, deadline).await?;
    Ok(Filled { bytes, frozen_ms: began.elapsed().as_millis() as u64 })
}

/// Waits until this node leads a group, and every member has its whole log on disk.
async fn until_replicated(node: &Node, group: &ShardReplica, deadline: Instant) -> Result<(), Error> {
    let applied = group.reader().applied().map_or(0, |id| id.index);
    loop {
        let status = group.status();
        let last = status.last.max(applied);
        let has_all = |voter| status.matched.get(voter).is_some_and(|matched| *matched >= last);
        if status.committed_in_current_term && status.voters.iter().all(has_all) {
            return Ok(());
        }
        if Instant::now() >= deadline || status.voters.iter().any(|voter| node.links.is_down(*voter)) {
            return Err(unavailable("a replica of the new shard does not answer"));
        }
        sleep(TARGET_POLL_INTERVAL).await;
    }
}

async fn commit(group: &ShardReplica, proposal: Proposal, deadline: Instant) -> Result<(), Error> {
    match decode_write_reply(&group.propose(Request::from(proposal).encode(), deadline).await?)?.0 {
        Reply::Done(_) | Reply::Imported(true) => Ok(()),
        _ => Err(unavailable("the new shard has refused a part of the copy")),
    }
}

fn unavailable(error: impl std::fmt::Display) -> Error {
    Error::Unavailable(error.to_string())
}
