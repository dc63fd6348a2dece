//! Large values over slow links: a value is committed if it crosses them before its deadline. No node is
//! taken for dead meanwhile, and small writes go on.

use std::time::Duration;

use quoring::runtime::clock::agreement::{MAX_ROUND_TRIP_MS, SAMPLE_TTL_MS};
use quoring_api::{
    command::Reply,
    error::{Error, Outcome},
};
use tokio::{sync::oneshot::Receiver, time::Instant};

use super::{
    clients::TABLE,
    net::NodeIndex,
    requests::{self, only_shard, spawn_on},
    scenario::{compact, one_shard, play, violation, write},
    transactions::requests::{add, position, transact},
    world::{Failure, Spec, World},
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

/// No reply about a clock is quick enough for a sample.
#[test]
fn writes_go_on_while_every_round_trip_is_slow() {
    play("only slow replies", 2, &one_shard(3), |world, _| {
        write(world, 1, "small", 1)?;
        let (leader, _) = world.leader(only_shard(world)).expect("it is led");
        for follower in world.workers().into_iter().filter(|at| *at != leader) {
            world.net.set_delay(follower, leader, MAX_ROUND_TRIP_MS + 100..=MAX_ROUND_TRIP_MS + 200);
        }
        let end = world.now + 2 * SAMPLE_TTL_MS;
        while world.now < end {
            let mut answer = begin_put(world, leader, "small", 1, requests::ANSWER_MS);
            requests::wait_for(world, &mut answer)?.map_err(violation)?;
            if world.leader(only_shard(world)).is_none_or(|(at, _)| at != leader) {
                return Err(violation("the leader has given way"));
            }
        }
        Ok(())
    });
}

/// Begins a write of a value that reads as the number 0.
fn begin_put(
    world: &World,
    at: NodeIndex,
    row: &str,
    bytes: usize,
    within_ms: u64,
) -> Receiver<Result<Reply, Error>> {
    let command = requests::command(row, vec![b'0'; bytes]);
    spawn_on(world, at, move |headless, _| async move {
        headless.router().write(command, Instant::now() + Duration::from_millis(within_ms)).await
    })
}

/// Simulated time that a small write may take beside a large one, ms. It waits for the fragment on the link.
const SMALL_WRITE_MS: u64 = 1_500;

/// The log must not hold small writes back until a large value has crossed. That value crosses each link
/// once, although one follower has it before the other.
#[test]
fn small_writes_pass_a_large_one_of_the_same_shard() {
    play("small beside large", 2, &one_shard(3), |world, _| {
        write(world, 1, "small", 1)?;
        let (leader, _) = world.leader(only_shard(world)).expect("it is led");
        let followers: Vec<_> = world.workers().into_iter().filter(|place| *place != leader).collect();
        world.net.set_rate(leader, followers[0], Some(BYTES_PER_MS));
        world.net.set_rate(leader, followers[1], Some(BYTES_PER_MS * 9 / 10));
        let mut answer = begin_put(world, leader, "large", LARGE_BYTES, WITHIN_MS);
        world.ticks(100)?;
        let mut writes = 0;
        let told = loop {
            if let Ok(told) = answer.try_recv() {
                break told;
            }
            let began = world.now;
            writes += 1;
            write(world, leader, "small", writes)?;
            if world.now > began + SMALL_WRITE_MS {
                return Err(violation(format!("small write {writes} took {} ms", world.now - began)));
            }
        };
        assert!(matches!(told, Ok(Reply::Done(_))) && writes >= 10, "{told:?} after {writes} small writes");
        let half_a_crossing_ms = LARGE_BYTES as u64 / BYTES_PER_MS / 2;
        world.until("the replicas agree", half_a_crossing_ms, |_| Ok(()), World::replicas_agree)
    });
}

/// Two large values have time for one and a half crossings. If they shared the link, neither would arrive.
#[test]
fn large_values_cross_one_after_the_other() {
    play("two large values", 1, &one_shard(3), |world, _| {
        write(world, 1, "second", 1)?;
        let (leader, _) = world.leader(only_shard(world)).expect("it is led");
        world.workers().into_iter().for_each(|to| world.net.set_rate(leader, to, Some(BYTES_PER_MS)));
        let bytes = LARGE_BYTES / 4;
        let within_ms = bytes as u64 / BYTES_PER_MS * 3 / 2;
        let mut first = begin_put(world, leader, "first", bytes, within_ms);
        world.ticks(10)?;
        let mut second = begin_put(world, leader, "second", bytes, within_ms);
        world.ticks(2 * within_ms)?;
        assert!(matches!(first.try_recv(), Ok(Ok(Reply::Done(_)))));
        assert_eq!(second.try_recv().unwrap().unwrap_err().outcome(), Outcome::None);
        assert_eq!(requests::get(world, leader, "second")?, Ok(1));
        Ok(())
    });
}

/// Large values come twice as fast as they can cross. If each waited for its turn as long as it may, all
/// would begin just before their deadlines, and miss them.
#[test]
fn an_overloaded_link_still_carries_large_values() {
    play("too many large values", 1, &one_shard(3), |world, _| {
        write(world, 1, "large", 1)?;
        let (leader, _) = world.leader(only_shard(world)).expect("it is led");
        world.workers().into_iter().for_each(|to| world.net.set_rate(leader, to, Some(BYTES_PER_MS)));
        let bytes = LARGE_BYTES / 8;
        let crossing_ms = bytes as u64 / BYTES_PER_MS;
        let mut answers = Vec::new();
        for _ in 0..24 {
            answers.push(begin_put(world, leader, "large", bytes, 4 * crossing_ms));
            world.ticks(crossing_ms / 2)?;
        }
        world.ticks(5 * crossing_ms)?;
        let late: Vec<_> = answers[12..].iter_mut().map(|answer| answer.try_recv().unwrap()).collect();
        assert!(late.iter().all(|told| matches!(told, Ok(Reply::Done(_)) | Err(Error::Busy(_)))), "{late:?}");
        assert!(late.iter().flatten().count() >= 4, "{late:?}");
        Ok(())
    });
}

/// The transactions that wait for a row must not pass a large write again and again while its value crosses.
#[test]
fn a_large_write_gets_its_turn_among_transactions() {
    play("large among transactions", 2, &Spec { shards: 2, ..one_shard(3) }, |world, _| {
        let rows = || (0..100).map(|number| format!("row-{number}"));
        // A transaction locks the row that comes first on the ring.
        let (locked, last) = (rows().min_by_key(|row| position(row)), rows().max_by_key(|row| position(row)));
        let (locked, last) = (locked.unwrap(), last.unwrap());
        for at in world.workers().repeat(2) {
            let writes = vec![add("counts", &locked, 1), add(TABLE, &last, 1)];
            spawn_on(world, at, move |headless, _| async move {
                let deadline = Instant::now() + Duration::from_millis(WITHIN_MS);
                while transact(headless.router(), writes.clone(), None, deadline).await.is_ok() {}
            });
        }
        world.ticks(500)?;
        let before = requests::get(world, 1, &last)?.map_err(violation)?;
        for _ in 0..3 {
            let mut answer = begin_put(world, 1, &locked, LARGE_BYTES / 8, requests::ANSWER_MS);
            requests::wait_for(world, &mut answer)?.map_err(violation)?;
        }
        assert!(requests::get(world, 1, &last)?.map_err(violation)? > before, "the transactions go on");
        Ok(())
    });
}

/// The follower keeps answering, so its stream of appends never fails by itself.
#[test]
fn a_slow_follower_holds_up_no_purge() {
    const VALUE_BYTES: usize = 20 << 10;
    play("slow follower", 2, &one_shard(3), |world, _| {
        write(world, 1, "small", 1)?;
        let shard = only_shard(world);
        let (leader, _) = world.leader(shard).expect("it is led");
        let slow = *world.workers().iter().find(|at| **at != leader).expect("three workers");
        world.net.set_rate(leader, slow, Some(BYTES_PER_MS / 2));
        for _ in 0..60 {
            let mut answer = begin_put(world, leader, "large", VALUE_BYTES, WITHIN_MS);
            requests::wait_for(world, &mut answer)?.map_err(violation)?;
        }
        compact(world, leader)?;
        let store = |world: &World, at: NodeIndex| {
            world.nodes[at].headless().expect("it is up").host().store().clone()
        };
        let held = store(world, leader).log_size(shard.0);
        if held.bytes > VALUE_BYTES as u64 {
            return Err(violation(format!("the leader's log still has {held:?}")));
        }
        let applied = store(world, leader).applied_index(shard.0);
        let has_caught_up = |world: &World| match store(world, slow).applied_index(shard.0) {
            index if index >= applied => Ok(()),
            index => Err(format!("it has applied {index:?} of {applied:?}")),
        };
        world.until("the follower catches up", WITHIN_MS, |_| Ok(()), has_caught_up)
    });
}
