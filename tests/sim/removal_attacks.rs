//! Attacks on the rules by which a worker is removed, or replaced under its id: each is the story of a fault
//! that a reviewer has found or looked for.

use std::collections::BTreeSet;

use quoring::cluster::rpc::coordinator::SplitShard;
use quoring_api::ids::{GroupId, NodeId};
use raft_store::Stage;

use super::{
    disk::Crash,
    net::NodeIndex,
    operator::lose,
    requests::{self, wait_for},
    scenario::{FOR_GOOD_MS, compact, leader, one_shard, play, violation, write},
    worker_removal::{
        cast, copies, one_copy_of_two_workers, remove, serves, split_in_the_map, wait_for_last_step,
        wait_for_members,
    },
    world::{Failure, Spec, World},
};

const LED_MS: u64 = 30_000;

fn cut(world: &World, one: NodeIndex, other: NodeIndex, cut: bool) {
    world.net.set_cut(one, other, cut);
    world.net.set_cut(other, one, cut);
}

fn upper_row(world: &World, at: NodeIndex) -> String {
    let router = world.nodes[at].headless().expect("it is up").router().clone();
    let is_upper = |row: &String| router.locate(row).is_some_and(|target| target.position.0 > u64::MAX / 2);
    (0..100).map(|n| format!("row-{n}")).find(is_upper).expect("half of them are")
}

fn split(world: &mut World, group: GroupId) -> Result<GroupId, Failure> {
    let told = requests::run_on(world, 0, move |headless, deadline| async move {
        headless.router().coordinate(SplitShard { group, at: None }, deadline).await
    })?;
    told.map(|(child, _)| child).map_err(|error| violation(format!("a split: {error}")))
}

/// The replicas that the map wants for a group.
fn wanted(world: &World, group: GroupId) -> BTreeSet<NodeId> {
    let shard = world.map().and_then(|map| map.shards.into_values().find(|shard| shard.group == group));
    shard.map_or_else(BTreeSet::new, |shard| shard.replicas.into_iter().collect())
}

/// A worker is to take over a copy, and loses its directory before it has one. It returns under its id with
/// an empty one. Two of three copies, or all three, are alive all the time.
fn replacement_returns_empty(other_is_dead: bool) {
    play("a replacement returns empty", 2, &one_shard(4), |world, _| {
        let (copies, spares) = cast(world)?;
        let (old, new, group) = (copies[1], spares[0], requests::only_shard(world));
        let number = requests::number(world, new);
        write(world, copies[0], "row", 1)?;
        for copy in &copies {
            cut(world, *copy, new, true);
        }
        if other_is_dead {
            world.crash(old, Crash::Killed, FOR_GOOD_MS)?;
        } else {
            requests::drain(world, 0, old, true)?;
        }
        let is_planned = |world: &World| {
            if wanted(world, group).contains(&number) { Ok(()) } else { Err("no".to_owned()) }
        };
        world.until("it is to get a copy", LED_MS, |_| Ok(()), is_planned)?;
        world.ticks(1_000)?;
        lose(new, 500, world)?;
        for copy in &copies {
            cut(world, *copy, new, false);
        }
        let is_whole = |world: &World| {
            let (_, leader) = world.leader(group).ok_or("no leader")?;
            let (status, wanted) = (leader.status(), wanted(world, group));
            let ready =
                world.nodes[new].headless().map(|headless| headless.ready().map_err(|e| e.to_string()));
            let is_whole = status.voters == wanted && !status.joint && !wanted.contains(&number);
            if is_whole && matches!(ready, Some(Ok(()))) {
                Ok(())
            } else {
                Err(format!("wanted {wanted:?}, but {:?}; the new one: {ready:?}", status.voters))
            }
        };
        world.until("it takes part again", 60_000, |_| Ok(()), is_whole)
    });
}

/// A replacement that has lost its directory must be able to join again.
#[test]
fn replacement_of_a_drained_worker_returns_empty() {
    replacement_returns_empty(false);
}

#[test]
fn replacement_of_a_dead_worker_returns_empty() {
    replacement_returns_empty(true);
}

/// The coordinators' leader is cut off from the two others, and not from the workers, which go on sending it
/// their heartbeats. The next leader hears from nobody.
///
/// The workers must leave the deposed coordinator, and find the next leader.
#[test]
fn workers_stay_with_a_deposed_coordinator() {
    let spec = Spec { coordinators: 3, ..one_shard(4) };
    play("a deposed coordinator", 2, &spec, |world, _| {
        let (copies, _) = cast(world)?;
        write(world, copies[0], "row", 1)?;
        let deposed = leader(world, GroupId::COORDINATOR)?;
        let others: Vec<NodeIndex> = (0..3).filter(|place| *place != deposed).collect();
        for other in &others {
            cut(world, deposed, *other, true);
        }
        world.ticks(15_000)?;
        let deadline = world.now + 30_000;
        loop {
            let mut told = remove(world, others[0], copies[2]);
            match wait_for(world, &mut told)? {
                Ok(()) => return serves(world, copies[0], 2),
                Err(error) if world.now > deadline => {
                    return Err(violation(format!("one of three live copies cannot be removed: {error}")));
                }
                Err(_) => world.ticks(500)?,
            }
        }
    });
}

/// A worker with a copy is down while the shard is split, and is replaced in both halves. It returns when the
/// lower half has let it go, and the upper half has not: there it is still one of three voters, but it never
/// had that half. Then another one of the three dies.
#[test]
fn voter_that_never_had_the_new_half() {
    play("a voter without a copy", 2, &one_shard(4), |world, _| {
        let (copies, spares) = cast(world)?;
        let ([dies, away, stays], spare) = (copies[..].try_into().expect("three copies"), spares[0]);
        let group = requests::only_shard(world);
        let upper = upper_row(world, dies);
        let [one, two, three, four] = [dies, away, stays, spare].map(|place| requests::number(world, place));
        world.crash(away, Crash::Killed, FOR_GOOD_MS)?;
        write(world, dies, &upper, 1)?;
        let child = split(world, group)?;
        // The spare gets the lower half as a copy, without the split in its log, and the upper half slowly.
        world.nodes[spare].gate().hold(Stage::Receive, child.0);
        world.ticks(500)?;
        for place in [dies, stays] {
            compact(world, place)?;
        }
        requests::drain(world, 0, away, true)?;
        let voters = |world: &World, group: GroupId| {
            let status = world.leader(group).map(|(_, leader)| leader.status());
            status.filter(|status| !status.joint && status.members_committed).map(|status| status.voters)
        };
        let is_let_go = |world: &World| {
            let told = (voters(world, group), voters(world, child));
            let lower = Some(BTreeSet::from([one, three, four]));
            let upper = Some(BTreeSet::from([one, two, three]));
            if told == (lower, upper) { Ok(()) } else { Err(format!("{told:?}")) }
        };
        world.until("the lower half has let it go", LED_MS, |_| Ok(()), is_let_go)?;
        write(world, dies, &upper, 2)?;
        world.start(away)?;
        world.ticks(5_000)?;
        is_let_go(world).map_err(Failure::TimedOut)?;
        world.crash(dies, Crash::Killed, FOR_GOOD_MS)?;
        world.ticks(1_000)?;
        world.nodes[spare].gate().release_all();
        let led = |world: &World| world.leader(child).map(drop).ok_or_else(|| "no leader".to_owned());
        world.until("the upper half is led", 60_000, |_| Ok(()), led)?;
        match requests::get(world, stays, &upper)? {
            Ok(2) => Ok(()),
            other => Err(Failure::NotLinearizable(format!("2 was written, and read is {other:?}"))),
        }
    });
}

/// Begins to move a copy from the shard's leader to a new worker, and takes that back. Returns the leader,
/// the other member and the new worker. The last two have the map of the move, and get no answer from the
/// coordinator.
fn take_back_a_move(world: &mut World) -> Result<[NodeIndex; 3], Failure> {
    let (copies, others) = cast(world)?;
    let (old, next, new) = (copies[0], copies[1], others[0]);
    let [one, two, three] = [old, next, new].map(|place| requests::number(world, place));
    let group = requests::only_shard(world);
    write(world, old, "row", 1)?;
    cut(world, old, new, true);
    // The leader hears of the move when it is already taken back.
    world.net.set_cut(0, old, true);
    requests::drain(world, 0, old, true)?;
    let knows = |world: &World, place: NodeIndex| {
        let map = world.nodes[place].headless().and_then(|headless| headless.router().map());
        let shard = map.and_then(|map| map.shard(group).map(|(_, shard)| shard.clone()));
        shard.is_some_and(|shard| shard.replicas.contains(&three))
    };
    let is_told = |world: &World| {
        let runs = world.nodes[new].headless().is_some_and(|headless| headless.host().get(group).is_some());
        if runs && knows(world, next) { Ok(()) } else { Err("not yet".to_owned()) }
    };
    world.until("both know of the move", LED_MS, |_| Ok(()), is_told)?;
    // Their heartbeats arrive, the answers do not.
    world.net.set_cut(0, next, true);
    world.net.set_cut(0, new, true);
    world.log_event("the coordinator's answers are lost");
    requests::drain(world, 0, old, false)?;
    requests::drain(world, 0, new, true)?;
    let is_back = |world: &World| {
        let wanted = wanted(world, group);
        if wanted == BTreeSet::from([one, two]) { Ok(()) } else { Err(format!("{wanted:?}")) }
    };
    world.until("the move is taken back", LED_MS, |_| Ok(()), is_back)?;
    world.log_event("the move is taken back");
    // What was on its way to the leader is lost; its next heartbeat gets it the present map.
    world.net.reset(0, old);
    world.net.set_cut(0, old, false);
    Ok([old, next, new])
}

/// A new leader changes no members by a map that the coordinators have not confirmed in its term.
#[test]
fn next_leader_does_not_follow_its_older_map() {
    let spec = Spec { coordinators: 1, ..copies(3, 2) };
    play("an unconfirmed map", 2, &spec, |world, _| {
        let [old, next, new] = take_back_a_move(world)?;
        let [two, three] = [next, new].map(|place| requests::number(world, place));
        let group = requests::only_shard(world);
        cut(world, old, new, false);
        let passed = requests::run_on(world, old, move |headless, _| async move {
            headless.host().get(group).expect("it has a copy").transfer_leadership_to(two).await
        })?;
        world.log_event(format!("the leadership goes on: {passed:?}"));
        let mut has_led = false;
        for _ in 0..2_000 {
            world.tick()?;
            let Some((place, leader)) = world.leader(group) else { continue };
            let status = leader.status();
            has_led |= place == next;
            if status.voters.contains(&three) || status.learners.contains(&three) {
                return Err(violation("a worker whose move was taken back is a member"));
            }
        }
        if has_led { Ok(()) } else { Err(violation("the member with the older map has never led")) }
    });
}

/// A move is taken back, and the shard's leader confirms that the worker is no member. Another member then
/// takes over that has not heard of the new map, and completes the move.
#[test]
fn next_leader_has_an_older_map() {
    let spec = Spec { coordinators: 1, ..copies(3, 2) };
    play("the next leader's map", 2, &spec, |world, _| {
        let [old, next, new] = take_back_a_move(world)?;
        let [two, three] = [next, new].map(|place| requests::number(world, place));
        let group = requests::only_shard(world);
        let mut told = remove(world, 0, new);
        let told = wait_for(world, &mut told)?;
        world.log_event(format!("the removal: {told:?}"));
        cut(world, old, new, false);
        if told.is_ok() {
            let passed = requests::run_on(world, old, move |headless, _| async move {
                let group = headless.host().get(group).expect("it has a copy");
                group.transfer_leadership_to(two).await
            })?;
            world.log_event(format!("the leadership goes on: {passed:?}"));
            let moved = BTreeSet::from([two, three]);
            for _ in 0..4_000 {
                world.tick()?;
                let status = world.leader(group).map(|(_, leader)| leader.status());
                if status.is_some_and(|status| status.voters == moved && !status.joint) {
                    world.log_event("the next leader has completed the move");
                    break;
                }
            }
            // Its operator believes that it may go.
            world.crash(new, Crash::Killed, FOR_GOOD_MS)?;
        }
        world.net.set_cut(0, next, false);
        world.net.set_cut(0, new, false);
        let deadline = world.now + 60_000;
        while let Err(error) = requests::put(world, old, "row", 2)? {
            if world.now > deadline {
                return Err(violation(format!("a shard with two live copies takes no writes: {error}")));
            }
            world.ticks(200)?;
        }
        serves(world, old, 3)
    });
}

/// The story of `worker_with_the_only_copy_of_a_new_half_is_not_removed`, up to the moment at which one
/// worker has the only copy of the upper half, which the map assigns to the other one. It is still cut off
/// from the coordinator.
struct NewHalf {
    old: NodeIndex,
    new: NodeIndex,
    number: NodeId,
    upper: String,
    child: GroupId,
}

fn only_copy_of_a_new_half(world: &mut World) -> Result<NewHalf, Failure> {
    let old = leader(world, requests::only_shard(world))?;
    let is_other = |place: &NodeIndex| *place != old && world.nodes[*place].is_up();
    let new = world.workers().into_iter().find(is_other).expect("two workers");
    let (back, number) = (requests::number(world, old), requests::number(world, new));
    let group = requests::only_shard(world);
    let upper = upper_row(world, old);
    write(world, old, &upper, 1)?;
    requests::drain(world, 0, old, true)?;
    wait_for_last_step(world, number)?;
    cut(world, 0, old, true);
    cut(world, 0, new, true);
    requests::drain(world, 0, old, false)?;
    requests::drain(world, 0, new, true)?;
    let is_back = |world: &World| {
        let wanted = wanted(world, group);
        if wanted == BTreeSet::from([back]) { Ok(()) } else { Err(format!("{wanted:?}")) }
    };
    world.until("the move is taken back", LED_MS, |_| Ok(()), is_back)?;
    let child = split_in_the_map(world)?;
    wait_for_members(world, "the other one is alone", |status| {
        !status.joint && status.voters == BTreeSet::from([number])
    })?;
    cut(world, 0, old, false);
    wait_for_members(world, "the lower half is back", |status| {
        !status.joint && status.voters == BTreeSet::from([back])
    })?;
    world.ticks(1_000)?;
    Ok(NewHalf { old, new, number, upper, child })
}

/// A process with an empty directory appears under the id of the worker with the only copy. The old directory
/// may still exist elsewhere, so it must not be given up.
fn returns_empty_with_the_only_copy(is_initialized: bool) {
    let spec = one_copy_of_two_workers();
    play("the only copy of a half, and an empty directory", 2, &spec, |world, _| {
        let half = only_copy_of_a_new_half(world)?;
        let child = half.child;
        if is_initialized {
            world.nodes[half.old].gate().hold(Stage::Receive, child.0);
            cut(world, 0, half.new, false);
            let is_known = |world: &World| {
                let shard = world.map().and_then(|map| map.shard(child).map(|(_, shard)| shard.clone()));
                match shard {
                    Some(shard) if shard.initialized => Ok(()),
                    other => Err(format!("{other:?}")),
                }
            };
            world.until("the half is known to have a leader", LED_MS, |_| Ok(()), is_known)?;
        }
        lose(half.new, 500, world)?;
        cut(world, 0, half.new, false);
        if is_initialized {
            // The next incarnation has heard from nobody.
            world.crash(0, Crash::Killed, 100)?;
        }
        for _ in 0..20_000 {
            world.tick()?;
            if world.map().is_some_and(|map| !map.workers.contains_key(&half.number)) {
                return Err(violation("the directory with the only copy was given up"));
            }
        }
        Ok(())
    });
}

#[test]
fn only_copy_of_an_unknown_half_returns_empty() {
    returns_empty_with_the_only_copy(false);
}

#[test]
fn only_copy_of_a_known_half_returns_empty() {
    returns_empty_with_the_only_copy(true);
}

/// The worker to which the map assigns the upper half is lost for longer than `replace_after`, while another
/// one has the only copy. The half must not be created anew on a third one.
#[test]
fn new_half_is_not_recreated() {
    let spec = Spec { spares: 1, ..one_copy_of_two_workers() };
    play("a half is not recreated", 2, &spec, |world, _| {
        let half = only_copy_of_a_new_half(world)?;
        let third = world.nodes.len() - 1;
        world.start(third)?;
        world.ticks(2_000)?;
        world.crash(half.old, Crash::Killed, 15_000)?;
        world.ticks(15_500)?;
        cut(world, 0, half.new, false);
        world.until("all is well", 60_000, |_| Ok(()), World::is_healthy)?;
        match requests::get(world, half.old, &half.upper)? {
            Ok(1) => Ok(()),
            other => Err(Failure::NotLinearizable(format!("1 was written, and read is {other:?}"))),
        }
    });
}
