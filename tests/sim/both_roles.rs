//! Nodes that are coordinators and workers at once, and lose one role or both.

use quoring::cluster::rpc::{
    coordinator::{AddCoordinator, RemoveWorker},
    node::RequestJoin,
};
use quoring_api::{
    error::Error,
    ids::{GroupId, WorkerId},
};

use super::{
    coordinator_changes::{add, remove, request_until_accepted},
    disk::Crash,
    net::NodeIndex,
    operator::lose,
    requests::{drain, number, only_shard, run_on},
    run::BOOTSTRAP_MS,
    runs::seeds,
    scenario::{FOR_GOOD_MS, leader, play},
    world::{Failure, Spec, World},
};

/// Time for a change of the members, ms.
const CHANGE_MS: u64 = 30_000;

/// Time after which a node would have left its state again if that did not last, ms.
const LASTS_MS: u64 = 5_000;

/// Downtime after the loss of a directory, ms.
const EMPTIED_MS: u64 = 200;

fn spec() -> Spec {
    Spec { both_roles: true, workers: 1, spares: 0, shards: 2, ..Spec::default() }
}

fn remove_worker(world: &mut World, at: NodeIndex, place: NodeIndex) -> Result<(), Failure> {
    let id: WorkerId = world.nodes[place].name.parse().unwrap();
    request_until_accepted(world, at, "the removal of a worker", move |headless, deadline| {
        let id = id.clone();
        async move { headless.router().coordinate(RemoveWorker { id }, deadline).await }
    })
}

/// Has a node join as a worker, as `POST /cluster/join` at another node does.
fn join(world: &mut World, at: NodeIndex, place: NodeIndex) -> Result<(), Failure> {
    let known = world.map().into_iter().flat_map(|map| map.coordinators.into_values());
    let (addr, coordinators) = (world.addr(place), known.map(|known| known.addr).collect::<Vec<_>>());
    request_until_accepted(world, at, "a request to join", move |headless, deadline| {
        let (addr, call) = (addr.clone(), RequestJoin { coordinators: coordinators.clone() });
        async move { headless.router().call_new_node(addr, &call, deadline).await }
    })
}

/// Checks whether the map lists a node with its present store as a worker, and as a coordinator.
fn has_roles(world: &World, place: NodeIndex, works: bool, coordinates: bool) -> Result<(), String> {
    let (map, headless) = (world.map().ok_or("no map")?, world.nodes[place].headless().ok_or("it is down")?);
    let store = headless.host().store().id();
    let told = (
        map.workers.values().any(|worker| worker.store.0 == store),
        map.coordinators.values().any(|coordinator| coordinator.store.0 == store),
    );
    if told == (works, coordinates) { Ok(()) } else { Err(format!("a worker and a coordinator: {told:?}")) }
}

/// Returns two coordinators: one that does not lead, and another one.
fn follower_and_other(world: &World) -> Result<(NodeIndex, NodeIndex), Failure> {
    let leader = leader(world, GroupId::COORDINATOR)?;
    Ok(((0..world.spec.coordinators).find(|place| *place != leader).expect("three"), leader))
}

/// Checks that a node that has lost both roles says so, and runs no group any more.
fn is_out(world: &World, place: NodeIndex) -> Result<(), String> {
    let headless = world.nodes[place].headless().ok_or("it is down")?;
    let groups: Vec<GroupId> = headless.host().all().iter().map(|group| group.id()).collect();
    match headless.ready() {
        Err(why) if why.contains("removed") && groups.is_empty() => Ok(()),
        other => Err(format!("it is ready: {other:?}, with the groups {groups:?}")),
    }
}

fn stays_out(world: &mut World, place: NodeIndex) -> Result<(), Failure> {
    world.until("it knows that it was removed", CHANGE_MS, |_| Ok(()), |world| is_out(world, place))?;
    world.ticks(LASTS_MS)?;
    is_out(world, place).map_err(Failure::InvariantViolated)
}

#[test]
fn a_node_that_loses_one_role_after_the_other_is_out() {
    play("one role after the other", 2, &spec(), |world, _| {
        let (removed, other) = follower_and_other(world)?;
        remove_worker(world, other, removed)?;
        world.ticks(LASTS_MS)?;
        remove(world, other, removed)?;
        stays_out(world, removed)
    });
}

/// The node's own map still lists it in both roles when it returns.
#[test]
fn a_node_that_loses_both_roles_while_it_is_down_is_out() {
    play("both roles while it is down", 2, &spec(), |world, _| {
        let (removed, other) = follower_and_other(world)?;
        world.crash(removed, Crash::Killed, FOR_GOOD_MS)?;
        remove_worker(world, other, removed)?;
        remove(world, other, removed)?;
        world.start(removed)?;
        stays_out(world, removed)
    });
}

/// A store has one number in its life, and that of a removed worker is used up.
#[test]
fn a_removed_worker_does_not_return_as_a_coordinator() {
    let first: Vec<NodeIndex> = (0..3).collect();
    let lists = (0..3).map(|place| (place, first.clone())).chain([(3, Vec::new())]);
    let spec = Spec { coordinators: 4, workers: 0, peers_overrides: lists.collect(), ..spec() };
    for seed in seeds(2) {
        let mut world = World::new(seed, spec.clone()).unwrap();
        let mut scenario = || {
            let world = &mut world;
            let is_member = |world: &World| has_roles(world, 0, true, true);
            world.until("the cluster is founded", BOOTSTRAP_MS, |_| Ok(()), is_member)?;
            join(world, 0, 3)?;
            world.until("it works", CHANGE_MS, |_| Ok(()), |world| has_roles(world, 3, true, false))?;
            remove_worker(world, 0, 3)?;
            world.until("it is out", CHANGE_MS, |_| Ok(()), |world| is_out(world, 3))?;
            let addr = world.addr(3);
            let told = run_on(world, 0, move |headless, deadline| async move {
                headless.router().coordinate(AddCoordinator { addr }, deadline).await
            })?;
            match told {
                Err(Error::Refused(_)) => Ok(()),
                other => Err(Failure::InvariantViolated(format!("it is added: {other:?}"))),
            }
        };
        if let Err(failure) = scenario() {
            panic!("SIM_SEED={seed}: {failure}\nthe last events:\n{}", world.events());
        }
    }
}

/// A coordinator whose directory was lost waits to be added again. If it is asked to join as a worker first,
/// it can still be added.
#[test]
fn a_lost_coordinator_returns_as_a_worker_first() {
    play("a worker first", 2, &spec(), |world, _| {
        for place in 0..world.spec.coordinators {
            let other = (place + 1) % world.spec.coordinators;
            lose(place, EMPTIED_MS, world)?;
            world.ticks(LASTS_MS)?;
            join(world, other, place)?;
            let works = |world: &World| has_roles(world, place, true, false);
            world.until("it works", CHANGE_MS, |_| Ok(()), works)?;
            add(world, other, place)?;
            world.until("the cluster is whole again", CHANGE_MS, |_| Ok(()), World::is_healthy)?;
        }
        Ok(())
    });
}

/// A coordinator is removed as a worker, and another copy dies before the shard has dropped it. The
/// coordinators' leader then hears one of the shard's three voters, and must not take itself for cut off.
#[test]
fn a_shard_is_repaired_after_a_removal_and_a_death() {
    play("a removal and a death", 2, &Spec { workers: 3, shards: 1, ..spec() }, |world, _| {
        let (removed, copies, spare) = (0, [3, 4], 5);
        for place in [1, 2, spare] {
            drain(world, removed, place, true)?;
        }
        let group = only_shard(world);
        let has_voters = |world: &World, places: [NodeIndex; 3]| {
            let voters = world.leader(group).ok_or("no leader")?.1.status().voters;
            let are_these = voters == places.map(|place| number(world, place)).into();
            if are_these { Ok(()) } else { Err(format!("the voters are {voters:?}")) }
        };
        let is_placed = |world: &World| {
            has_voters(world, [removed, copies[0], copies[1]]).and_then(|()| world.is_healthy())
        };
        world.until("the shard has moved", CHANGE_MS, |_| Ok(()), is_placed)?;

        // The two copies that stay cannot drop the third one while they are apart.
        world.net.set_cut(copies[0], copies[1], true);
        world.net.set_cut(copies[1], copies[0], true);
        world.ticks(LASTS_MS)?;
        remove_worker(world, spare, removed)?;
        let is_led = |world: &World| match world.leader(group) {
            Some((place, _)) if place != removed => Ok(()),
            _ => Err("no other copy leads".to_owned()),
        };
        world.until("the leadership is handed over", CHANGE_MS, |_| Ok(()), is_led)?;
        let survivor = leader(world, group)?;
        let dead = if survivor == copies[0] { copies[1] } else { copies[0] };
        let (removed, dead_number) = (number(world, removed), number(world, dead));
        world.crash(dead, Crash::Killed, FOR_GOOD_MS)?;
        assert!(world.leader(group).unwrap().1.status().voters.is_superset(&[removed, dead_number].into()));

        drain(world, survivor, spare, false)?;
        let is_repaired = |world: &World| {
            let status = world.leader(group).ok_or("no leader")?.1.status();
            let is_done = !status.voters.contains(&removed) && status.voters.contains(&number(world, spare));
            if is_done { Ok(()) } else { Err(format!("{status:?}")) }
        };
        world.until("the shard is repaired", CHANGE_MS, |_| Ok(()), is_repaired)
    });
}
