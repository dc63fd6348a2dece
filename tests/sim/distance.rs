//! Operations with the program's own timeouts, while every two regions are as far apart as the manual allows.
//! No fault is active, so each operation must succeed at its first attempt.

use std::{collections::BTreeMap, fmt::Display, sync::Arc, time::Duration};

use quoring::{
    cluster::{
        router::leases::{self, Revoked},
        rpc::{
            coordinator::{RemoveCoordinator, RemoveWorker, SplitShard},
            merge::MergeShards,
        },
    },
    node::{backup::cut::Cut, headless::HeadlessNode},
};
use quoring_api::ids::GroupId;
use quoring_core::shard::leases::layout;
use tokio::time::Instant;

use super::{
    clients::TABLE,
    disk::Crash,
    lease_faults::{apply, grant, leased_write},
    merger::nothing_is_left,
    net::NodeIndex,
    regions::{FAR, RegionCut, Regions, WEST},
    requests::{self, drain, number, only_shard, spawn_on},
    run::HEAL_MS,
    safe_stops::is_safe,
    scenario::{FOR_GOOD_MS, compact_all, leader, play, play_cases, violation, write},
    world::{Failure, Spec, World},
};

const ROUND_TRIP_MS: u64 = 400;

/// The default of `request_timeout`, and the time that a gateway gives to a merge, ms.
const REQUEST_MS: u64 = 5_000;
const MERGE_MS: u64 = REQUEST_MS + 20 * ROUND_TRIP_MS;

/// Time after which the workers have reported, and the coordinators order no further change, ms.
const REST_MS: u64 = 8_000;

/// Three coordinators and three workers in three regions, and a spare in the first.
fn spec(shards: u32) -> Spec {
    let spec = Spec { workers: 3, shards, has_default_timeouts: true, ..Spec::default() };
    spec.in_regions(Regions::all_apart(ROUND_TRIP_MS))
}

/// Returns the node and the term of each group's leader.
fn leaders(world: &World) -> BTreeMap<GroupId, Option<(NodeIndex, u64)>> {
    let shards = world.map().into_iter().flat_map(|map| map.shards.into_values()).map(|shard| shard.group);
    let led = |id| (id, world.leader(id).map(|(place, group)| (place, group.status().term)));
    shards.chain([GroupId::COORDINATOR]).map(led).collect()
}

/// Waits until the cluster is whole, and no leader has changed for a while.
pub(crate) fn rest(world: &mut World) -> Result<(), Failure> {
    let mut last = (BTreeMap::new(), world.now);
    let rests = |world: &World| {
        if world.is_healthy().is_err() || leaders(world) != last.0 {
            last = (leaders(world), world.now);
        }
        world.is_healthy()?;
        if world.now >= last.1 + REST_MS { Ok(()) } else { Err(format!("new leaders: {:?}", last.0)) }
    };
    world.until("the cluster rests", HEAL_MS, |_| Ok(()), rests)
}

/// Returns a node in another region than a group's leader.
fn far_from(world: &World, group: GroupId) -> Result<NodeIndex, Failure> {
    let zone = world.zone(leader(world, group)?);
    Ok((0..world.nodes.len()).find(|place| world.zone(*place) != zone).expect("there are three regions"))
}

/// Makes one request at a node, which must succeed within `ms`.
fn once<T: Send + 'static, E: Display + Send + 'static, F: Future<Output = Result<T, E>> + Send + 'static>(
    world: &mut World,
    (what, at, ms): (&str, NodeIndex, u64),
    request: impl FnOnce(Arc<HeadlessNode>, Instant) -> F + Send + 'static,
) -> Result<T, Failure> {
    let mut answer =
        spawn_on(world, at, move |node, _| request(node, Instant::now() + Duration::from_millis(ms)));
    let began = world.now;
    while world.now <= began + ms + 1_000 {
        if let Ok(told) = answer.try_recv() {
            println!("{what}: {} ms", world.now - began);
            return told.map_err(|error| violation(format!("{what}: {error}")));
        }
        world.tick()?;
    }
    Err(Failure::TimedOut(what.into()))
}

fn expect_value(world: &mut World, at: NodeIndex, value: u64) -> Result<(), Failure> {
    match requests::get(world, at, "row")? {
        Ok(read) if read == value => Ok(()),
        other => Err(violation(format!("{value} was written, and {other:?} is read"))),
    }
}

#[test]
fn a_cluster_is_founded_and_serves_every_region() {
    play("founded far apart", 3, &spec(3), |world, _| {
        rest(world)?;
        for at in 0..6 {
            write(world, at, "row", at as u64 + 1)?;
            expect_value(world, (at + 1) % 6, at as u64 + 1)?;
        }
        for (at, table, exists) in [(3, TABLE, true), (4, "other", false)] {
            let found =
                once(world, ("look for a table", at, REQUEST_MS), move |node, deadline| async move {
                    node.router().table_exists(table, deadline).await
                })?;
            assert_eq!(found, exists, "{table}");
        }
        // The wall clocks differ by 0.4 s, and half a round trip is the error of a reading.
        let stamps = world.nodes.iter().filter_map(|node| node.headless()?.host().clock().stamp());
        let stamps: Vec<u64> = stamps.map(|stamp| stamp.0).collect();
        assert!(stamps.len() == 6 && stamps.iter().all(|it| it.abs_diff(stamps[0]) < 1_000), "{stamps:?}");
        Ok(())
    });
}

#[test]
fn a_transfer_takes_one_election() {
    play("distant transfers", 2, &spec(1), |world, _| {
        for id in [only_shard(world), GroupId::COORDINATOR] {
            rest(world)?;
            let (from, group) = world.leader(id).ok_or_else(|| violation("no leader"))?;
            let me = number(world, from);
            let status = group.status();
            let to = *status.voters.iter().find(|voter| **voter != me).expect("it has three voters");
            let handed = group.clone();
            once(world, ("transfer", from, REQUEST_MS), move |_, _| async move {
                handed.transfer_leadership_to(to).await
            })?;
            assert_eq!((group.leader(), group.status().term), (Some(to), status.term + 1));
        }
        Ok(())
    });
}

#[test]
fn a_worker_joins_and_gets_a_snapshot_and_another_leaves() {
    play("distant move", 2, &spec(1), |world, _| {
        rest(world)?;
        for value in 1..=3 {
            write(world, 3, "row", value)?;
        }
        compact_all(world, &[3, 4, 5])?;
        let old = 3;
        let new = 6;
        world.start(new)?;
        rest(world)?;
        drain(world, far_from(world, GroupId::COORDINATOR)?, old, true)?;
        rest(world)?;
        assert_eq!(world.nodes[new].stats().unwrap().installs_total, 1);
        let at = far_from(world, GroupId::COORDINATOR)?;
        let id = world.nodes[old].name.parse().unwrap();
        once(world, ("remove a worker", at, REQUEST_MS), |node, deadline| async move {
            node.router().coordinate(RemoveWorker { id }, deadline).await
        })?;
        expect_value(world, new, 3)
    });
}

#[test]
fn a_shard_is_split_and_merged() {
    play("distant split and merge", 3, &spec(1), |world, _| {
        rest(world)?;
        write(world, 3, "row", 1)?;
        let at = far_from(world, GroupId::COORDINATOR)?;
        let group = only_shard(world);
        once(world, ("split", at, REQUEST_MS), move |node, deadline| async move {
            node.router().coordinate(SplitShard { group, at: None }, deadline).await
        })?;
        rest(world)?;
        let merged = once(world, ("merge", at, MERGE_MS), move |node, deadline| async move {
            node.router().coordinate(MergeShards { group, epoch: None }, deadline).await
        })?;
        // The requests that wait for the frozen shards are served in time.
        assert!(merged.frozen_ms + 3 * ROUND_TRIP_MS < REQUEST_MS, "{merged:?}");
        world.until("the merge leaves nothing behind", HEAL_MS, |_| Ok(()), nothing_is_left)?;
        expect_value(world, at, 1)
    });
}

#[test]
fn a_revocation_with_enough_time_removes_the_cells_of_all_shards() {
    play("distant revocations", 2, &spec(3), |world, _| {
        rest(world)?;
        for at in 3..6 {
            let lease = grant(world, format!("{at:024x}{}", layout::DECIDING_DIGITS))?;
            let cells = (0..20).flat_map(|row| leased_write(&lease, &format!("row{row}")));
            cells.collect::<Vec<_>>().chunks(2).try_for_each(|cell| apply(world, "a cell", cell.to_vec()))?;
            let revoked = once(world, ("revoke", at, 2 * REQUEST_MS), |node, deadline| async move {
                leases::revoke(node.router(), &lease, None, deadline).await.map_err(|it| format!("{it:?}"))
            })?;
            assert_eq!(revoked, Revoked::Wholly);
        }
        Ok(())
    });
}

#[test]
fn each_region_takes_the_cut_of_a_backup() {
    play("distant cuts", 2, &spec(3), |world, _| {
        rest(world)?;
        write(world, 3, "row", 1)?;
        for at in 0..3 {
            let pairs = once(world, ("cut", at, 4 * REQUEST_MS), |node, _| async move {
                let mut cut = Cut::take(node.router(), Instant::now()).await?;
                let mut pairs = 0;
                while let Some(page) = cut.next_page().await? {
                    pairs += page.pairs.len();
                }
                Ok::<_, quoring_api::error::Error>(pairs)
            })?;
            assert!(pairs > 0);
        }
        Ok(())
    });
}

/// An upgrade is such a restart.
#[test]
fn a_rolling_restart_hands_every_leadership_over() {
    let spec = Spec { both_roles: true, workers: 0, spares: 0, ..spec(3) };
    play("distant restarts", 2, &spec.in_regions(Regions::all_apart(ROUND_TRIP_MS)), |world, _| {
        for place in 0..3 {
            rest(world)?;
            assert!(is_safe(world, place)?, "node {place} is needed");
            world.stop(place, FOR_GOOD_MS);
            let has_stopped = |world: &World| match world.nodes[place].is_up() {
                true => Err("it runs".to_owned()),
                false => Ok(()),
            };
            // A process manager grants 10 s.
            world.until("the node stops", 10_000, |_| Ok(()), has_stopped)?;
            // An election would take two round trips, and its first commit a third one.
            world.ticks(ROUND_TRIP_MS + 100)?;
            assert!(leaders(world).values().all(Option::is_some), "{:?}", leaders(world));
            write(world, (place + 1) % 3, "row", place as u64 + 1)?;
            world.start(place)?;
        }
        rest(world)?;
        expect_value(world, 2, 3)
    });
}

#[test]
fn the_leader_of_the_coordinators_is_removed() {
    play("distant removal", 2, &spec(1), |world, _| {
        rest(world)?;
        let at = far_from(world, GroupId::COORDINATOR)?;
        let old = leader(world, GroupId::COORDINATOR)?;
        let which = world.addr(old);
        once(world, ("remove a coordinator", at, REQUEST_MS), |node, deadline| async move {
            node.router().coordinate(RemoveCoordinator { which }, deadline).await
        })?;
        let has_left = |world: &World| match world.leader(GroupId::COORDINATOR) {
            Some((new, group)) if new != old && group.status().voters.len() == 2 => Ok(()),
            _ => Err("it still votes".to_owned()),
        };
        world.until("the coordinator leaves", HEAL_MS, |_| Ok(()), has_left)
    });
}

/// Two distant candidates must not keep splitting the votes.
#[test]
fn a_lost_leader_is_replaced_within_a_request() {
    play_cases("distant failover", 2, &spec(1), |world, case| {
        rest(world)?;
        let shard = only_shard(world);
        let crash = if case % 2 == 0 { Crash::Killed } else { Crash::Unpowered };
        world.crash(leader(world, shard)?, crash, FOR_GOOD_MS)?;
        let began = world.now;
        let is_led = |world: &World| world.leader(shard).map(drop).ok_or_else(|| "nobody leads".to_owned());
        world.until("another replica leads", REQUEST_MS - 2 * ROUND_TRIP_MS, |_| Ok(()), is_led)?;
        println!("{crash:?}: {} ms", world.now - began);
        Ok(())
    });
}

/// The home's leaders are cut off from the other regions, which elect new ones.
#[test]
fn the_home_gets_the_leaders_and_the_others_serve_without_it() {
    play("distant home", 2, &spec(3), |world, _| {
        rest(world)?;
        world.request_home(0, &[FAR]);
        let is_home = |world: &World| {
            let mut shards = leaders(world).into_iter().filter(|(id, _)| *id != GroupId::COORDINATOR);
            let is_home = shards.all(|(_, led)| led.is_some_and(|(place, _)| world.zone(place) == FAR));
            if is_home { Ok(()) } else { Err(format!("{:?}", leaders(world))) }
        };
        world.until("the leaders are at home", HEAL_MS, |_| Ok(()), is_home)?;
        world.set_region_cut(RegionCut::Whole(FAR), true);
        world.ticks(REQUEST_MS)?;
        for at in world.nodes_in(WEST) {
            // An idle gateway learns only from a request that the old leader is silent.
            let _ = requests::get(world, at, "row")?;
            write(world, at, "row", at as u64)?;
            expect_value(world, 0, at as u64)?;
        }
        Ok(())
    });
}
