//! A split that only silent workers know of when the coordinators are recovered, and a new one of the same
//! shard.

use quoring::cluster::rpc::{self, coordinator::SplitShard};
use quoring_api::ids::{GroupId, Position};
use quoring_core::coordinator::{command::Command, recovery::plan::Request};

use super::{
    coordinator_changes::request_until_accepted,
    disk::Crash,
    recovery::{cut, kill, recover, until},
    requests::{self, only_shard, run_on},
    run::HEAL_MS,
    scenario::{FOR_GOOD_MS, leader, one_shard, play, violation, write},
    split_copies::is_split,
    world::{Spec, World},
};

const ROWS: usize = 24;

/// The lost split is in the middle of the ring. The new one is below it, at it, above it, or not made.
#[test]
fn no_later_split_strands_the_part_of_a_lost_one() {
    for quarters in [Some(1_u64), Some(2), Some(3), None] {
        play("a lost split, and a new one", 1, &Spec { coordinators: 3, ..one_shard(3) }, |world, _| {
            world.ticks(2_000)?;
            let (shard, decides) = (only_shard(world), leader(world, GroupId::COORDINATOR)?);
            let (kept, workers) = ((decides + 1) % 3, world.workers());
            world.crash(kept, Crash::Killed, FOR_GOOD_MS)?;
            request_until_accepted(world, decides, "a split", move |node, deadline| async move {
                node.router()
                    .coordinate(SplitShard { group: shard, at: Some(Position(2 << 62)) }, deadline)
                    .await
            })?;
            until(world, "all have split", |world| {
                workers.iter().all(|place| is_split(world, *place, shard))
            })?;
            world.ticks(1_000)?;
            (0..ROWS).try_for_each(|row| write(world, decides, &row.to_string(), 1))?;
            workers.iter().try_for_each(|place| world.crash(*place, Crash::Killed, FOR_GOOD_MS))?;
            let dead = [decides, (decides + 2) % 3];
            let request = Request { coordinators: true, ..kill(world, &dead, Crash::Killed)? };
            cut(world, &dead, &workers);
            world.start(kept)?;
            recover(world, kept, &request)?;
            assert_eq!(world.map().unwrap().shards.len(), 1, "the map has survived");
            if let Some(quarters) = quarters {
                // The leader's own check would refuse it, unless it still had a report from before the lost
                // split.
                let split = Command::Split {
                    epoch: world.map().unwrap().epoch,
                    group: shard,
                    at: Position(quarters << 62),
                };
                let proposed = run_on(world, kept, move |node, deadline| async move {
                    node.host()
                        .get(GroupId::COORDINATOR)
                        .unwrap()
                        .propose(rpc::encode(&split), deadline)
                        .await
                })?;
                proposed.map_err(violation)?;
            }
            workers.iter().try_for_each(|place| world.start(*place))?;
            let expected = if matches!(quarters, Some(1 | 3)) { 3 } else { 2 };
            world.until(
                "every part has a leader",
                HEAL_MS,
                |_| Ok(()),
                |world: &World| {
                    let shards = world.map().unwrap().shards;
                    let is_led =
                        shards.values().all(|shard| shard.initialized && world.leader(shard.group).is_some());
                    if is_led && shards.len() == expected {
                        Ok(())
                    } else {
                        Err(format!("{quarters:?}: {shards:?}"))
                    }
                },
            )?;
            (0..ROWS).try_for_each(|row| match requests::get(world, kept, &row.to_string())? {
                Ok(1) => Ok(()),
                read => Err(violation(format!("{quarters:?}: row {row} is {read:?}"))),
            })
        });
    }
}
