//! Disks that fill up one after the other, in random order. Unlike the plans of faults, this checks what a
//! shard must still do *while* they are full.

use quoring::cluster::router::Consistency;
use quoring_api::{command::Action, error::Error};
use rand::{RngExt as _, seq::SliceRandom as _};

use super::{
    clients::{Clients, Reads},
    disk::Crash,
    net::NodeIndex,
    requests::{self, number, only_shard},
    rng,
    run::{BOOTSTRAP_MS, HEAL_MS},
    scenario::{self, FOR_GOOD_MS, compact_all, finish, leader, one_shard, violation, write},
    world::{Failure, Spec, World},
};

/// Time for all nodes to notice a full disk and act on it, ms.
const NOTICE_MS: u64 = 1_200;

/// The same for a dead node, with an election and a snapshot, ms.
const TAKE_OVER_MS: u64 = 5_000;

/// Returns a cluster in which no worker is left to replace a replica.
pub(crate) fn spec(seed: u64) -> Spec {
    let replication = if seed.is_multiple_of(3) { 5 } else { 3 };
    Spec { replication, ..one_shard(replication as usize) }
}

pub(crate) fn play(world: &mut World, seed: u64) -> Result<(), Failure> {
    world.until("the cluster is founded", BOOTSTRAP_MS, |_| Ok(()), World::is_healthy)?;
    let (mut rng, shard) = (rng(seed, "full disks", 0), only_shard(world));
    let mut clients = Clients::new(seed, 1, 4, Reads::Linearizable);
    let mut workers = world.workers();
    workers.shuffle(&mut rng);
    let (minority, majority) = workers.split_at(workers.len() / 2);
    let (gateway, mut can_catch_up) = (minority[0], false);

    for &place in minority {
        let is_reserve_used = rng.random_bool(0.5);
        can_catch_up |= !is_reserve_used;
        world.nodes[place].gate().set_reserve_used(is_reserve_used);
        fill(world, place);
        work(world, &mut clients, NOTICE_MS)?;
    }
    let last_indexes = |world: &World| -> Vec<_> {
        let last = |place: &NodeIndex| Some(world.nodes[*place].headless()?.host().get(shard)?.status().last);
        minority.iter().map(last).collect()
    };
    let before = last_indexes(world);
    for value in 1..rng.random_range(3..100) {
        write(world, gateway, &format!("new-{value}"), value)?;
    }
    if rng.random_bool(0.7) {
        compact_all(world, majority)?;
    }
    work(world, &mut clients, NOTICE_MS)?;
    require(last_indexes(world) == before, "a full replica takes no entries")?;
    require(majority.contains(&leader(world, shard)?), "a full replica does not lead")?;
    let stale = requests::run_on(world, gateway, |node, deadline| {
        requests::read(node, "new-1".into(), Consistency::Stale, deadline)
    })?;
    require(matches!(stale, Ok((1, _))), "stale reads avoid a paused replica")?;

    let dies = seed.is_multiple_of(2);
    if dies {
        world.crash(majority[0], Crash::Killed, FOR_GOOD_MS)?;
    } else {
        fill(world, majority[0]);
    }
    work(world, &mut clients, if dies { TAKE_OVER_MS } else { NOTICE_MS })?;
    let put = requests::put(world, gateway, "refused", 1)?;
    require(matches!(put, Err(Error::DiskFull(_))), &format!("a new key is refused: {put:?}"))?;
    let (deleted, must_delete) = (delete(world, gateway, "new-1")?, can_catch_up || !dies);
    let is_right = if must_delete { deleted.is_ok() } else { matches!(deleted, Err(Error::DiskFull(_))) };
    require(is_right, &format!("a delete passes exactly if a majority can take it: {deleted:?}"))?;

    // The replica that is furthest behind gets space, and completes a majority again.
    world.nodes[gateway].gate().set_disk_full(false);
    work(world, &mut clients, TAKE_OVER_MS)?;
    write(world, gateway, "again", 1)?;
    require(
        requests::get(world, gateway, "new-1")? == Ok(u64::from(!must_delete)),
        "the delete's answer was true",
    )?;

    world.nodes.iter().for_each(|node| node.gate().set_disk_full(false));
    world.heal()?;
    world.until("the cluster is whole again", HEAL_MS, |_| Ok(()), World::is_healthy)?;
    finish(world, &mut clients)?;
    world.until("the replicas agree", HEAL_MS, |_| Ok(()), World::replicas_agree)?;
    world.check_invariants()
}

pub(crate) fn fill(world: &mut World, place: NodeIndex) {
    world.log_event(format!("the disk of {} is full", world.nodes[place].name));
    world.nodes[place].gate().set_disk_full(true);
}

pub(crate) fn work(world: &mut World, clients: &mut Clients, ms: u64) -> Result<(), Failure> {
    for _ in 0..ms {
        world.tick()?;
        clients.step(world)?;
    }
    Ok(())
}

pub(crate) fn delete(world: &mut World, at: NodeIndex, row: &str) -> Result<Result<(), Error>, Failure> {
    let mut command = requests::command(row, "");
    command.writes[0].ops[0].action = Action::DeleteRow;
    requests::run_on(world, at, |node, deadline| async move {
        node.router().write(command, deadline).await.map(drop)
    })
}

pub(crate) fn require(holds: bool, what: &str) -> Result<(), Failure> {
    if holds { Ok(()) } else { Err(violation(format!("not true: {what}"))) }
}

/// With one or two replicas, the move needs the full one for its majority.
#[test]
fn a_full_leader_is_replaced_by_a_worker_with_room() {
    for replication in 1..=3 {
        let spec = Spec { replication, ..one_shard(replication as usize + 1) };
        scenario::play("full_disks", 2, &spec, |world, _| {
            let shard = only_shard(world);
            let full = leader(world, shard)?;
            write(world, full, "before", 1)?;
            fill(world, full);
            let is_replaced = |world: &World| {
                world.is_healthy()?;
                let keeps = world.nodes[full].headless().is_some_and(|node| node.host().get(shard).is_some());
                if keeps {
                    Err(format!("node {} still has its replica", number(world, full)))
                } else {
                    Ok(())
                }
            };
            world.until("the replica is replaced", HEAL_MS, |_| Ok(()), is_replaced)?;
            write(world, full, "after", 2)?;
            require(requests::get(world, full, "before")? == Ok(1), "the data has moved")
        });
    }
}

/// The full replica is the only one that can be elected.
#[test]
fn a_full_replica_with_the_only_whole_log_is_elected() {
    scenario::play("full_disks", 2, &one_shard(3), |world, _| {
        let first = leader(world, only_shard(world))?;
        let others: Vec<_> = world.workers().into_iter().filter(|place| *place != first).collect();
        let (full, behind) = (others[0], others[1]);
        world.crash(behind, Crash::Killed, 2 * NOTICE_MS)?;
        write(world, first, "row", 1)?;
        fill(world, full);
        world.ticks(NOTICE_MS)?;
        world.crash(first, Crash::Killed, FOR_GOOD_MS)?;
        world.ticks(TAKE_OVER_MS)?;
        require(requests::get(world, behind, "row")? == Ok(1), "the write is kept")?;
        require(delete(world, behind, "row")?.is_ok(), "a delete passes")
    });
}

#[test]
fn a_full_replica_keeps_its_reserve_under_a_new_leader() {
    scenario::play("full_disks", 2, &one_shard(3), |world, _| {
        let first = leader(world, only_shard(world))?;
        let full = world.workers().into_iter().find(|place| *place != first).unwrap();
        world.nodes[full].gate().set_reserve_used(true);
        fill(world, full);
        world.ticks(NOTICE_MS)?;
        write(world, first, "missed", 1)?;
        world.ticks(NOTICE_MS)?;
        world.crash(first, Crash::Killed, FOR_GOOD_MS)?;
        world.ticks(TAKE_OVER_MS)?;
        let deleted = delete(world, full, "missed")?;
        require(matches!(deleted, Err(Error::DiskFull(_))), &format!("it cannot catch up: {deleted:?}"))
    });
}
