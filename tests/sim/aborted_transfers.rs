//! Leadership transfers that the old leader aborts while the target is still about to campaign. Both may be
//! elected, one after the other, and writes acknowledged by either must survive.

use quoring_api::error::Error;
use rand::{RngExt, rngs::StdRng};

use super::{
    clients::{Clients, Reads},
    disk::Crash,
    net::NodeIndex,
    requests::{number, only_shard, spawn_on},
    rng,
    scenario::{finish, one_shard, play, violation},
    world::{Failure, World},
};

/// Transfers per run.
const ROUNDS: u64 = 10;

/// Time from the transfer order until the target is delayed, ms. The target reports within the first few ms
/// that it is ready.
const READY_MS: std::ops::RangeInclusive<u64> = 1..=12;

/// Length of the delay, ms: around the timeout after which the leader aborts the transfer.
const LATE_MS: std::ops::RangeInclusive<u64> = 250..=900;

/// Time for either node to lead and for the other to learn of it, ms.
const SETTLED_MS: u64 = 3_000;

/// Delays the transfer in one of several ways, so that the target does not take over in time.
fn delay_transfer(
    world: &mut World,
    rng: &mut StdRng,
    leader: NodeIndex,
    other: NodeIndex,
    third: NodeIndex,
) -> Result<(), Failure> {
    let late = rng.random_range(LATE_MS);
    match rng.random_range(0..5) {
        0 => world.net.set_delay(leader, other, late..=late + 50),
        1 => world.net.set_delay(other, leader, late..=late + 50),
        // The third node alone elects the target, and the leader hears from neither.
        2 => [other, third].into_iter().for_each(|from| world.net.set_cut(from, leader, true)),
        3 => world.pause(other, late),
        _ => world.crash(other, Crash::Unpowered, late)?,
    }
    Ok(())
}

#[test]
fn aborted_transfer_has_one_leader_at_a_time() {
    play("taken back", 2, &one_shard(3), |world, seed| {
        let mut rng = rng(seed, "taken back", 0);
        let mut clients = Clients::new(seed, 6, 4, Reads::Linearizable);
        let shard = only_shard(world);
        let mut taken_back = 0;
        for _ in 0..ROUNDS {
            let (leader, group) = world.leader(shard).ok_or_else(|| violation("no leader"))?;
            let mut others = world.workers().into_iter().filter(|place| *place != leader);
            let (mut other, mut third) = (others.next().unwrap(), others.next().unwrap());
            if rng.random_bool(0.5) {
                (other, third) = (third, other);
            }
            let to = number(world, other);
            let mut transferred =
                spawn_on(world, leader, move |_, _| async move { group.transfer_leadership_to(to).await });
            for _ in 0..rng.random_range(READY_MS) {
                world.tick()?;
                clients.step(world)?;
            }
            delay_transfer(world, &mut rng, leader, other, third)?;
            for _ in 0..rng.random_range(600..1_500) {
                world.tick()?;
                clients.step(world)?;
            }
            world.net.heal();
            let led = |world: &World| world.leader(shard).map(drop).ok_or_else(|| "no leader".to_owned());
            world.until("the shard is led", SETTLED_MS, |world| clients.step(world), led)?;
            // Any other refusal comes before the order.
            taken_back += u64::from(matches!(transferred.try_recv(), Ok(Err(Error::Unavailable(_)))));
        }
        finish(world, &mut clients)?;
        if taken_back == 0 { Err(violation("no hand-over was taken back")) } else { Ok(()) }
    });
}
