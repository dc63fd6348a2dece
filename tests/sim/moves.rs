//! Replicas that move while the shard takes writes.

use raft_store::Stage;

use super::{
    net::NodeIndex,
    requests::{self, drain, number},
    scenario::{compact, one_shard, play, violation, write},
    world::{Failure, World},
};

/// Time for a new replica to begin, and for the move to end, ms.
const MOVE_MS: u64 = 30_000;

/// Writes before the move, and again as many while the snapshot is on its way.
const WRITES: u64 = 40;

/// A replica is rebuilt elsewhere by a snapshot. The log behind the snapshot is long, and only its necessary
/// part is kept.
fn scenario(world: &mut World) -> Result<(), Failure> {
    world.ticks(3_000)?;
    let shard = requests::only_shard(world);
    let (leader, group) = world.leader(shard).ok_or_else(|| violation("no leader"))?;
    let voters = group.status().voters;
    drop(group);
    let others = world.workers().into_iter().filter(|place| *place != leader);
    let (old, new): (Vec<NodeIndex>, Vec<NodeIndex>) =
        others.partition(|place| voters.contains(&number(world, *place)));
    let (old, new) = (old[0], new[0]);
    for value in 1..=WRITES {
        write(world, leader, "row", value)?;
    }
    compact(world, leader)?;
    world.nodes[new].gate().hold(Stage::Receive, shard.0);
    drain(world, leader, old, true)?;
    let begun =
        |world: &World| match world.nodes[new].headless().and_then(|headless| headless.host().get(shard)) {
            Some(_) => Ok(()),
            None => Err("the new replica is not there".to_owned()),
        };
    world.until("the move has begun", MOVE_MS, |_| Ok(()), begun)?;
    world.ticks(1_000)?;
    for value in 1..=WRITES {
        write(world, leader, "row", WRITES + value)?;
        if value % 10 == 0 {
            compact(world, leader)?;
        }
    }
    world.nodes[new].gate().release_all();
    world.until("the replica has moved", MOVE_MS, |_| Ok(()), World::is_healthy)?;
    let stats = world.nodes[new].headless().expect("it is up").host().store().stats();
    match stats.installs_total {
        1 => Ok(()),
        installs => Err(violation(format!("{installs} snapshots for one move"))),
    }
}

/// The leader must retain the entries after a snapshot. Otherwise each snapshot of the move comes too late.
#[test]
fn move_under_writes_needs_one_snapshot() {
    play("moves", 3, &one_shard(4), |world, _| scenario(world));
}
