//! A simulated operator, for nodes that lose their directory or are removed from the cluster, and return as
//! new ones.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use quoring::cluster::{router::Router, rpc::coordinator::AddCoordinator};
use quoring_api::ids::{GroupId, NodeId, StoreId};
use quoring_core::ring::map::Shard;
use tokio::time::{Duration, Instant};

use super::{
    disk::Crash,
    net::NodeIndex,
    world::{Failure, World},
};

/// Timeout of an operation to the coordinators.
pub(crate) const OPERATION_TIMEOUT: Duration = Duration::from_secs(2);

/// Interval between two checks for missing nodes, ms.
const CHECK_INTERVAL_MS: u64 = 250;

/// Interval between two operations to add a coordinator, ms.
const ADD_MS: u64 = 1_000;

/// Time for which a node has to be absent from the newest map before its operator believes it, ms: a node may
/// know its own id before any map contains it.
const ABSENT_MS: u64 = 1_000;

/// Time to give a removed node an empty directory, ms.
const EMPTIED_MS: u64 = 200;

/// The operator's memory.
#[derive(Default)]
pub(crate) struct Operator {
    /// Since when a node that has an id is absent from the newest map.
    absent: BTreeMap<NodeIndex, u64>,
    add_at: u64,
}

impl Operator {
    /// Does the operator's work: restarts removed nodes on an empty directory, and adds coordinators without
    /// an id.
    pub(crate) fn step(&mut self, world: &mut World) -> Result<(), Failure> {
        if !world.now.is_multiple_of(CHECK_INTERVAL_MS) {
            return Ok(());
        }
        let Some(map) = world.map() else { return Ok(()) };
        let now = world.now;
        for place in 0..world.nodes.len() {
            let Some(headless) = world.nodes[place].headless() else { continue };
            let number = headless.links().identity().node;
            // A founder gets its id from its list even after its directory was lost; the store tells them
            // apart.
            let store = headless.host().store().id();
            let is_listed = |stores: Option<StoreId>| stores.is_some_and(|known| known.0 == store);
            let works = is_listed(number.and_then(|number| Some(map.workers.get(&number)?.store)));
            let coordinates = is_listed(number.and_then(|number| Some(map.coordinators.get(&number)?.store)));
            let is_in = match (world.is_coordinator(place), world.spec.both_roles) {
                (true, true) => works && coordinates,
                (is_coordinator, _) => works && !is_coordinator || coordinates,
            };
            let is_addable = works && !coordinates;
            // Its worker takes the place of the former one only once the leader has found that one silent.
            let is_joining = coordinates
                && map
                    .workers
                    .values()
                    .any(|worker| worker.addr == world.addr(place) && worker.store.0 != store);
            if is_in || is_joining {
                self.absent.remove(&place);
            } else if !is_addable && number.is_some_and(|number| !world.lost.contains(&number)) {
                let since = *self.absent.entry(place).or_insert(now);
                if now >= since + ABSENT_MS && may_lose(place, world) {
                    self.absent.remove(&place);
                    world.log_event(format!("{} was taken out, and begins anew", world.nodes[place].name));
                    lose(place, EMPTIED_MS, world)?;
                }
            } else if world.is_coordinator(place) && now >= self.add_at {
                self.add_at = now + ADD_MS;
                let addr = world.addr(place);
                submit(world, place, move |router| async move {
                    // Refused until the coordinator is ready.
                    let told =
                        router.coordinate(AddCoordinator { addr }, Instant::now() + OPERATION_TIMEOUT).await;
                    tracing::info!(target: "sim", "to add it is answered {told:?}");
                });
            }
        }
        Ok(())
    }
}

/// Returns whether every group keeps its majority and all acknowledged entries if the node loses its
/// directory. That holds if the node votes in no group, or if no voter's directory was lost and none was
/// removed before, so that a majority of the voters has each acknowledged entry. The node must not be one of
/// two voters soon, either: so small a group would lose its majority with it. No removal may be under way,
/// as the coordinators may already have counted on the node.
pub(crate) fn may_lose(place: NodeIndex, world: &World) -> bool {
    if Arc::strong_count(&world.removals) > 1 {
        return false;
    }
    let number = world.nodes[place].headless().and_then(|headless| headless.links().identity().node);
    let is_one_of_few = |shard: &Shard| {
        shard.replicas.len() < 3 && number.is_some_and(|number| shard.replicas.contains(&number))
    };
    let Some(map) = world.map().filter(|map| !map.shards.values().any(is_one_of_few)) else { return false };
    let is_member = |node: &NodeId| map.workers.contains_key(node) || map.coordinators.contains_key(node);
    // Nodes that have just started may not run their groups yet, and the map may not have all groups yet.
    let running = world.nodes.iter().filter_map(|node| node.headless()).flat_map(|node| node.host().all());
    let known = map.shards.values().map(|shard| shard.group).chain([GroupId::COORDINATOR]);
    let groups: BTreeSet<GroupId> = running.map(|group| group.id()).chain(known).collect();
    groups.into_iter().all(|group| {
        world.leader(group).is_some_and(|(_, leader)| {
            let status = leader.status();
            let is_settled = status.members_committed && !status.joint;
            let votes = number.is_some_and(|number| status.voters.contains(&number));
            let has_copy = |voter: &NodeId| !world.lost.contains(voter) && is_member(voter);
            let is_full = status.voters.len() >= 3 && status.voters.iter().all(has_copy);
            is_settled && (!votes || is_full)
        })
    })
}

/// Makes a node lose its directory, and restarts it on an empty one under its old name.
pub(crate) fn lose(place: NodeIndex, down_ms: u64, world: &mut World) -> Result<(), Failure> {
    let Some(headless) = world.nodes[place].headless() else { return Ok(()) };
    let number = headless.links().identity().node;
    world.crash(place, Crash::Killed, down_ms)?;
    world.log_event(format!("{} has lost its directory", world.nodes[place].name));
    world.lost.extend(number);
    world.nodes[place].disk.lose();
    Ok(())
}

/// Sends an operation to the coordinators through another member than `place`, if one is up.
fn submit<F>(world: &World, place: NodeIndex, operation: impl FnOnce(Router) -> F)
where
    F: Future<Output = ()> + Send + 'static,
{
    let mut others =
        world.nodes.iter().filter(|node| node.is_up() && node.place != place && !node.is_spare());
    let other = others.find(|node| node.headless().is_some_and(|up| up.router().map().is_some()));
    let Some((headless, handle)) = other.and_then(|node| Some((node.headless()?, node.handle()?))) else {
        return;
    };
    handle.spawn(operation(headless.router().clone()));
}
