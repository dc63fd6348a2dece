//! Removal of workers: no operation takes a shard's majority away.

use std::collections::BTreeSet;

use quoring::cluster::{
    consensus::group::Status,
    rpc::coordinator::{Ping, RemoveWorker},
};
use quoring_api::{
    error::{Error, Outcome},
    format::{decode_plain, encode_plain},
    ids::{GroupId, NodeId, Position, WorkerId},
};
use quoring_core::coordinator::command::{Command, Reply};
use tokio::sync::oneshot::Receiver;

use super::{
    disk::Crash,
    net::NodeIndex,
    requests::{self, wait_for},
    scenario::{FOR_GOOD_MS, leader, one_shard, play, write},
    world::{Failure, Spec, World},
};

/// Time for a shard to be led again by the remaining workers, ms.
const LED_MS: u64 = 30_000;

/// Time for the leader's report to reach the coordinators, ms.
const REPORTED_MS: u64 = 700;

/// Time for which a worker hangs, ms: longer than an operation takes.
const HUNG_MS: u64 = 3_500;

/// Time for which workers are down, ms: longer than an operation takes, once they count as inactive.
const DOWN_MS: u64 = 10_000;

pub(crate) fn copies(workers: usize, replication: u32) -> Spec {
    Spec { workers, spares: 0, shards: 1, replication, ..Spec::default() }
}

pub(crate) fn remove(world: &World, at: NodeIndex, worker: NodeIndex) -> Receiver<Result<(), Error>> {
    let id: WorkerId = world.nodes[worker].name.parse().unwrap();
    requests::spawn_on(world, at, move |headless, deadline| async move {
        headless.router().coordinate(RemoveWorker { id }, deadline).await
    })
}

/// Checks that the shard takes writes, whichever workers are left.
pub(crate) fn serves(world: &mut World, at: NodeIndex, value: u64) -> Result<(), Failure> {
    let group = requests::only_shard(world);
    let led = |world: &World| world.leader(group).map(drop).ok_or_else(|| "no leader".to_owned());
    world.until("the shard is led", LED_MS, |_| Ok(()), led)?;
    // The leader may be on a removed worker, whose replica stops without knowing what became of the write.
    let deadline = world.now + LED_MS;
    while let Err(error) = requests::put(world, at, "row", value)? {
        if error.outcome() != Outcome::Unknown || world.now > deadline {
            return Err(Failure::InvariantViolated(format!("a write: {error}")));
        }
    }
    match requests::get(world, at, "row")? {
        Ok(told) if told == value => Ok(()),
        other => Err(Failure::NotLinearizable(format!("{value} was written, and read is {other:?}"))),
    }
}

/// Each of several concurrent operations is judged as if the others had come first.
fn at_once(workers_and_copies: u32, operations: usize) {
    play("removals at once", 2, &copies(workers_and_copies as usize, workers_and_copies), |world, _| {
        let places = world.workers();
        let asker = places[0];
        write(world, asker, "row", 1)?;
        let mut told: Vec<_> =
            places.iter().rev().take(operations).map(|worker| remove(world, asker, *worker)).collect();
        for told in &mut told {
            // The operation may be refused; the remaining workers are what counts.
            let told = wait_for(world, told)?;
            assert!(!matches!(told, Err(Error::Unknown(_))), "{told:?}");
        }
        serves(world, asker, 2)
    });
}

#[test]
fn five_copies_survive_three_removals_at_once() {
    at_once(5, 3);
}

#[test]
fn four_copies_survive_two_removals_at_once() {
    at_once(4, 2);
}

/// A newly elected coordinators' leader has heard from no worker yet. It must not take a worker for alive
/// that has long been dead.
#[test]
fn new_leader_removes_no_worker_before_the_others_are_heard() {
    play("a new leader", 2, &copies(3, 3), |world, _| {
        let [asker, dead, third] = world.workers()[..] else { panic!("three workers") };
        write(world, asker, "row", 1)?;
        world.crash(dead, Crash::Unpowered, FOR_GOOD_MS)?;
        world.ticks(10_000)?;
        let leader = (0..world.spec.coordinators).find(|place| {
            let group = world.nodes[*place]
                .headless()
                .and_then(|headless| headless.host().get(quoring_api::ids::GroupId::COORDINATOR));
            group.is_some_and(|group| group.is_leader())
        });
        let leader =
            leader.ok_or_else(|| Failure::InvariantViolated("the coordinators have no leader".into()))?;
        world.crash(leader, Crash::Killed, FOR_GOOD_MS)?;
        // Repeat until the operation is refused for a known reason; an earlier answer may be that the state
        // is unknown.
        for _ in 0..20 {
            let mut told = remove(world, asker, third);
            match wait_for(world, &mut told)? {
                Ok(()) => {
                    return Err(Failure::InvariantViolated("the second of three copies was removed".into()));
                }
                Err(Error::Refused(_)) => return serves(world, asker, 2),
                Err(_) => {}
            }
        }
        Err(Failure::TimedOut("a verdict".into()))
    });
}

/// A worker that has just died still counts as active. Removing another one now would leave one copy of
/// three.
#[test]
fn no_worker_is_removed_right_after_the_death_of_another() {
    play("a death and a removal", 2, &copies(3, 3), |world, _| {
        let [asker, dead, third] = world.workers()[..] else { panic!("three workers") };
        write(world, asker, "row", 1)?;
        world.crash(dead, Crash::Killed, FOR_GOOD_MS)?;
        let mut told = remove(world, asker, third);
        match wait_for(world, &mut told)? {
            Err(Error::Refused(_)) => serves(world, asker, 2),
            other => Err(Failure::InvariantViolated(format!(
                "right after a death, the removal of another worker is {other:?}"
            ))),
        }
    });
}

/// A ping for a worker may come from any process on its machine: the list then shows the worker as active,
/// though it is dead.
#[test]
fn ping_for_a_dead_worker_is_no_heartbeat() {
    play("a ping", 2, &copies(3, 3), |world, _| {
        let [asker, dead, third] = world.workers()[..] else { panic!("three workers") };
        write(world, asker, "row", 1)?;
        world.crash(dead, Crash::Unpowered, FOR_GOOD_MS)?;
        // Longer than a worker may be silent before it counts as inactive.
        world.ticks(3_000)?;
        let name = world.nodes[dead].name.clone();
        let (id, addr): (WorkerId, String) = (name.parse().unwrap(), format!("{name}:7000"));
        let pinged = requests::run_on(world, asker, move |headless, deadline| async move {
            headless.router().coordinate(Ping { id, addr }, deadline).await
        })?;
        pinged.map_err(|error| Failure::InvariantViolated(format!("a ping: {error}")))?;
        let mut told = remove(world, asker, third);
        match wait_for(world, &mut told)? {
            Err(Error::Refused(_)) => serves(world, asker, 2),
            other => Err(Failure::InvariantViolated(format!(
                "with one of two others alive, the removal is {other:?}"
            ))),
        }
    });
}

/// One of three copies has just died, and another is drained: the map then wants the leader and the dead one.
/// Two voters of which one is dead could commit nothing any more, not even the change that led to them.
#[test]
fn membership_change_without_a_live_majority_is_not_started() {
    play("drained beside a death", 3, &copies(3, 3), |world, _| {
        let group = requests::only_shard(world);
        let leader = leader(world, group)?;
        let others: Vec<NodeIndex> = world.workers().into_iter().filter(|place| *place != leader).collect();
        write(world, leader, "row", 1)?;
        world.crash(others[0], Crash::Killed, FOR_GOOD_MS)?;
        requests::drain(world, leader, others[1], true)?;
        serves(world, leader, 2)
    });
}

/// Waits until the leader of the only shard has such a membership in its log, to the millisecond. Returns the
/// leader.
pub(crate) fn wait_for_members(
    world: &mut World,
    what: &str,
    are_these: impl Fn(&Status) -> bool,
) -> Result<NodeIndex, Failure> {
    let group = requests::only_shard(world);
    for _ in 0..LED_MS {
        world.tick()?;
        if let Some((place, leader)) = world.leader(group)
            && are_these(&leader.status())
        {
            return Ok(place);
        }
    }
    Err(Failure::TimedOut(what.into()))
}

/// Returns the workers that have a copy of the only shard, its leader first, and those that have none.
pub(crate) fn cast(world: &World) -> Result<(Vec<NodeIndex>, Vec<NodeIndex>), Failure> {
    let leader = leader(world, requests::only_shard(world))?;
    let replicas = world.map().and_then(|map| map.shards.into_values().next()).unwrap().replicas;
    let has_copy = |place: &NodeIndex| replicas.contains(&requests::number(world, *place));
    let (mut copies, others): (Vec<_>, _) = world.workers().into_iter().partition(has_copy);
    copies.sort_by_key(|place| *place != leader);
    Ok((copies, others))
}

/// A drained worker is removed when only the shard's leader has the entry that lets it go. If that leader
/// dies, the others still count on the drained worker.
#[test]
fn drained_worker_is_needed_until_its_removal_is_committed() {
    play("a removal and the death of a leader", 2, &one_shard(4), |world, _| {
        let (copies, _) = cast(world)?;
        let (asker, drained) = (copies[0], copies[1]);
        let number = requests::number(world, drained);
        write(world, asker, "row", 1)?;
        requests::drain(world, 0, drained, true)?;
        let leader = wait_for_members(world, "the shard lets it go", |status| {
            !status.voters.contains(&number) && !status.members_committed
        })?;
        let others: Vec<NodeIndex> =
            world.workers().into_iter().filter(|place| ![leader, drained].contains(place)).collect();
        for other in &others {
            world.net.set_cut(leader, *other, true);
            world.net.set_cut(*other, leader, true);
        }
        // The operation may be refused; the remaining workers are what counts.
        let mut told = remove(world, 0, drained);
        let _ = wait_for(world, &mut told)?;
        world.crash(leader, Crash::Unpowered, FOR_GOOD_MS)?;
        serves(world, others[0], 2)
    });
}

/// A shard of two copies gets a third one. Until that is committed, it needs both of the two, and not just
/// two of the three.
#[test]
fn one_of_two_copies_is_needed_until_a_third_one_is_committed() {
    play("a removal beside a new copy", 2, &one_shard(4), |world, _| {
        let (copies, spares) = cast(world)?;
        let number = requests::number(world, spares[0]);
        write(world, copies[0], "row", 1)?;
        let mut told = remove(world, 0, copies[2]);
        wait_for(world, &mut told)?.map_err(|error| Failure::TimedOut(format!("a removal: {error}")))?;
        let leader = wait_for_members(world, "a third copy is to vote", |status| {
            status.joint && status.voters.contains(&number)
        })?;
        let hung = if leader == copies[0] { copies[1] } else { copies[0] };
        world.pause(hung, HUNG_MS);
        world.ticks(REPORTED_MS)?;
        let mut told = remove(world, 0, hung);
        if wait_for(world, &mut told)?.is_ok() {
            // Its operator believes that it may go.
            world.crash(hung, Crash::Killed, FOR_GOOD_MS)?;
        }
        serves(world, leader, 2)
    });
}

/// The only copy of a shard is moving to another worker, which hangs. The map takes the move back, but the
/// shard's leader has already made the other worker a voter, and its last report does not say so.
#[test]
fn voter_of_a_cancelled_move_is_needed_until_it_is_dropped() {
    let spec = Spec { coordinators: 1, ..copies(2, 1) };
    play("a cancelled move", 2, &spec, |world, _| {
        let (copies, others) = cast(world)?;
        let (old, new) = (copies[0], others[0]);
        let number = requests::number(world, new);
        write(world, old, "row", 1)?;
        requests::drain(world, 0, old, true)?;
        wait_for_members(world, "both are to vote", |status| {
            status.joint && status.voters.contains(&number)
        })?;
        world.pause(new, HUNG_MS);
        requests::drain(world, 0, old, false)?;
        requests::drain(world, 0, new, true)?;
        let mut told = remove(world, 0, new);
        if wait_for(world, &mut told)?.is_ok() {
            // Its operator believes that it may go.
            world.crash(new, Crash::Killed, FOR_GOOD_MS)?;
        }
        serves(world, old, 2)
    });
}

/// Two workers and one copy.
pub(crate) fn one_copy_of_two_workers() -> Spec {
    Spec { coordinators: 1, ..copies(2, 1) }
}

/// Waits until the worker with this number leads the only shard, and has begun to take the other voter out.
/// Its map is then confirmed for its term, so it completes the move even if it is cut off.
pub(crate) fn wait_for_last_step(world: &mut World, number: NodeId) -> Result<NodeIndex, Failure> {
    wait_for_members(world, "the new leader takes the old one out", |status| {
        status.joint && status.leader == Some(number)
    })
}

/// Splits the only shard in the map, as a coordinators' leader does that has not heard of the shard's move.
/// Returns the upper half.
pub(crate) fn split_in_the_map(world: &mut World) -> Result<GroupId, Failure> {
    let (epoch, group) = (world.map().expect("it is founded").epoch, requests::only_shard(world));
    let command = encode_plain(&Command::Split { epoch, group, at: Position(1 << 63) }, &[]);
    let reply = requests::run_on(world, 0, move |headless, deadline| async move {
        let coordinators = headless.host().get(GroupId::COORDINATOR).expect("it is the coordinator");
        coordinators.propose(command.into(), deadline).await
    })?;
    match reply.map(|reply| decode_plain(&reply)) {
        Ok(Ok(Reply::Split { shard, .. })) => Ok(shard),
        other => Err(Failure::InvariantViolated(format!("a split: {other:?}"))),
    }
}

/// The only copy of a shard moves to another worker while both are cut off from the coordinators. Their map
/// takes the move back, and splits the shard. The other worker then splits the data, and has the only copy of
/// the upper half, which the map never assigned to it.
#[test]
fn worker_with_the_only_copy_of_a_new_half_is_not_removed() {
    let spec = one_copy_of_two_workers();
    play("a split after a cancelled move", 2, &spec, |world, _| {
        let (copies, others) = cast(world)?;
        let (old, new) = (copies[0], others[0]);
        let (back, number) = (requests::number(world, old), requests::number(world, new));
        let router = world.nodes[old].headless().expect("it is up").router().clone();
        let is_upper =
            |row: &String| router.locate(row).is_some_and(|target| target.position.0 > u64::MAX / 2);
        let upper = (0..100).map(|n| format!("row-{n}")).find(is_upper).expect("half of them are");
        write(world, old, &upper, 1)?;
        requests::drain(world, 0, old, true)?;
        wait_for_last_step(world, number)?;
        let cut = |world: &World, worker: NodeIndex, cut: bool| {
            world.net.set_cut(0, worker, cut);
            world.net.set_cut(worker, 0, cut);
        };
        cut(world, old, true);
        cut(world, new, true);
        requests::drain(world, 0, old, false)?;
        requests::drain(world, 0, new, true)?;
        let is_back = |world: &World| {
            let replicas = world.map().and_then(|map| Some(map.shards.into_values().next()?.replicas));
            if replicas == Some(vec![back]) { Ok(()) } else { Err(format!("{replicas:?}")) }
        };
        world.until("the move is taken back", LED_MS, |_| Ok(()), is_back)?;
        split_in_the_map(world)?;
        wait_for_members(world, "the other one is alone", |status| {
            !status.joint && status.voters == BTreeSet::from([number])
        })?;
        cut(world, old, false);
        wait_for_members(world, "the lower half is back", |status| {
            !status.joint && status.voters == BTreeSet::from([back])
        })?;
        world.ticks(REPORTED_MS)?;
        let mut told = remove(world, 0, new);
        if wait_for(world, &mut told)?.is_ok() {
            return Err(Failure::InvariantViolated("the only copy of the upper half was removed".into()));
        }
        cut(world, new, false);
        world.until("the upper half is led", LED_MS, |_| Ok(()), World::is_healthy)?;
        match requests::get(world, old, &upper)? {
            Ok(1) => Ok(()),
            other => Err(Failure::NotLinearizable(format!("1 was written, and read is {other:?}"))),
        }
    });
}

/// The only copy of a shard is moving to another worker when both go down. The map names only the new worker,
/// but the old one still has all the data. In one case, the coordinators' leader has seen that before; in the
/// other, it is elected afterwards.
fn only_copy_is_needed_while_it_is_down(coordinators: usize) {
    let spec = Spec { coordinators, ..copies(2, 1) };
    play("an unfinished move", 2, &spec, |world, _| {
        let (copies, others) = cast(world)?;
        let (old, new) = (copies[0], others[0]);
        write(world, old, "row", 1)?;
        world.net.set_cut(old, new, true);
        world.net.set_cut(new, old, true);
        requests::drain(world, 0, old, true)?;
        let number = requests::number(world, new);
        let is_planned = |world: &World| {
            let map = world.map().ok_or("no map")?;
            let replicas = map.shards.into_values().next().map(|shard| shard.replicas);
            if replicas == Some(vec![number]) { Ok(()) } else { Err(format!("{replicas:?}")) }
        };
        world.until("the shard is to move", LED_MS, |_| Ok(()), is_planned)?;
        world.ticks(1_000)?;
        for worker in [old, new] {
            world.crash(worker, Crash::Killed, DOWN_MS)?;
        }
        let asker = (coordinators > 1).then(|| leader(world, GroupId::COORDINATOR)).transpose()?;
        if let Some(leader) = asker {
            world.crash(leader, Crash::Killed, FOR_GOOD_MS)?;
        }
        // Longer than a worker may be silent before it counts as inactive, and than an election.
        world.ticks(5_000)?;
        let asker = asker.map_or(0, |lost| (lost + 1) % coordinators);
        let mut told = remove(world, asker, old);
        if let Ok(()) = wait_for(world, &mut told)? {
            return Err(Failure::InvariantViolated("the only copy was removed".into()));
        }
        world.heal()?;
        serves(world, new, 2)
    });
}

#[test]
fn drained_worker_with_the_only_copy_is_not_removed_while_it_is_down() {
    only_copy_is_needed_while_it_is_down(1);
}

#[test]
fn new_leader_knows_that_a_drained_worker_may_have_the_only_copy() {
    only_copy_is_needed_while_it_is_down(3);
}
