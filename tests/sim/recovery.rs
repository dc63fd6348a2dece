//! Majorities that are lost for good, at awkward moments, and the dead that return after all.

use quoring::cluster::rpc::coordinator::SplitShard;
use quoring_api::{
    error::Error,
    ids::{GroupId, NodeId, Position},
};
use quoring_core::coordinator::recovery::plan::{RecoveryPlan, Request};
use rand::RngExt;

use super::{
    clients::{Clients, Reads},
    coordinator_changes::request_until_accepted,
    disk::Crash,
    invariants::Invariants,
    merger::{frozen, request_merge},
    net::NodeIndex,
    requests::{self, number, only_shard, spawn_on},
    rng,
    scenario::{FOR_GOOD_MS, finish, leader, one_shard, play, play_cases, violation, write},
    split_copies::is_split,
    world::{Failure, Spec, World},
};

/// Time for a recovery, and for whatever else is waited for, ms.
pub(crate) const WITHIN_MS: u64 = 70_000;

/// Number of rows; each quarter of the ring has some.
const ROWS: usize = 16;

fn write_rows(world: &mut World, at: NodeIndex, value: u64) -> Result<(), Failure> {
    (0..ROWS).try_for_each(|row| write(world, at, &format!("kept-{row}"), value))
}

/// Ticks until the very millisecond in which a condition holds.
pub(crate) fn until(world: &mut World, what: &str, holds: impl Fn(&World) -> bool) -> Result<(), Failure> {
    for _ in 0..WITHIN_MS {
        if holds(world) {
            return Ok(());
        }
        world.tick()?;
    }
    Err(Failure::TimedOut(what.into()))
}

/// Ends nodes for good. Returns the request that abandons them.
pub(crate) fn kill(world: &mut World, places: &[NodeIndex], crash: Crash) -> Result<Request, Failure> {
    let give_up = Some(places.iter().map(|place| number(world, *place)).collect());
    places.iter().try_for_each(|place| world.crash(*place, crash, FOR_GOOD_MS))?;
    // What only they have applied is lost. The survivors are compared from their first entries on.
    world.invariants = Invariants::default();
    Ok(Request { give_up, ..Request::default() })
}

/// Runs a recovery for at most `ms`, once the node has its map.
pub(crate) fn attempt(
    world: &mut World,
    at: NodeIndex,
    request: &Request,
    ms: u64,
) -> Result<Option<Result<RecoveryPlan, Error>>, Failure> {
    until(world, "it runs", |world| {
        world.nodes[at].headless().is_some_and(|node| !node.host().all().is_empty())
    })?;
    let request = request.clone();
    let mut answer = spawn_on(world, at, |node, _| async move { node.recover(request).await });
    for _ in 0..ms {
        world.tick()?;
        if let Ok(answer) = answer.try_recv() {
            return Ok(Some(answer));
        }
    }
    Ok(None)
}

pub(crate) fn recover(world: &mut World, at: NodeIndex, request: &Request) -> Result<RecoveryPlan, Failure> {
    attempt(world, at, request, WITHIN_MS)?.ok_or_else(|| violation("no answer"))?.map_err(violation)
}

/// Checks that every shard regains its copies, has the rows, and serves linearizably.
fn goes_on(world: &mut World, at: NodeIndex, copies: usize, value: u64) -> Result<(), Failure> {
    let is_whole = |world: &World| {
        let voters = |group| world.leader(group).map(|(_, leader)| leader.status().committed_voters.len());
        let map = world.map().ok_or("no map")?;
        match map.shards.values().find(|shard| voters(shard.group) != Some(copies)) {
            Some(shard) => Err(format!("{shard:?} has {:?} voters", voters(shard.group))),
            None => world.replicas_agree(),
        }
    };
    world.until("the shards regain their copies", WITHIN_MS, |_| Ok(()), is_whole)?;
    for row in 0..ROWS {
        let read = requests::get(world, at, &format!("kept-{row}"))?;
        if read != Ok(value) {
            return Err(violation(format!("row {row} is {read:?}, not {value}")));
        }
    }
    let mut clients = Clients::new(world.now, 4, 4, Reads::Linearizable);
    for _ in 0..300 {
        world.tick()?;
        clients.step(world)?;
    }
    finish(world, &mut clients)?;
    write_rows(world, at, value + 1)
}

pub(crate) fn cut(world: &World, these: &[NodeIndex], those: &[NodeIndex]) {
    for (one, other) in these.iter().flat_map(|one| those.iter().map(move |other| (*one, *other))) {
        world.net.set_cut(one, other, true);
        world.net.set_cut(other, one, true);
    }
}

fn until_fenced(world: &mut World, places: &[NodeIndex]) -> Result<(), Failure> {
    until(world, "the dead know that they were given up", |world| {
        places.iter().map(|place| world.nodes[*place].headless().unwrap()).all(|node| {
            node.host().all().is_empty() && node.ready().is_err_and(|why| why.contains("given up"))
        })
    })
}

fn split(world: &mut World, at: NodeIndex, group: GroupId, quarters: u64) -> Result<(), Failure> {
    request_until_accepted(world, at, "a split", move |node, deadline| async move {
        node.router().coordinate(SplitShard { group, at: Some(Position(quarters << 62)) }, deadline).await
    })
}

/// The survivor runs the recovery, and loses its power again and again, each time a little later.
#[test]
fn an_interrupted_recovery_is_run_again() {
    let spec = Spec { both_roles: true, workers: 0, spares: 2, shards: 2, ..Spec::default() };
    play("interrupted", 2, &spec, |world, seed| {
        write_rows(world, 0, 1)?;
        world.ticks(500)?;
        let shards = kill(world, &[1, 2], Crash::Killed)?;
        let mut rng = rng(seed, "interruptions", 0);
        for request in [Request { coordinators: true, ..shards.clone() }, shards] {
            for round in 0.. {
                // A survey waits three seconds for nodes that are not abandoned yet.
                let store = world.nodes[0].headless().unwrap().host().store().clone();
                let waits_ms = if store.meta("given_up").unwrap().is_none() { 3_000 } else { 0 };
                drop(store);
                match attempt(world, 0, &request, waits_ms + round * 50 + rng.random_range(1..15))? {
                    Some(Ok(_)) => break,
                    Some(Err(Error::Refused(why))) if why.contains("nothing to recover") => break,
                    Some(Err(error)) => return Err(violation(error)),
                    None => world.crash(0, Crash::Unpowered, 0).and_then(|()| world.start(0))?,
                }
                if !request.coordinators {
                    until(world, "a leader", |world| world.leader(GroupId::COORDINATOR).is_some())?;
                }
            }
        }
        (1..5).try_for_each(|place| world.start(place))?;
        until_fenced(world, &[1, 2])?;
        goes_on(world, 0, 3, 1)
    });
}

/// Behind a partition the others are alive. Nothing can stop them there, but they never touch the survivor.
#[test]
fn a_majority_that_was_only_cut_off_stops_at_the_first_contact() {
    let spec = Spec { both_roles: true, workers: 1, spares: 0, shards: 1, replication: 4, ..Spec::default() };
    play("cut off", 1, &spec, |world, _| {
        write_rows(world, 0, 1)?;
        world.ticks(500)?;
        let shards = Request { give_up: Some([NodeId(2), NodeId(3)].into()), ..Request::default() };
        let coordinators = Request { coordinators: true, ..shards.clone() };
        cut(world, &[0], &[1, 2]);
        match attempt(world, 0, &coordinators, WITHIN_MS)? {
            Some(Err(Error::Refused(why))) if why.contains("is alive") => {}
            other => return Err(violation(format!("the worker reaches them, but: {other:?}"))),
        }
        cut(world, &[3], &[1, 2]);
        world.invariants = Invariants::default();
        world.invariants.exempt = vec![1, 2];
        recover(world, 0, &coordinators)?;
        recover(world, 0, &shards)?;
        write_rows(world, 0, 2)?;
        world.net.heal();
        until_fenced(world, &[1, 2])?;
        // They remember it where no survivor can tell them.
        cut(world, &[0, 3], &[1, 2]);
        for place in [1, 2] {
            world.ticks(200)?;
            world.crash(place, Crash::Unpowered, 0).and_then(|()| world.start(place))?;
        }
        world.ticks(2_000)?;
        until_fenced(world, &[1, 2])?;
        goes_on(world, 0, 2, 2)
    });
}

/// The survivor that is ahead is the leader with even seeds, and a follower with odd ones.
#[test]
fn the_survivor_that_is_ahead_is_kept() {
    play_cases("survivors differ", 2, &Spec { replication: 5, ..one_shard(5) }, |world, seed| {
        let (leads, mut workers) = (leader(world, only_shard(world))?, world.workers());
        workers.sort_by_key(|place| *place != leads);
        let (behind, ahead) = (workers.remove(4), workers.remove(seed as usize % 2));
        write_rows(world, leads, 1)?;
        world.crash(behind, Crash::Killed, FOR_GOOD_MS)?;
        write_rows(world, leads, 2)?;
        world.ticks(200)?;
        let request = kill(world, &workers, Crash::Unpowered)?;
        world.start(behind)?;
        let plan = recover(world, behind, &request)?;
        if plan.groups[0].keep != Some(number(world, ahead)) {
            return Err(violation(format!("{plan:?}")));
        }
        goes_on(world, behind, 2, 2)
    });
}

/// Only the worker that a replica moves to survives: as a learner with even seeds, else in a joint
/// membership.
#[test]
fn a_shard_is_recovered_in_the_middle_of_a_move() {
    play_cases("during a move", 2, &Spec { spares: 1, ..one_shard(3) }, |world, seed| {
        let shard = only_shard(world);
        write_rows(world, 1, 1)?;
        world.start(4)?;
        until(world, "it joins", |world| world.map().is_some_and(|map| map.workers.len() == 4))?;
        requests::drain(world, 0, 3, true)?;
        until(world, "the move is under way", |world| {
            let status = world.nodes[4].headless().unwrap().host().get(shard).map(|group| group.status());
            status
                .is_some_and(|status| if seed % 2 == 0 { !status.learners.is_empty() } else { status.joint })
        })?;
        let request = kill(world, &[1, 2, 3], Crash::Unpowered)?;
        recover(world, 0, &request)?;
        goes_on(world, 0, 1, 1)
    });
}

#[test]
fn a_survivor_that_has_missed_splits_has_the_data_of_all_parts() {
    play("missed splits", 1, &Spec { spares: 1, ..one_shard(3) }, |world, _| {
        let shard = only_shard(world);
        write_rows(world, 1, 1)?;
        world.ticks(500)?;
        world.crash(3, Crash::Killed, FOR_GOOD_MS)?;
        for (group, quarters) in [(shard, 2), (shard, 1), (GroupId(shard.0 + 1), 3)] {
            split(world, 0, group, quarters)?;
            world.ticks(1_000)?;
        }
        write_rows(world, 1, 2)?;
        let request = kill(world, &[1, 2], Crash::Killed)?;
        world.start(3).and_then(|()| world.start(4))?;
        recover(world, 0, &Request { shards: [GroupId(shard.0 + 3)].into(), ..request })?;
        goes_on(world, 0, 2, 1)
    });
}

#[test]
fn a_split_that_no_surviving_map_has_is_found() {
    play("a lost split", 2, &Spec { coordinators: 3, ..one_shard(3) }, |world, _| {
        world.ticks(2_000)?;
        let shard = only_shard(world);
        let (decides, leads) = (leader(world, GroupId::COORDINATOR)?, leader(world, shard)?);
        let (coordinator, worker) = ((decides + 1) % 3, 3 + (leads + 1) % 3);
        write_rows(world, leads, 1)?;
        world.crash(coordinator, Crash::Killed, FOR_GOOD_MS)?;
        let dead: Vec<_> = (0..6).filter(|place| ![coordinator, worker].contains(place)).collect();
        cut(world, &[worker], &dead[..2]);
        split(world, decides, shard, 2)?;
        until(world, "the survivor has split", |world| is_split(world, worker, shard))?;
        let request = kill(world, &dead, Crash::Unpowered)?;
        assert_eq!(world.map().unwrap().shards.len(), 1, "the map has survived");
        world.start(coordinator)?;
        recover(world, worker, &Request { coordinators: true, ..request.clone() })?;
        recover(world, worker, &request)?;
        goes_on(world, worker, 1, 1)
    });
}

/// The survivor forks the part with its old members. One of them is alive, and has left the shard.
#[test]
fn a_former_member_is_no_vote_for_a_part() {
    play("a former member", 1, &Spec { spares: 2, ..one_shard(3) }, |world, _| {
        let shard = only_shard(world);
        write_rows(world, 1, 1)?;
        world.ticks(500)?;
        world.crash(3, Crash::Killed, FOR_GOOD_MS)?;
        world.start(4).and_then(|()| world.start(5))?;
        world.ticks(15_000)?;
        requests::drain(world, 0, 2, true)?;
        until(world, "it has left", |world| world.nodes[2].headless().unwrap().host().get(shard).is_none())?;
        world.ticks(3_000)?;
        split(world, 0, shard, 2)?;
        world.ticks(2_000)?;
        let request = kill(world, &[1, 4, 5], Crash::Killed)?;
        world.start(3)?;
        recover(world, 0, &request)?;
        write_rows(world, 0, 2)
    });
}

#[test]
fn a_second_run_for_a_named_shard_finishes_its_parts() {
    play("named again", 1, &one_shard(3), |world, _| {
        let shard = only_shard(world);
        write_rows(world, 1, 1)?;
        world.ticks(500)?;
        world.crash(3, Crash::Killed, FOR_GOOD_MS)?;
        split(world, 0, shard, 2)?;
        world.ticks(1_000)?;
        let request = Request { shards: [shard].into(), ..kill(world, &[1, 2], Crash::Killed)? };
        world.start(3)?;
        let first = request.clone();
        let _answer = spawn_on(world, 0, |node, _| async move { node.recover(first).await });
        world.ticks(1_000)?;
        until(world, "the parent is forced", |world| is_split(world, 3, shard))?;
        world.crash(0, Crash::Killed, 0).and_then(|()| world.start(0))?;
        world.ticks(5_000)?;
        recover(world, 0, &request)?;
        goes_on(world, 0, 1, 1)
    });
}

/// The majorities of the coordinators and of all shards are lost while two shards are frozen, or just merged.
///
/// This also needs an idle leader to learn that its slowest follower has the last entry.
#[test]
fn a_merge_is_recovered_before_and_after_its_commit() {
    let spec = Spec { both_roles: true, workers: 0, spares: 2, shards: 2, ..Spec::default() };
    for is_committed in [false, true] {
        play("merge", 1, &spec, |world, _| {
            write_rows(world, 0, 1)?;
            world.ticks(1_000)?;
            drop(request_merge(world, 0, only_shard(world)));
            until(world, "the survivor has reached the step", |world| {
                let map = world.nodes[0].headless().unwrap().router().map().unwrap();
                if is_committed { map.shards.len() == 1 } else { !frozen(world).is_empty() }
            })?;
            let shards = kill(world, &[1, 2], Crash::Killed)?;
            recover(world, 0, &Request { coordinators: true, ..shards.clone() })?;
            recover(world, 0, &shards)?;
            (3..5).try_for_each(|place| world.start(place))?;
            goes_on(world, 0, 3, 1)
        });
    }
}

/// Writes a row at the only worker that `knows` of a merge, and stops it. Then recovers the coordinators from
/// a `stale` one. That worker starts again as soon as the recovery asks for it, or is done.
fn keeps_the_merge(
    world: &mut World,
    stale: NodeIndex,
    knows: NodeIndex,
    at: NodeIndex,
    row: &str,
) -> Result<(), Failure> {
    write(world, knows, row, 2)?;
    world.ticks(50)?;
    let merged = world.map().unwrap().shards.len();
    world.crash(knows, Crash::Killed, FOR_GOOD_MS)?;
    let dead = [(stale + 1) % 3, (stale + 2) % 3];
    let request = Request { coordinators: true, ..kill(world, &dead, Crash::Killed)? };
    world.net.heal();
    cut(world, &dead, &world.workers());
    world.start(stale)?;
    assert_eq!(world.map().unwrap().shards.len(), merged + 1, "the map has survived");
    let answer = attempt(world, at, &request, WITHIN_MS)?;
    world.start(knows)?;
    match answer {
        Some(Ok(_)) => {}
        Some(Err(Error::Refused(why))) if why.contains("merge") => drop(recover(world, at, &request)?),
        other => return Err(violation(format!("{other:?}"))),
    }
    world.ticks(5_000)?;
    match requests::get(world, at, row)? {
        Ok(2) => Ok(()),
        read => Err(violation(format!("2 was acknowledged, but the row is {read:?}"))),
    }
}

/// No shard ever loses its majority.
#[test]
fn a_merge_that_only_the_leader_of_its_target_knows_is_kept() {
    play("a lost merge", 1, &Spec { coordinators: 3, shards: 2, ..one_shard(3) }, |world, _| {
        write(world, 3, "row", 1)?;
        world.ticks(4_000)?;
        let decides = leader(world, GroupId::COORDINATOR)?;
        let stale = (decides + 1) % 3;
        world.crash(stale, Crash::Killed, FOR_GOOD_MS)?;
        let mut answer = request_merge(world, decides, only_shard(world));
        until(world, "a shard is frozen", |world| !frozen(world).is_empty())?;
        let knows = leader(world, GroupId(3))?;
        let others: Vec<NodeIndex> = (3..6).filter(|place| *place != knows).collect();
        cut(world, &others, &[0, 1, 2]);
        requests::wait_for(world, &mut answer)?.map_err(violation)?;
        keeps_the_merge(world, stale, knows, others[0], "row")
    });
}

/// No survivor has a replica of the target.
#[test]
fn a_merge_on_a_silent_worker_is_kept() {
    let spec = Spec { coordinators: 3, replication: 1, shards: 6, ..one_shard(2) };
    play("a silent merge", 1, &spec, |world, _| {
        world.ticks(4_000)?;
        let map = world.map().unwrap();
        let shards: Vec<_> = map.shards.values().collect();
        let apart = shards.windows(2).find(|pair| pair[0].replicas != pair[1].replicas).unwrap();
        let (lower, upper) = (apart[0].group, apart[1].group);
        let (knows, other) = (leader(world, lower)?, leader(world, upper)?);
        let row = {
            let router = world.nodes[other].headless().unwrap().router();
            (0..99).map(|row| row.to_string()).find(|row| router.locate(row).unwrap().group == upper).unwrap()
        };
        write(world, other, &row, 1)?;
        let decides = leader(world, GroupId::COORDINATOR)?;
        let stale = (decides + 1) % 3;
        world.crash(stale, Crash::Killed, FOR_GOOD_MS)?;
        let mut answer = request_merge(world, decides, lower);
        until(world, "both are frozen", |world| frozen(world).len() == 2)?;
        cut(world, &[other], &[0, 1, 2]);
        requests::wait_for(world, &mut answer)?.map_err(violation)?;
        cut(world, &[other], &[knows]);
        until(world, "the target has the map", |world| {
            world.nodes[knows].headless().unwrap().router().locate(&row).unwrap().group != upper
        })?;
        keeps_the_merge(world, stale, knows, other, &row)
    });
}
