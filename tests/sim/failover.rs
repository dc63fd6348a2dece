//! How long shards have no leader when a worker's process ends. The others learn of it from their
//! connections, one of them perhaps late, and must not undo each other's elections.

use rand::RngExt;

use super::{
    clients::{Clients, Reads},
    disk::Crash,
    net::NodeIndex,
    requests::only_shard,
    rng,
    scenario::{finish, leader, one_shard, play},
    world::{Failure, Spec, World},
};

/// Times that a worker is killed in each run.
const KILLS: u64 = 6;

/// Time within which every shard must have a leader with a majority, ms. An election takes some 20 ms; two
/// that fail take 180 and 240 ms before the next.
const LED_WITHIN_MS: u64 = 600;

/// Delay with which one of the others may notice, ms.
const LATE_MS: u64 = 150;

/// Time for the cluster to become healthy again, ms.
const HEAL_MS: u64 = 30_000;

#[test]
fn a_dead_leader_is_soon_replaced() {
    let spec = Spec { workers: 3, spares: 0, shards: 3, ..Spec::default() };
    play("take over", 6, &spec, kill_in_turn);
}

#[test]
fn a_leader_is_elected_although_each_sync_takes_long() {
    play("slow votes", 3, &one_shard(3), |world, _| {
        let dead = leader(world, only_shard(world))?;
        world.workers().into_iter().for_each(|place| world.nodes[place].disk.slower_ms = 700);
        world.crash(dead, Crash::Killed, 2 * HEAL_MS)?;
        world.until("the shard is led again", HEAL_MS, |_| Ok(()), |world| led(world, dead))
    });
}

/// A replica that is stopped (because its shard moves away, say) during a failover gives up. It does not go
/// on calling a group that no longer answers.
#[test]
fn stopped_replica_stops_campaigning() {
    let spec = Spec { workers: 3, spares: 0, shards: 1, ..Spec::default() };
    play("stopped meanwhile", 1, &spec, |world, _| stop_meanwhile(world));
}

fn stop_meanwhile(world: &mut World) -> Result<(), Failure> {
    let shard = only_shard(world);
    let leader = leader(world, shard)?;
    let mut followers = world.workers().into_iter().filter(|place| *place != leader).collect::<Vec<_>>();
    let left = followers.pop().expect("three workers");
    // It cannot be elected alone, so it goes on trying.
    for dead in followers.into_iter().chain([leader]) {
        world.crash(dead, Crash::Killed, HEAL_MS)?;
    }
    world.ticks(LATE_MS)?;
    let node = &world.nodes[left];
    let host = node.headless().expect("it is up").host().clone();
    node.handle().expect("it is up").spawn(async move { host.stop(shard).await });
    world.ticks(LED_WITHIN_MS)
}

fn kill_in_turn(world: &mut World, seed: u64) -> Result<(), Failure> {
    let mut rng = rng(seed, "take over", 0);
    let mut clients = Clients::new(seed, 6, 8, Reads::Linearizable);
    for kill in 0..KILLS {
        for _ in 0..rng.random_range(100..1_500) {
            world.tick()?;
            clients.step(world)?;
        }
        let workers = world.workers();
        // Each worker dies in turn, and the late one alternates between the other two.
        let (dead, other) = (workers[(kill % 3) as usize], workers[((kill + 1 + kill / 3) % 3) as usize]);
        world.crash(dead, Crash::Killed, HEAL_MS)?;
        world.pause(other, rng.random_range(0..LATE_MS));
        let step = |world: &mut World| clients.step(world);
        world.until("every shard is led again", LATE_MS + LED_WITHIN_MS, step, |world| led(world, dead))?;
        world.start(dead)?;
        world.until("the cluster is whole again", HEAL_MS, |world| clients.step(world), World::is_healthy)?;
    }
    finish(world, &mut clients)
}

fn led(world: &World, dead: NodeIndex) -> Result<(), String> {
    let map = world.map().ok_or("no node has a map")?;
    for shard in map.shards.values() {
        let leader = world.leader(shard.group).filter(|(place, _)| *place != dead);
        leader.ok_or_else(|| format!("shard {} has no leader", shard.group))?;
    }
    Ok(())
}
