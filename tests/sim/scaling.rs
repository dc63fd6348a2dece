//! A worker joins a small cluster, whose ring is then cut anew while clients work.

use quoring_core::ring::map::equal_ranges;

use super::{
    clients::{Clients, Reads},
    merger::nothing_is_left,
    run::HEAL_MS,
    scenario::{finish, play},
    world::{Spec, World},
};

fn has_quarters(world: &World) -> Result<(), String> {
    let map = world.map().ok_or("no node has a map")?;
    if !map.shards.keys().copied().eq(equal_ranges(4)) || map.primary_ranges().len() < 4 {
        return Err(format!("{:?}", map.shards));
    }
    nothing_is_left(world)
}

#[test]
fn one_shard_stays_until_a_fourth_worker_joins() {
    let spec =
        Spec { coordinators: 1, workers: 3, spares: 1, shards: 1, auto_shards: true, ..Spec::default() };
    play("one_shard_stays_until_a_fourth_worker_joins", 1, &spec, |world, seed| {
        world.ticks(10_000)?;
        assert_eq!(world.map().unwrap().shards.len(), 1);
        let mut clients = Clients::new(seed, 2, 8, Reads::Linearizable);
        world.start(world.nodes.len() - 1)?;
        world.until("each worker leads a quarter", HEAL_MS, |world| clients.step(world), has_quarters)?;
        finish(world, &mut clients)
    });
}

/// Thirds become quarters only by splits and merges.
#[test]
fn a_fourth_worker_gets_a_quarter_of_the_ring() {
    let spec = Spec { coordinators: 1, workers: 3, spares: 1, auto_shards: true, ..Spec::default() };
    play("a_fourth_worker_gets_a_quarter_of_the_ring", 1, &spec, |world, seed| {
        let mut clients = Clients::new(seed, 2, 8, Reads::Linearizable);
        world.start(world.nodes.len() - 1)?;
        world.until("each worker leads a quarter", HEAL_MS, |world| clients.step(world), has_quarters)?;
        finish(world, &mut clients)
    });
}
