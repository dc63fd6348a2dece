//! A region that loses its network keeps its copies much longer than one dead machine does.

use std::collections::BTreeSet;

use quoring_api::ids::NodeId;

use super::{
    disk::Crash,
    home::six_nodes,
    regions::{FAR, RegionCut},
    run::HEAL_MS,
    scenario::{FOR_GOOD_MS, play, violation, write},
    world::{Failure, World},
};

/// The simulation's `replace_after`, ms.
const REPLACE_AFTER_MS: u64 = 4_000;

/// Returns the workers of the far region that each shard has.
fn far_copies(world: &World) -> Vec<BTreeSet<NodeId>> {
    let map = world.map().expect("it is founded");
    let is_far = |node: &NodeId| map.workers[node].zone.as_deref() == Some(FAR);
    map.shards.values().map(|shard| shard.replicas.iter().copied().filter(is_far).collect()).collect()
}

/// Waits until the shards lie on all workers that have joined late, and returns [`far_copies`].
fn at_rest(world: &mut World) -> Result<Vec<BTreeSet<NodeId>>, Failure> {
    world.ticks(2 * REPLACE_AFTER_MS)?;
    world.until("the cluster is at rest", HEAL_MS, |_| Ok(()), World::is_healthy)?;
    Ok(far_copies(world))
}

fn keeps(world: &mut World, copies: &[BTreeSet<NodeId>], ms: u64) -> Result<(), Failure> {
    for _ in 0..ms / 100 {
        world.ticks(100)?;
        if far_copies(world) != copies {
            return Err(violation(format!("the copies {copies:?} have become {:?}", far_copies(world))));
        }
    }
    Ok(())
}

#[test]
fn a_region_that_returns_node_by_node_keeps_its_copies() {
    play("a silent region", 2, &six_nodes(), |world, _| {
        let copies = at_rest(world)?;
        for (place, later_ms) in world.nodes_in(FAR).into_iter().zip([0, REPLACE_AFTER_MS / 2]) {
            world.crash(place, Crash::Killed, 4 * REPLACE_AFTER_MS + later_ms)?;
        }
        keeps(world, &copies, 2 * REPLACE_AFTER_MS)?;
        write(world, 0, "row", 1)?;
        keeps(world, &copies, 4 * REPLACE_AFTER_MS)?;
        world.until("the region is back", HEAL_MS, |_| Ok(()), World::is_healthy)?;
        world.crash(world.nodes_in(FAR)[1], Crash::Killed, FOR_GOOD_MS)?;
        let is_replaced = |world: &World| match BTreeSet::from_iter(far_copies(world)) {
            holders if holders.len() == 1 && holders.iter().all(|nodes| nodes.len() == 1) => Ok(()),
            holders => Err(format!("{holders:?}")),
        };
        world.until(
            "one dead machine is replaced in its region",
            4 * REPLACE_AFTER_MS,
            |_| Ok(()),
            is_replaced,
        )
    });
}

#[test]
fn a_region_that_stays_away_is_replaced_at_its_deadline() {
    play("a lost region", 1, &six_nodes(), |world, _| {
        let copies = at_rest(world)?;
        world.set_region_cut(RegionCut::Whole(FAR), true);
        keeps(world, &copies, 29 * REPLACE_AFTER_MS)?;
        let is_replaced = |world: &World| match far_copies(world) {
            copies if copies.iter().all(BTreeSet::is_empty) => Ok(()),
            copies => Err(format!("{copies:?}")),
        };
        world.until("the region is replaced", 6 * REPLACE_AFTER_MS, |_| Ok(()), is_replaced)
    });
}
