//! Healthy workers that the coordinators' leader cannot reach: no shard moves, and they stay members like all
//! others.

use quoring::cluster::rpc::{coordinator::GetCluster, node::ReadClock};
use quoring_api::ids::{GroupId, NodeId};
use quoring_core::{coordinator::status::Cluster, ring::map::ClusterMap};

use super::{
    net::NodeIndex,
    requests,
    scenario::{leader, one_shard, play, violation, write},
    world::{Failure, Spec, World},
};

/// Duration of a partition, ms: several times `replace_after`.
const DEAF_MS: u64 = 12_000;

/// Maximum checks, [`AFTER_MS`] each, until all shards are placed.
const ROUNDS_MAX: usize = 20;

/// Time within which a plan would have moved something, ms.
const AFTER_MS: u64 = 5_000;

/// Time for the failure to be noticed and another worker to be elected, ms.
const ELECTED_MS: u64 = 6_000;

fn spec(coordinators: usize, workers: usize) -> Spec {
    Spec { coordinators, workers, spares: 0, shards: 6, ..Spec::default() }
}

fn cut(world: &World, one: NodeIndex, other: NodeIndex, cut: bool) {
    world.net.set_cut(one, other, cut);
    world.net.set_cut(other, one, cut);
}

/// Returns the members of each shard by the map.
fn members(map: &ClusterMap) -> Vec<Vec<NodeId>> {
    let sorted = |mut nodes: Vec<NodeId>| {
        nodes.sort_unstable();
        nodes
    };
    map.shards.values().map(|shard| sorted(shard.replicas.clone())).collect()
}

fn present(world: &World) -> Vec<Vec<NodeId>> {
    members(&world.map().expect("it is founded"))
}

/// Returns the members once nothing has moved for a while: a worker may have joined after the shards were
/// placed.
fn wait_until_stable(world: &mut World) -> Result<Vec<Vec<NodeId>>, Failure> {
    for _ in 0..ROUNDS_MAX {
        let before = present(world);
        if stays_unchanged(world, &before, AFTER_MS).is_ok() {
            return Ok(before);
        }
    }
    Err(Failure::TimedOut("the shards are in their places".into()))
}

/// Checks for `ms` that no shard changes its members.
fn stays_unchanged(world: &mut World, before: &[Vec<NodeId>], ms: u64) -> Result<(), Failure> {
    for _ in 0..ms {
        world.tick()?;
        let now = present(world);
        if now != before {
            return Err(violation(format!("from {before:?} to {now:?}, and nobody was ill")));
        }
    }
    Ok(())
}

#[test]
fn worker_unreachable_from_the_coordinator_alone_keeps_its_replicas() {
    play("one is unheard", 2, &spec(1, 4), |world, _| {
        let (before, unheard) = (wait_until_stable(world)?, world.workers()[0]);
        cut(world, unheard, 0, true);
        stays_unchanged(world, &before, DEAF_MS)?;
        write(world, unheard, "row", 1)?;
        cut(world, unheard, 0, false);
        stays_unchanged(world, &before, AFTER_MS)
    });
}

/// A coordinator that was cut off must not create replicas anew on workers that it could not hear.
#[test]
fn isolated_coordinator_moves_nothing_after_reconnecting() {
    play("all are unheard", 2, &spec(1, 6), |world, seed| {
        let before = wait_until_stable(world)?;
        for worker in world.workers() {
            cut(world, worker, 0, true);
        }
        stays_unchanged(world, &before, DEAF_MS)?;
        for worker in world.workers() {
            cut(world, worker, 0, false);
            stays_unchanged(world, &before, 100 + seed % 7 * 200)?;
        }
        stays_unchanged(world, &before, AFTER_MS)
    });
}

/// The coordinator is stopped for long, as a process or with its machine.
#[test]
fn stalled_coordinator_moves_nothing_after_resuming() {
    play("the coordinator is held up", 2, &spec(1, 4), |world, _| {
        let before = wait_until_stable(world)?;
        world.pause(0, DEAF_MS);
        stays_unchanged(world, &before, DEAF_MS + AFTER_MS)
    });
}

#[test]
fn calls_are_relayed_around_a_cut_link() {
    play("one hop", 2, &spec(3, 4), |world, _| {
        let (leader, _) =
            world.leader(GroupId::COORDINATOR).ok_or_else(|| violation("the coordinators have no leader"))?;
        let (before, unheard) = (wait_until_stable(world)?, world.workers()[0]);
        cut(world, unheard, leader, true);
        stays_unchanged(world, &before, DEAF_MS)?;
        let name = world.nodes[unheard].name.clone();
        let is_active = |cluster: &Cluster| {
            cluster.workers.iter().any(|worker| worker.id.as_str() == name && worker.active)
        };
        // The question is asked at the cut-off worker itself.
        let status = requests::run_on(world, unheard, |headless, deadline| async move {
            headless.router().coordinate(GetCluster, deadline).await
        })?;
        match status {
            Ok(status) if is_active(&status) => {}
            other => return Err(violation(format!("{name} is not heard: {other:?}"))),
        }
        // The opposite direction works, too.
        let number = requests::number(world, unheard);
        let reached = requests::run_on(world, leader, move |headless, deadline| async move {
            headless.router().call_worker(number, &ReadClock, deadline).await
        });
        reached?.map(drop).map_err(|error| violation(format!("{name} is not reached: {error}")))
    });
}

/// Of five workers with a copy, only one reaches all others, and another one leads. That leader has lost its
/// majority. The only worker that can have one still hears the leader, and must not wait for it.
#[test]
fn only_worker_that_reaches_a_majority_takes_over() {
    play("a star", 2, &Spec { replication: 5, ..one_shard(5) }, |world, _| {
        let leader = leader(world, requests::only_shard(world))?;
        let workers = world.workers();
        let center = *workers.iter().find(|place| **place != leader).expect("five workers");
        for (one, other) in workers.iter().flat_map(|one| workers.iter().map(move |other| (*one, *other))) {
            world.net.set_cut(one, other, one != other && ![one, other].contains(&center));
        }
        world.ticks(ELECTED_MS)?;
        write(world, center, "row", 1)
    });
}
