//! Reads: linearizable ones while a leader's work is delayed, and stale ones against the age that they
//! report.

use std::{sync::Arc, time::Duration};

use quoring::{
    cluster::{router::Consistency, rpc::coordinator::SplitShard},
    node::headless::HeadlessNode,
};
use quoring_api::error::Error;
use raft_store::Stage;
use tokio::{sync::oneshot::Receiver, time::Instant};

use super::{
    disk::Crash,
    net::NodeIndex,
    requests::{self, run_on},
    scenario::{FOR_GOOD_MS, compact, leader, one_shard, play, violation, write},
    world::{Failure, World},
};

/// Time for a split to be ordered, applied and led, and for a snapshot to arrive, ms.
const CHANGE_MS: u64 = 20_000;

const ROW: &str = "row";

/// Answer to a stale read: the value, and its maximum age.
type StaleRead = Result<(u64, Option<Duration>), Error>;

/// Reads the row from a replica, without a leadership check.
async fn read_stale(headless: Arc<HeadlessNode>, row: String, deadline: Instant) -> StaleRead {
    requests::read(headless, row, Consistency::Stale, deadline).await
}

/// Returns the workers that keep the shard, and those that do not.
fn parted(world: &World) -> (Vec<NodeIndex>, Vec<NodeIndex>) {
    let replicas = world.map().and_then(|map| map.shards.into_values().next()).unwrap().replicas;
    world.workers().into_iter().partition(|place| replicas.contains(&requests::number(world, *place)))
}

/// The parent's leader has not yet applied a split whose child is led elsewhere and has acknowledged a newer
/// value. A front-end with the old map must not be given the older value.
#[test]
fn slow_parent_serves_no_old_values_after_a_split() {
    play("late apply", 3, &one_shard(4), |world, _| {
        let shard = requests::only_shard(world);
        let (keepers, others) = parted(world);
        let lead = leader(world, shard)?;
        let front = *keepers.iter().find(|place| **place != lead).unwrap();
        let old_front = others[0];
        // A row of the upper half of the ring.
        let router = world.nodes[front].headless().unwrap().router().clone();
        let upper = |row: &String| router.locate(row).unwrap().position.0 > u64::MAX / 4 * 3;
        let row = (0..).map(|n| format!("row-{n}")).find(upper).unwrap();
        write(world, front, &row, 1)?;
        world.net.set_cut(0, old_front, true);
        world.nodes[lead].gate().hold(Stage::Apply, shard.0);
        let split = run_on(world, 0, move |headless, deadline| async move {
            headless.router().coordinate(SplitShard { group: shard, at: None }, deadline).await
        })?;
        let (child, _) = split.map_err(|error| violation(format!("split: {error}")))?;
        let led = |world: &World| world.leader(child).map(drop).ok_or_else(|| "no leader".to_owned());
        world.until("the child is led", CHANGE_MS, |_| Ok(()), led)?;
        write(world, front, &row, 2)?;
        // An error is no wrong answer: the parent's leader cannot answer in time.
        let told = requests::get(world, old_front, &row)?;
        if matches!(told, Ok(value) if value != 2) {
            return Err(Failure::NotLinearizable(format!("2 was acknowledged, and read is {told:?}")));
        }
        world.nodes[lead].gate().release_all();
        world.net.set_cut(0, old_front, false);
        let told = |world: &mut World| requests::get(world, old_front, &row);
        for _ in 0..10 {
            if told(world)? == Ok(2) {
                return Ok(());
            }
        }
        Err(Failure::TimedOut("the row is read again".into()))
    });
}

/// A leader acknowledges a write, and dies before any other node learns that it is committed. The next leader
/// has the entry in its log and has not applied it. It can do so only behind its own first entry, which the
/// others are slow to accept.
#[test]
fn new_leader_waits_for_an_entry_of_its_term() {
    play("own entry", 3, &one_shard(3), |world, _| {
        let shard = requests::only_shard(world);
        let lead = leader(world, shard)?;
        let others: Vec<NodeIndex> = parted(world).0.into_iter().filter(|place| *place != lead).collect();
        write(world, lead, ROW, 1)?;
        world.ticks(1_000)?;
        write(world, lead, ROW, 2)?;
        world.crash(lead, Crash::Killed, FOR_GOOD_MS)?;
        let leads = |world: &World, place: &NodeIndex| {
            let group = world.nodes[*place].headless().and_then(|headless| headless.host().get(shard));
            group.is_some_and(|group| group.leader_term().is_some())
        };
        let deadline = world.now + CHANGE_MS;
        let next = loop {
            world.tick()?;
            if let Some(next) = others.iter().find(|place| leads(world, place)) {
                break *next;
            }
            if world.now > deadline {
                return Err(Failure::TimedOut("another one leads".into()));
            }
        };
        // In the ms of its election, when none of its messages has arrived yet.
        others
            .iter()
            .filter(|place| **place != next)
            .for_each(|place| world.nodes[*place].disk.slower_ms = 300);
        let mut told = Vec::new();
        for _ in 0..100 {
            for gateway in &others {
                told.push(requests::spawn_on(world, *gateway, |headless, deadline| {
                    requests::read(headless, ROW.into(), Consistency::Linearizable, deadline)
                }));
            }
            world.ticks(5)?;
        }
        world.ticks(requests::ANSWER_MS)?;
        let told: Vec<_> = told.into_iter().filter_map(|mut told| told.try_recv().ok()?.ok()).collect();
        match told.iter().find(|(value, _)| *value != 2) {
            Some((old, _)) => Err(Failure::NotLinearizable(format!("2 was acknowledged, and read is {old}"))),
            None if told.is_empty() => Err(Failure::TimedOut("the row is read".into())),
            None => Ok(()),
        }
    });
}

/// While a member is replaced, a leader needs the majorities of both configurations. This leader reaches the
/// new member, but not the old ones, which elect another leader by the configuration that they know.
#[test]
fn leadership_check_covers_both_configurations() {
    play("joint", 3, &one_shard(4), |world, _| {
        let shard = requests::only_shard(world);
        let lead = leader(world, shard)?;
        let (keepers, others) = parted(world);
        let old: Vec<NodeIndex> = keepers.into_iter().filter(|place| *place != lead).collect();
        write(world, lead, ROW, 1)?;
        requests::drain(world, 0, old[0], true)?;
        let is_joint = |world: &World| {
            let group = world.nodes[lead].headless().and_then(|headless| headless.host().get(shard));
            group.is_some_and(|group| group.status().joint)
        };
        let deadline = world.now + CHANGE_MS;
        while !is_joint(world) {
            world.tick()?;
            if world.now > deadline {
                return Err(Failure::TimedOut("the members change".into()));
            }
        }
        // In the ms in which the change began, when no other node has heard of it.
        for (one, other) in old.iter().flat_map(|old| [lead, others[0]].map(|new| (*old, new))) {
            world.net.set_cut(one, other, true);
            world.net.set_cut(other, one, true);
        }
        let leads = |world: &World| match world.leader(shard) {
            Some((place, _)) if old.contains(&place) => Ok(()),
            other => Err(format!("{:?} leads", other.map(|(place, _)| place))),
        };
        world.until("the old members elect another leader", CHANGE_MS, |_| Ok(()), leads)?;
        write(world, leader(world, shard)?, ROW, 2)?;
        // The new member forwards the read with its vote.
        for gateway in [lead, others[0]] {
            if let Some(old) = requests::get(world, gateway, ROW)?.ok().filter(|value| *value != 2) {
                return Err(Failure::NotLinearizable(format!("2 was acknowledged, and read is {old}")));
            }
        }
        Ok(())
    });
}

/// A leader restarts before the others notice. It no longer leads, though the vote on its disk says so, and
/// its applied state is older than the writes that it had acknowledged.
#[test]
fn restarted_leader_confirms_no_staleness() {
    play("fresh", 4, &one_shard(3), |world, seed| {
        let shard = requests::only_shard(world);
        let lead = leader(world, shard)?;
        let (keepers, _) = parted(world);
        let others: Vec<NodeIndex> = keepers.into_iter().filter(|place| *place != lead).collect();
        world.crash(others[1], Crash::Killed, FOR_GOOD_MS)?;
        world.ticks(3_000)?;
        // The time at which each value was acknowledged.
        let mut acknowledged = Vec::new();
        let until = world.now + 700 + seed * 7;
        while world.now < until {
            let value = acknowledged.len() as u64 + 1;
            write(world, lead, ROW, value)?;
            acknowledged.push(world.now);
        }
        world.crash(lead, Crash::Unpowered, 3)?;
        let mut reads: Vec<Receiver<StaleRead>> = Vec::new();
        let mut compared = 0;
        for _ in 0..1_500 {
            world.tick()?;
            let is_back =
                world.nodes[lead].headless().is_some_and(|headless| headless.host().get(shard).is_some());
            if is_back && world.now.is_multiple_of(5) {
                reads.push(requests::spawn_on(world, others[0], |headless, deadline| {
                    read_stale(headless, ROW.into(), deadline)
                }));
            }
            let now = world.now;
            for read in reads.extract_if(.., |read| !read.is_empty() || read.is_terminated()) {
                let mut read = read;
                let Ok(Ok((value, Some(age)))) = read.try_recv() else { continue };
                let as_of = now.saturating_sub(u64::try_from(age.as_millis()).unwrap_or(u64::MAX));
                let known = acknowledged.iter().filter(|at| **at < as_of).count() as u64;
                compared += 1;
                if value < known {
                    return Err(Failure::NotLinearizable(format!(
                        "{value} is told to be of {age:?} ago at {now}, when {known} had been acknowledged"
                    )));
                }
            }
        }
        if compared > 0 { Ok(()) } else { Err(violation("no read told its age")) }
    });
}

/// A replica that is being made has no state yet, and forwards stale reads.
#[test]
fn replica_without_state_serves_no_reads() {
    play("being made", 2, &one_shard(4), |world, _| {
        let shard = requests::only_shard(world);
        let lead = leader(world, shard)?;
        let (keepers, others) = parted(world);
        let (leaving, coming) = (*keepers.iter().find(|place| **place != lead).unwrap(), others[0]);
        write(world, lead, ROW, 1)?;
        world.ticks(2_000)?;
        // The new replica needs a snapshot.
        compact(world, lead)?;
        world.nodes[coming].gate().hold(Stage::Receive, shard.0);
        requests::drain(world, lead, leaving, true)?;
        let begun = |world: &World| {
            let here =
                world.nodes[coming].headless().is_some_and(|headless| headless.host().get(shard).is_some());
            if here { Ok(()) } else { Err("the replica is not begun".to_owned()) }
        };
        world.until("a replica is begun", CHANGE_MS, |_| Ok(()), begun)?;
        for _ in 0..50 {
            let told =
                run_on(world, coming, |headless, deadline| read_stale(headless, ROW.into(), deadline))?;
            match told {
                Ok((1, _)) => {}
                other => return Err(violation(format!("1 was written 3 s ago, and told is {other:?}"))),
            }
        }
        world.nodes[coming].gate().release_all();
        world.until("the move ends", CHANGE_MS, |_| Ok(()), World::is_healthy)
    });
}

/// A replica that has left its shard gets no more entries. Until it is wiped, it is only the last resort.
#[test]
fn replica_that_has_left_serves_stale_reads_last() {
    play("left over", 2, &one_shard(4), |world, _| {
        let shard = requests::only_shard(world);
        let lead = leader(world, shard)?;
        let leaving = parted(world).0.into_iter().find(|place| *place != lead).expect("three copies");
        write(world, lead, ROW, 1)?;
        world.ticks(2_000)?;
        // Without the leader's word it cannot wipe its replica.
        world.net.set_cut(lead, leaving, true);
        world.net.set_cut(leaving, lead, true);
        requests::drain(world, 0, leaving, true)?;
        world.ticks(CHANGE_MS)?;
        write(world, lead, ROW, 2)?;
        world.ticks(2_000)?;
        for expected in [2, 1] {
            match run_on(world, leaving, |headless, deadline| read_stale(headless, ROW.into(), deadline))? {
                Ok((value, _)) if value == expected => {}
                other => return Err(violation(format!("{expected} was expected, and told is {other:?}"))),
            }
            parted(world).0.into_iter().for_each(|keeper| world.net.set_cut(leaving, keeper, true));
        }
        Ok(())
    });
}

/// While a machine is suspended its monotonic clock stops, but the state of its replicas still ages.
#[test]
fn suspended_replica_reports_its_full_staleness() {
    const SUSPENDED_MS: u64 = 10_000;
    play("suspended", 3, &one_shard(3), |world, _| {
        let lead = leader(world, requests::only_shard(world))?;
        let follower = parted(world).0.into_iter().find(|place| *place != lead).expect("three copies");
        let read = |world: &mut World| {
            requests::run_on(world, follower, |headless, deadline| read_stale(headless, ROW.into(), deadline))
        };
        write(world, lead, ROW, 1)?;
        // A replica asks for its age only after a read, so a later read reports it.
        let knows = |told: &StaleRead| matches!(told, Ok((1, Some(_))));
        while !knows(&read(world)?) {
            world.ticks(100)?;
        }
        for other in (0..world.nodes.len()).filter(|other| *other != follower) {
            world.net.set_cut(other, follower, true);
        }
        world.suspend(follower, SUSPENDED_MS);
        write(world, lead, ROW, 2)?;
        world.ticks(SUSPENDED_MS)?;
        match read(world)? {
            Ok((1, Some(age))) if age >= Duration::from_millis(SUSPENDED_MS - 100) => Ok(()),
            other => Err(violation(format!("a value of {SUSPENDED_MS} ms ago is told to be {other:?}"))),
        }
    });
}
