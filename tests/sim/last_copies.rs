//! Changes of members, and wipes after them, while copies are damaged or maps are old.

use std::fs;

use quoring::cluster::rpc::coordinator::SplitShard;
use quoring_api::ids::GroupId;

use super::{
    disk::Crash,
    net::NodeIndex,
    recovery::{cut, until},
    replication::{has_copies, request_replication},
    requests::{self, number, only_shard},
    rng,
    run::HEAL_MS,
    scenario::{FOR_GOOD_MS, compact_all, leader, one_shard, play, play_cases, violation, write},
    witnesses::Witnesses,
    world::{Failure, Spec, World},
};

/// Time for which the nodes are watched for a wrong step, ms.
const WATCH_MS: u64 = 6_000;

pub(crate) fn has_replica(world: &World, place: NodeIndex, shard: GroupId) -> bool {
    world.nodes[place].headless().is_some_and(|node| node.host().store().groups().contains(&shard.0))
}

/// Requests a replication, and ticks until the newest map has it for the only shard. Returns its workers.
fn plan_replicas(world: &mut World, replication: u32) -> Result<Vec<NodeIndex>, Failure> {
    let mut rng = rng(0, "orders", 0);
    let numbers: Vec<_> = world.workers().into_iter().map(|place| (number(world, place), place)).collect();
    loop {
        let replicas = world.map().unwrap().shards.into_values().next().unwrap().replicas;
        if replicas.len() == replication as usize {
            return Ok(numbers
                .iter()
                .filter(|(id, _)| replicas.contains(id))
                .map(|(_, place)| *place)
                .collect());
        }
        world.tick()?;
        request_replication(world, replication, &mut rng);
    }
}

fn until_one_whole_copy(world: &mut World, witnesses: &mut Witnesses) -> Result<(), Failure> {
    world.until(
        "the shard has one whole copy",
        HEAL_MS,
        |_| Ok(()),
        |world| {
            has_copies(world, 1)
                .and_then(|()| world.replicas_agree())
                .and_then(|()| witnesses.are_replicated(world))
        },
    )
}

/// The copy that stays has a bad block, and has not noticed it.
#[test]
fn lowering_the_replication_keeps_the_last_whole_copy() {
    play("lowered onto a bad block", 2, &one_shard(3), |world, seed| {
        let mut witnesses = Witnesses::write(world, seed)?;
        let stays = plan_replicas(world, 1)?[0];
        let copy = witnesses.any_copy(world, stays).ok_or_else(|| violation("no copy to damage"))?;
        witnesses.flip(&copy);
        for _ in 0..WATCH_MS {
            world.tick()?;
            witnesses.step(world)?;
        }
        // It is rebuilt from a former replica, which is wiped then.
        until_one_whole_copy(world, &mut witnesses)
    });
}

/// A follower has missed a split, and the parent's snapshot lacks the upper half. The other copies of that
/// half have one bad block.
#[test]
fn a_snapshot_after_a_split_removes_no_last_copy() {
    play("a snapshot without the child", 1, &one_shard(3), |world, seed| {
        let (mut witnesses, shard) = (Witnesses::write(world, seed)?, only_shard(world));
        witnesses.are_replicated(world).map_err(violation)?;
        let led_at = leader(world, shard)?;
        let behind = world.workers().into_iter().find(|place| *place != led_at).unwrap();
        let others: Vec<_> = world.workers().into_iter().filter(|place| *place != behind).collect();
        world.crash(behind, Crash::Killed, FOR_GOOD_MS)?;
        let split = requests::run_on(world, 0, move |node, deadline| async move {
            node.router().coordinate(SplitShard { group: shard, at: None }, deadline).await
        })?;
        let (child, _) = split.map_err(violation)?;
        until(world, "the child has a leader", |world| world.leader(child).is_some())?;
        for round in 0..3 {
            (0..8).try_for_each(|row| write(world, 0, &format!("row-{row}"), round))?;
            compact_all(world, &others)?;
        }
        for place in others {
            let copy = witnesses.last_copy(world, place).ok_or_else(|| violation("no copy to damage"))?;
            // The node runs on, and may have the block in its cache, where it is still whole.
            witnesses.flip(&copy);
        }
        world.start(behind)?;
        for _ in 0..WATCH_MS {
            world.tick()?;
            witnesses.step(world)?;
        }
        witnesses.mend(world);
        world.until(
            "all copies are whole",
            HEAL_MS,
            |_| Ok(()),
            |world| world.replicas_agree().and_then(|()| witnesses.are_replicated(world)),
        )
    });
}

/// The replica that is to stay crashes, and returns with a state that does not open: at once with odd seeds,
/// and as the only voter with even ones.
#[test]
fn a_replica_without_a_state_is_rebuilt_from_outgoing_ones() {
    play_cases("lowered onto a broken state", 2, &one_shard(3), |world, seed| {
        let (mut witnesses, shard) = (Witnesses::write(world, seed)?, only_shard(world));
        let stays = plan_replicas(world, 1)?[0];
        if seed % 2 == 0 {
            until(world, "it is the only voter", |world| {
                world.leader(shard).is_some_and(|(_, group)| group.status().committed_voters.len() == 1)
            })?;
        }
        world.crash(stays, Crash::Killed, 200)?;
        fs::write(world.nodes[stays].disk.dir().join("data/CURRENT"), "rot").unwrap();
        until_one_whole_copy(world, &mut witnesses)?;
        write(world, 0, "row", 1)
    });
}

/// Three of four voters know of a bad block, and the fourth is lost; with even seeds, only its log is. None
/// of the three can be spared for a repair while the old fourth is a voter.
#[test]
fn a_lost_voter_is_dropped_if_the_repairs_wait_for_that() {
    play_cases("three damaged voters of four", 2, &Spec { replication: 4, ..one_shard(4) }, |world, seed| {
        let mut witnesses = Witnesses::write(world, seed)?;
        let mut damaged = world.workers();
        let lost = damaged.pop().unwrap();
        world.crash(lost, Crash::Killed, FOR_GOOD_MS)?;
        for place in &damaged {
            world.crash(*place, Crash::Killed, 20)?;
            fs::write(world.nodes[*place].disk.dir().join("ROTTEN"), "Corruption: in 000009.sst").unwrap();
        }
        world.ticks(WATCH_MS)?;
        let is_damaged =
            |world: &World, place: &NodeIndex| world.nodes[*place].disk.dir().join("ROTTEN").exists();
        assert!(damaged.iter().all(|place| is_damaged(world, place)));
        if seed % 2 == 0 {
            fs::write(world.nodes[lost].disk.dir().join("log/CURRENT"), "rot").unwrap();
            world.start(lost)?;
        }
        let mut rng = rng(seed, "orders", 0);
        let step = |world: &mut World| {
            request_replication(world, 3, &mut rng);
            witnesses.step(world)
        };
        world.until("all three are rebuilt", HEAL_MS, step, |world| {
            damaged
                .iter()
                .find(|place| is_damaged(world, place))
                .map_or(Ok(()), |place| Err(format!("not {place}")))
        })?;
        write(world, 0, "row", 1)
    });
}

/// A worker hears only its shard's other voters, so it follows the change of members, but has no new map.
/// Then it leads.
#[test]
fn a_leader_with_an_old_map_undoes_no_removal() {
    play("an old map", 2, &one_shard(4), |world, _| {
        world.ticks(3_000)?;
        let shard = only_shard(world);
        let leads = leader(world, shard)?;
        let (mut voters, spare): (Vec<NodeIndex>, Vec<NodeIndex>) =
            world.workers().into_iter().partition(|place| has_replica(world, *place, shard));
        voters.retain(|place| *place != leads);
        let (stale, drained) = (voters[0], voters[1]);
        let (removed, old_map) = (number(world, drained), world.map().unwrap().epoch);
        world.crash(stale, Crash::Killed, FOR_GOOD_MS)?;
        requests::drain(world, 0, drained, true)?;
        until(world, "the member is removed", |world| {
            world.leader(shard).is_some_and(|(_, group)| {
                let status = group.status();
                !status.voters.contains(&removed) && status.learners.is_empty() && status.members_committed
            })
        })?;
        cut(world, &[stale], &[0, spare[0], drained]);
        world.start(stale)?;
        let epoch = |world: &World| *world.nodes[stale].headless().unwrap().router().epochs().borrow();
        let to = number_after_start(world, stale)?;
        for _ in 0..WATCH_MS {
            world.tick()?;
            let Some((place, group)) = world.leader(shard) else { continue };
            if group.members().contains_key(&removed) {
                return Err(violation("the removed worker is a member again"));
            }
            if place == leads && epoch(world) == old_map && world.now.is_multiple_of(20) {
                drop(requests::spawn_on(world, place, move |_, _| async move {
                    group.transfer_leadership_to(to).await
                }));
            }
        }
        Ok(())
    });
}

fn number_after_start(world: &mut World, place: NodeIndex) -> Result<quoring_api::ids::NodeId, Failure> {
    world.tick()?;
    Ok(number(world, place))
}
