//! Changes of the coordinators' own group that overlap: if one of them is lost meanwhile, the others go on,
//! and the changes can be completed.

use std::sync::Arc;

use quoring::{
    cluster::rpc::coordinator::{AddCoordinator, Ping, RemoveCoordinator},
    node::headless::HeadlessNode,
};
use quoring_api::{error::Error, ids::GroupId};
use raft_store::Stage;
use tokio::time::Instant;

use super::{
    disk::Crash,
    net::NodeIndex,
    operator::lose,
    requests::run_on,
    run::BOOTSTRAP_MS,
    runs::seeds,
    scenario::{FOR_GOOD_MS, compact, leader},
    world::{Failure, Spec, World},
};

/// The coordinator that is added to the first three.
const ADDED: NodeIndex = 3;

/// Time after which a coordinator counts as silent, and time for which one hangs, ms.
const SILENT_MS: u64 = 3_500;
const HUNG_MS: u64 = 6_000;

/// Time for an election, or for the group to follow the map, ms.
const CHANGE_MS: u64 = 30_000;

/// Three coordinators, and a fourth one that waits to be added.
fn spec() -> Spec {
    let first: Vec<NodeIndex> = (0..ADDED).collect();
    let lists = (0..ADDED).map(|place| (place, first.clone())).chain([(ADDED, Vec::new())]);
    Spec { coordinators: 4, workers: 0, spares: 0, peers_overrides: lists.collect(), ..Spec::default() }
}

/// Checks that the group has `count` members, which are those in the map.
fn has_members(world: &World, count: usize) -> Result<(), String> {
    let (_, group) = world.leader(GroupId::COORDINATOR).ok_or("no leader")?;
    let (status, map) = (group.status(), world.map().ok_or("no map")?);
    let is_so = status.voters.iter().eq(map.coordinators.keys())
        && status.voters.len() == count
        && status.learners.is_empty()
        && !status.joint
        && status.members_committed;
    if is_so { Ok(()) } else { Err(format!("{:?} in the map, but {status:?}", map.coordinators.keys())) }
}

/// Repeats an operation until it is accepted: the leader may be new, and has to hear the others first.
pub(crate) fn request_until_accepted<T, F>(
    world: &mut World,
    at: NodeIndex,
    what: &str,
    operation: impl Fn(Arc<HeadlessNode>, Instant) -> F + Clone + Send + 'static,
) -> Result<(), Failure>
where
    T: Send + 'static,
    F: Future<Output = Result<T, Error>> + Send + 'static,
{
    let until = world.now + CHANGE_MS;
    loop {
        match run_on(world, at, operation.clone())? {
            Ok(_) => return Ok(()),
            Err(error) if world.now > until => return Err(Failure::TimedOut(format!("{what}: {error}"))),
            Err(_) => world.ticks(100)?,
        }
    }
}

pub(crate) fn remove(world: &mut World, at: NodeIndex, place: NodeIndex) -> Result<(), Failure> {
    let which = world.addr(place);
    request_until_accepted(world, at, "a removal", move |headless, deadline| {
        let which = which.clone();
        async move { headless.router().coordinate(RemoveCoordinator { which }, deadline).await }
    })
}

pub(crate) fn add(world: &mut World, at: NodeIndex, place: NodeIndex) -> Result<(), Failure> {
    let addr = world.addr(place);
    request_until_accepted(world, at, "an addition", move |headless, deadline| {
        let addr = addr.clone();
        async move { headless.router().coordinate(AddCoordinator { addr }, deadline).await }
    })
}

/// Commits an entry of the group.
fn commits(world: &mut World, at: NodeIndex, id: &str) -> Result<(), Failure> {
    let id = id.to_owned();
    request_until_accepted(world, at, "a ping", move |headless, deadline| {
        let ping = Ping { id: id.parse().expect("an id"), addr: format!("{id}:1") };
        async move { headless.router().coordinate(ping, deadline).await }
    })
}

/// A fourth coordinator is added, and its snapshot is slow to arrive. Meanwhile two of the first three are
/// removed, each while it hangs. Both return, and vote until the fourth one has taken over. Then the last of
/// the three, the leader, is lost, and the operator does what `repair` does.
fn overlap(
    what: &str,
    loses: impl Fn(&mut World, NodeIndex) -> Result<(), Failure>,
    repair: impl Fn(&mut World, NodeIndex) -> Result<(), Failure>,
    members: usize,
) {
    let scenario = |world: &mut World| {
        world.until("the cluster is founded", BOOTSTRAP_MS, |_| Ok(()), |world| has_members(world, 3))?;
        let lost = leader(world, GroupId::COORDINATOR)?;
        let removed: Vec<NodeIndex> = (0..ADDED).filter(|place| *place != lost).collect();
        // The log begins behind its first entries, so a new member needs a snapshot.
        commits(world, lost, "first")?;
        compact(world, lost)?;
        world.nodes[ADDED].gate().hold(Stage::Receive, GroupId::COORDINATOR.0);
        add(world, lost, ADDED)?;
        for place in &removed {
            world.pause(*place, HUNG_MS);
            world.ticks(SILENT_MS)?;
            remove(world, lost, *place)?;
            world.ticks(HUNG_MS - SILENT_MS + 1_000)?;
        }
        let (_, group) = world.leader(GroupId::COORDINATOR).expect("it is led");
        tracing::info!(target: "sim", "before the loss: {:?}", group.status());
        drop(group);
        loses(world, lost)?;
        commits(world, removed[0], "second")?;
        world.nodes[ADDED].gate().release_all();
        repair(world, lost)?;
        world.until(
            "the changes are complete",
            CHANGE_MS,
            |_| Ok(()),
            |world| has_members(world, members),
        )?;
        commits(world, ADDED, "third")
    };
    for seed in seeds(2) {
        let mut world = World::new(seed, spec()).unwrap();
        if let Err(failure) = scenario(&mut world) {
            panic!("{what}, SIM_SEED={seed}: {failure}\nthe last events:\n{}", world.events());
        }
    }
}

#[test]
fn overlapping_removals_survive_the_death_of_the_leader() {
    let dies = |world: &mut World, place| world.crash(place, Crash::Unpowered, FOR_GOOD_MS);
    overlap("the leader dies", dies, |world, lost| remove(world, ADDED, lost), 1);
}

#[test]
fn overlapping_removals_survive_the_loss_of_the_leaders_directory() {
    let loses = |world: &mut World, place| lose(place, 200, world);
    overlap("the leader loses its directory", loses, |world, lost| add(world, ADDED, lost), 2);
}
