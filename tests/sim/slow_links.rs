//! Large values over slow links: a value within `max_value` is committed, however long that takes, and no
//! node is taken for dead meanwhile.

use std::time::Duration;

use quoring_api::{command::Reply, error::Error};
use tokio::time::Instant;

use super::{
    requests::{self, only_shard, spawn_on},
    scenario::{one_shard, play, violation, write},
    world::{Failure, World},
};

/// Link rate: 1 Mbit/s.
const BYTES_PER_MS: u64 = 125;

/// Delay that the queues of a saturated link add to each packet, ms.
const FULL_MS: std::ops::RangeInclusive<u64> = 200..=900;

/// Size of the large value: 16 s on the way to each follower.
const LARGE_BYTES: usize = 2 << 20;

const WITHIN_MS: u64 = 60_000;

/// Writes a large value at a worker while links between workers are slow, and reads from the leader
/// meanwhile.
fn put_large(world: &mut World, from_leader: bool) -> Result<(), Failure> {
    write(world, 1, "small", 1)?;
    let shard = only_shard(world);
    let (leader, group) = world.leader(shard).expect("it is led");
    let term = group.status().term;
    drop(group);
    let workers = world.workers();
    for (from, to) in workers.iter().flat_map(|from| workers.iter().map(move |to| (*from, *to))) {
        world.net.set_rate(from, to, Some(BYTES_PER_MS));
        world.net.set_delay(from, to, FULL_MS);
    }
    let at = *workers.iter().find(|at| (**at == leader) == from_leader).expect("three workers");
    let mut answer = spawn_on(world, at, |headless, _| async move {
        let command = requests::command("large", vec![b'7'; LARGE_BYTES]);
        let deadline = Instant::now() + Duration::from_millis(WITHIN_MS);
        match headless.router().write(command, deadline).await? {
            Reply::Done(_) => Ok(()),
            other => Err(Error::Invalid(format!("{other:?}"))),
        }
    });
    let began = world.now;
    let told = loop {
        if let Ok(told) = answer.try_recv() {
            break told;
        }
        if world.now > began + WITHIN_MS + 1_000 {
            return Err(Failure::TimedOut("the large value is written".into()));
        }
        // A read needs a leadership check, which no entry delays.
        let value = requests::get(world, leader, "small")?.map_err(violation)?;
        if value != 1 {
            return Err(violation(format!("the small value is {value}")));
        }
    };
    told.map_err(|error| violation(format!("the large value after {} ms: {error}", world.now - began)))?;
    let (now, group) = world.leader(shard).ok_or_else(|| violation("nobody leads"))?;
    if (now, group.status().term) != (leader, term) {
        return Err(violation(format!("term {term} became {}", group.status().term)));
    }
    Ok(())
}

/// Heartbeats must not wait behind a large value on a slow link.
#[test]
fn large_value_at_the_leader_causes_no_election() {
    play("large at the leader", 2, &one_shard(3), |world, _| put_large(world, true));
}

#[test]
fn large_value_at_another_node_is_forwarded_and_committed() {
    play("large elsewhere", 1, &one_shard(3), |world, _| put_large(world, false));
}
