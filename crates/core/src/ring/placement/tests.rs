//! Properties of placement, over small clusters of every shape and one large cluster.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use quoring_api::ids::{GroupId, NodeId};

use super::{Policy, Workers, next, next_at_home, shares};
use crate::{
    config::Settings,
    ring::map::{
        ClusterMap, Worker,
        sample::{MapBuilder, worker},
    },
};

fn cluster(shards: u32, replication: u32, zones: &[Option<u8>]) -> ClusterMap {
    let mut map = MapBuilder::new(Settings { replication, shards, ..Settings::default() }).build();
    for zone in zones {
        join(&mut map, *zone);
    }
    map
}

fn join(map: &mut ClusterMap, zone: Option<u8>) -> NodeId {
    let node = NodeId(map.workers.keys().next_back().map_or(1, |last| last.0 + 1));
    let zone = zone.map(|zone| format!("z{zone}"));
    map.workers.insert(node, Worker { zone, ..worker("w", node.0) });
    node
}

fn all(map: &ClusterMap) -> BTreeSet<NodeId> {
    map.workers.keys().copied().collect()
}

/// Computes placement as the coordinators do: new shards are numbered, and initialized before the next
/// change.
fn place(map: &ClusterMap, eligible: &BTreeSet<NodeId>) -> ClusterMap {
    place_at_home(map, &[], eligible)
}

fn place_at_home(map: &ClusterMap, home: &[String], eligible: &BTreeSet<NodeId>) -> ClusterMap {
    let workers = Workers::active(eligible.clone());
    let mut placed = next_at_home(map, home, &workers, &BTreeSet::new(), &Policy::default());
    for (index, shard) in placed.shards.values_mut().enumerate() {
        shard.group = GroupId(index as u64 + 1);
        shard.initialized = true;
    }
    assert_eq!(placed.check(), Ok(()));
    placed
}

/// Counts the replicas that `after` has and `before` does not.
fn added(before: &ClusterMap, after: &ClusterMap) -> usize {
    after
        .shards
        .iter()
        .map(|(start, shard)| {
            let old = &before.shards[start].replicas;
            shard.replicas.iter().filter(|node| !old.contains(node)).count()
        })
        .sum()
}

fn loads(map: &ClusterMap, eligible: &BTreeSet<NodeId>) -> BTreeMap<NodeId, usize> {
    eligible.iter().map(|node| (*node, map.shards_of(*node).count())).collect()
}

fn leads(map: &ClusterMap, eligible: &BTreeSet<NodeId>) -> BTreeMap<NodeId, usize> {
    let led = |node| map.shards.values().filter(|shard| shard.replicas[0] == node).count();
    eligible.iter().map(|node| (*node, led(*node))).collect()
}

/// floor((1 − slack) · average), ceil((1 + slack) · average).
fn bounds(things: usize, workers: usize) -> (usize, usize) {
    let slack = Policy::default().slack_percent as usize;
    (things * (100 - slack) / (workers * 100), (things * (100 + slack)).div_ceil(workers * 100))
}

#[track_caller]
fn check_bounds(map: &ClusterMap, eligible: &BTreeSet<NodeId>) {
    let copies = eligible.len().min(map.settings.replication as usize);
    let (lower, upper) = bounds(map.shards.len() * copies, eligible.len());
    let loads = loads(map, eligible);
    assert!(loads.values().all(|load| (lower..=upper).contains(load)), "{lower} to {upper}: {loads:?}");
}

#[track_caller]
fn check_primaries(map: &ClusterMap, eligible: &BTreeSet<NodeId>) {
    let (lower, upper) = bounds(map.shards.len(), eligible.len());
    let leads = leads(map, eligible);
    assert!(leads.values().all(|count| (lower..=upper).contains(count)), "{lower} to {upper}: {leads:?}");
}

/// Checks that each shard has replicas in as many zones as possible, and that no zone holds more than it
/// must.
#[track_caller]
fn check_zones(map: &ClusterMap, eligible: &BTreeSet<NodeId>) {
    let zone = |node: &NodeId| match &map.workers[node].zone {
        Some(zone) => zone.clone(),
        None => format!("alone {node}"),
    };
    let mut zones: BTreeMap<String, usize> = BTreeMap::new();
    eligible.iter().for_each(|node| *zones.entry(zone(node)).or_default() += 1);
    for shard in map.shards.values() {
        let used: BTreeSet<_> = shard.replicas.iter().map(zone).collect();
        assert_eq!(used.len(), shard.replicas.len().min(zones.len()), "{shard:?}");
        let held = |name: &String| shard.replicas.iter().filter(|node| zone(node) == *name).count();
        let most = used.iter().map(held).max().unwrap();
        let below: usize = zones.values().map(|workers| (most - 1).min(*workers)).sum();
        assert!(below < shard.replicas.len(), "a lower cap would do: {shard:?}");
    }
}

/// Returns a lower bound of the replicas that must be created, by counting those that are missing and those
/// that the bounds require on top. No solver can do with fewer.
fn least_added(before: &ClusterMap, eligible: &BTreeSet<NodeId>) -> usize {
    let copies = eligible.len().min(before.settings.replication as usize);
    let (lower, upper) = bounds(before.shards.len() * copies, eligible.len());
    let kept = loads(before, eligible);
    let missing = before.shards.len() * copies - kept.values().sum::<usize>();
    let above: usize = kept.values().map(|load| load.saturating_sub(upper)).sum();
    let below: usize = kept.values().map(|load| lower.saturating_sub(*load)).sum();
    missing + above.max(below.saturating_sub(missing))
}

/// A naive solver: from scratch, round robin over the eligible workers.
fn round_robin(map: &ClusterMap, eligible: &BTreeSet<NodeId>) -> ClusterMap {
    let mut map = map.clone();
    let copies = eligible.len().min(map.settings.replication as usize);
    let mut turn = eligible.iter().copied().cycle();
    for shard in map.shards.values_mut() {
        shard.replicas = turn.by_ref().take(copies).collect();
    }
    map
}

fn zone() -> impl Strategy<Value = Option<u8>> {
    prop_oneof![1 => Just(None), 3 => (0u8..4).prop_map(Some)]
}

proptest! {
    #[test]
    fn a_new_cluster_is_even(shards in 1u32..120, replication in 1u32..6, workers in 1usize..30) {
        let map = cluster(shards, replication, &vec![None; workers]);
        let placed = place(&map, &all(&map));
        prop_assert_eq!(placed.shards.len(), shards as usize);
        check_bounds(&placed, &all(&map));
        check_primaries(&placed, &all(&map));
        prop_assert_eq!(&place(&map, &all(&map)), &placed, "the same input gives the same map");
        prop_assert_eq!(&place(&placed, &all(&map)), &placed, "nothing more to do");
    }

    #[test]
    fn zones_are_spread_whatever_their_sizes(
        shards in 1u32..60, replication in 1u32..8, zones in proptest::collection::vec(zone(), 1..16),
        joins in proptest::collection::vec(zone(), 0..5), leaves: u32,
    ) {
        let mut map = cluster(shards, replication, &zones);
        map = place(&map, &all(&map));
        check_zones(&map, &all(&map));
        for zone in joins {
            join(&mut map, zone);
        }
        let placed = place(&map, &all(&map));
        check_zones(&placed, &all(&map));
        prop_assert_eq!(&place(&placed, &all(&map)), &placed, "nothing more to do");
        let stay: BTreeSet<NodeId> =
            all(&map).into_iter().filter(|node| leaves >> (node.0 % 32) & 1 == 0).collect();
        if stay.len() >= replication as usize {
            let placed = place(&placed, &stay);
            check_zones(&placed, &stay);
            prop_assert_eq!(&place(&placed, &stay), &placed, "nothing more to do");
        }
    }

    #[test]
    fn another_replication_keeps_the_caps(
        shards in 1u32..40, from in 1u32..8, to in 1u32..8, zones in proptest::collection::vec(zone(), 7..16),
    ) {
        let mut map = cluster(shards, from, &zones);
        map = place(&map, &all(&map));
        map.settings.replication = to;
        check_zones(&place(&map, &all(&map)), &all(&map));
    }

    #[test]
    fn the_home_has_every_primary_and_of_two_zones_every_majority(
        shards in 1u32..40, replication in 1u32..8, zones in proptest::collection::vec(0u8..4, 1..12),
        home in proptest::collection::vec(0u8..5, 1..4), is_new: bool,
    ) {
        let mut map = cluster(shards, replication, &zones.iter().copied().map(Some).collect::<Vec<_>>());
        if !is_new {
            map = place(&map, &all(&map));
        }
        let names: Vec<String> = home.iter().map(|zone| format!("z{zone}")).collect();
        let placed = place_at_home(&map, &names, &all(&map));
        prop_assert_eq!(&place_at_home(&placed, &names, &all(&map)), &placed, "nothing more to do");
        let is_two = zones.iter().collect::<BTreeSet<_>>().len() == 2;
        if !is_two {
            check_zones(&placed, &all(&map));
        }
        let Some(first) = home.iter().find(|zone| zones.contains(zone)) else { return Ok(()) };
        let at_home: BTreeSet<NodeId> =
            all(&map).into_iter().zip(&zones).filter(|(_, zone)| *zone == first).map(|(node, _)| node).collect();
        for shard in placed.shards.values() {
            prop_assert!(at_home.contains(&shard.replicas[0]), "{shard:?}");
            let held = shard.replicas.iter().filter(|node| at_home.contains(node)).count();
            prop_assert!(!is_two || held * 2 > shard.replicas.len() || held == at_home.len(), "{shard:?}");
            prop_assert!(!is_two || shard.replicas.len() < 3 || held < shard.replicas.len(), "{shard:?}");
        }
        let (_, fair) = bounds(placed.shards.len(), at_home.len());
        prop_assert!(leads(&placed, &at_home).values().all(|count| *count <= fair * 2), "{:?}", placed.shards);
    }

    /// With the same number of workers in every zone, zones do not widen the bounds.
    #[test]
    fn equal_zones_keep_the_bounds(shards in 1u32..90, replication in 1u32..4, each in 1usize..5, zones in 3u8..6) {
        let zones: Vec<_> = (0..zones).flat_map(|zone| vec![Some(zone); each]).collect();
        let map = cluster(shards, replication, &zones);
        let placed = place(&map, &all(&map));
        check_bounds(&placed, &all(&map));
        check_zones(&placed, &all(&map));
    }

    #[test]
    fn joining_moves_the_least(
        shards in 1u32..120, replication in 1u32..6, workers in 1usize..20, joins in 1usize..4,
    ) {
        let mut map = cluster(shards, replication, &vec![None; workers]);
        map = place(&map, &all(&map));
        for _ in 0..joins {
            join(&mut map, None);
        }
        let placed = place(&map, &all(&map));
        check_bounds(&placed, &all(&map));
        check_primaries(&placed, &all(&map));
        let moved = added(&map, &placed);
        let least = least_added(&map, &all(&map));
        if workers >= replication as usize {
            prop_assert_eq!(moved, least);
        } else {
            // Missing copies are assigned shard by shard, so the result may exceed the minimum a little.
            prop_assert!(moved >= least && moved <= least + least / 8 + 2, "{moved}, least {least}");
        }
        prop_assert!(moved <= added(&map, &round_robin(&map, &all(&map))));
        if workers >= replication as usize {
            // K/N, the average load of a worker, for each worker that joined, and one replica for each of
            // the others, whose bound may be rounded down.
            let (_, most) = bounds((shards * replication) as usize * joins, workers + joins);
            prop_assert!(moved <= most + workers, "{moved} of {most}");
        }
    }

    #[test]
    fn leaving_moves_only_the_replicas_of_the_leaver(
        shards in 1u32..120, replication in 1u32..6, workers in 2usize..20, leaves: u32, drain: bool,
    ) {
        let mut map = cluster(shards, replication, &vec![None; workers]);
        map = place(&map, &all(&map));
        let stay: BTreeSet<NodeId> =
            all(&map).into_iter().filter(|node| node.0 == 1 || leaves >> (node.0 % 32) & 1 == 0).collect();
        for (node, worker) in &mut map.workers {
            worker.draining = drain && !stay.contains(node);
        }
        let placed = place(&map, &stay);
        check_bounds(&placed, &stay);
        check_primaries(&placed, &stay);
        let moved = added(&map, &placed);
        let least = least_added(&map, &stay);
        prop_assert!(moved >= least && moved <= least + least / 8 + 2, "{moved}, least {least}");
        for shard in placed.shards.values() {
            let gone = shard.replicas.iter().filter(|node| !stay.contains(node)).count();
            // A worker that is merely gone may come back, and keeps its place if no other worker can take
            // it.
            let vacant = (replication as usize).min(workers) - stay.len().min(replication as usize);
            prop_assert!(gone <= if drain { 0 } else { vacant }, "{shard:?}");
        }
        prop_assert_eq!(&place(&placed, &stay), &placed, "nothing more to do");
    }

    /// Workers join and leave one by one, and the load does not drift.
    #[test]
    fn bounds_hold_through_joins_and_leaves(
        shards in 1u32..60, events in proptest::collection::vec((any::<bool>(), any::<prop::sample::Index>()), 1..20),
    ) {
        let mut map = cluster(shards, 3, &[None; 4]);
        for (joins, who) in events {
            let workers: Vec<NodeId> = all(&map).into_iter().collect();
            if joins || workers.len() <= 3 {
                join(&mut map, None);
            } else {
                let leaver = workers[who.index(workers.len())];
                map = place(&map, &all(&map).into_iter().filter(|node| *node != leaver).collect());
                map.workers.remove(&leaver);
            }
            map = place(&map, &all(&map));
            check_bounds(&map, &all(&map));
            check_primaries(&map, &all(&map));
        }
    }

    /// With one shard per worker each worker leads one, even if the workers joined one by one.
    #[test]
    fn each_worker_leads_a_shard(workers in 3u32..12, more in 0usize..4) {
        let mut map = cluster(workers, 3, &[None; 3]);
        map = place(&map, &all(&map));
        for _ in 3..workers {
            join(&mut map, None);
            map = place(&map, &all(&map));
        }
        prop_assert!(leads(&map, &all(&map)).values().all(|count| *count == 1), "{:?}", map.shards);
        for _ in 0..more {
            join(&mut map, None);
            map = place(&map, &all(&map));
        }
        prop_assert!(leads(&map, &all(&map)).values().all(|count| *count <= 1), "{:?}", map.shards);
    }

    #[test]
    fn uninitialized_shards_are_not_moved(shards in 1u32..40, joins in 1usize..5) {
        let map = cluster(shards, 3, &[None; 3]);
        let mut placed = place(&map, &all(&map));
        for shard in placed.shards.values_mut() {
            shard.initialized = shard.group.0 % 2 == 0;
        }
        for _ in 0..joins {
            join(&mut placed, None);
        }
        let workers = Workers::active(all(&placed).into_iter().skip(1).collect());
        let moved = next(&placed, &workers, &Policy::default());
        for (start, shard) in moved.shards.iter().filter(|(_, shard)| !shard.initialized) {
            prop_assert_eq!(shard, &placed.shards[start]);
        }
    }
}

#[test]
fn five_copies_in_three_zones_survive_the_loss_of_each() {
    let map = cluster(16, 5, &[0, 0, 0, 0, 0, 1, 1, 2, 2].map(Some));
    for shard in place(&map, &all(&map)).shards.values() {
        let held = |zone| {
            shard.replicas.iter().filter(|node| map.workers[node].zone.as_deref() == Some(zone)).count()
        };
        assert_eq!(["z0", "z1", "z2"].map(held).into_iter().max(), Some(2), "{shard:?}");
    }
}

#[test]
fn workers_without_a_zone_take_no_majority_from_the_home_of_two_sites() {
    for other in [Some(1), None] {
        let map = cluster(16, 3, &[Some(0), Some(0), other, None]);
        for shard in place_at_home(&map, &["z0".to_owned()], &all(&map)).shards.values() {
            let is_home = |node: &&NodeId| map.workers[*node].zone.as_deref() == Some("z0");
            assert_eq!(shard.replicas.iter().filter(is_home).count(), 2, "{shard:?}");
        }
    }
}

#[test]
fn without_workers_nothing_changes() {
    let map = cluster(16, 3, &[None; 3]);
    let without = |workers: Workers| assert_eq!(next(&map, &workers, &Policy::default()), map);
    without(Workers::default());
    without(Workers::active(BTreeSet::from([NodeId(99)])));
    without(Workers { silent: all(&map), ..Workers::default() });
}

#[test]
fn silent_workers_keep_their_replicas_and_get_no_new_ones() {
    let map = cluster(16, 3, &[None; 5]);
    let mut map = place(&map, &all(&map));
    let silent = NodeId(2);
    for _ in 0..2 {
        join(&mut map, None);
    }
    let leaver = NodeId(3);
    let active: BTreeSet<NodeId> =
        all(&map).into_iter().filter(|node| ![silent, leaver].contains(node)).collect();
    let workers = Workers { silent: BTreeSet::from([silent]), ..Workers::active(active) };
    let placed = next(&map, &workers, &Policy::default());
    assert_eq!(placed.shards_of(leaver).count(), 0);
    for (start, shard) in &placed.shards {
        assert!(!shard.replicas.contains(&silent) || map.shards[start].replicas.contains(&silent));
        assert_eq!(shard.replicas.len(), 3);
    }
    assert_eq!(next(&placed, &workers, &Policy::default()), placed);
}

#[test]
fn draining_keeps_the_replica_count_while_the_target_is_silent() {
    let map = cluster(16, 3, &[None; 3]);
    let mut map = place(&map, &all(&map));
    map.workers.get_mut(&NodeId(1)).unwrap().draining = true;
    let silent = join(&mut map, None);
    let active = BTreeSet::from([NodeId(2), NodeId(3)]);
    let placed = next(
        &map,
        &Workers { silent: BTreeSet::from([silent]), ..Workers::active(active) },
        &Policy::default(),
    );
    assert_eq!(placed.shards_of(NodeId(1)).count(), 16);
    assert_eq!(added(&map, &placed), 0);
}

#[test]
fn lost_worker_keeps_its_replicas_until_they_can_be_replaced() {
    let map = cluster(16, 3, &[None; 3]);
    let mut map = place(&map, &all(&map));
    let gone = NodeId(2);
    let without =
        |map: &ClusterMap| all(map).into_iter().filter(|node| *node != gone).collect::<BTreeSet<_>>();
    let alone = place(&map, &without(&map));
    assert_eq!(added(&map, &alone), 0);
    assert_eq!(alone.shards_of(gone).count(), 16, "its vote still counts when it comes back");
    assert_eq!(leads(&alone, &all(&map))[&gone], 0, "and leads nothing meanwhile");
    join(&mut map, None);
    let replaced = place(&map, &without(&map));
    assert_eq!(replaced.shards_of(gone).count(), 0);
    assert_eq!(added(&map, &replaced), 16);
}

#[test]
fn a_hundred_workers_and_ten_thousand_shards() {
    place_join_and_leave(100);
}

/// The cluster size that the design targets. The benches measure times.
#[test]
#[ignore = "has the full size: .ci/test release"]
fn a_thousand_workers_and_a_hundred_thousand_shards() {
    place_join_and_leave(1_000);
}

fn place_join_and_leave(workers: u16) {
    let zones: Vec<_> = (0..workers).map(|worker| Some((worker % 5) as u8)).collect();
    let mut map = cluster(0, 3, &zones);
    map.settings.shards = 100 * u32::from(workers);
    let placed = place(&map, &all(&map));
    check_bounds(&placed, &all(&map));
    check_primaries(&placed, &all(&map));
    check_zones(&placed, &all(&map));

    let mut grown = placed.clone();
    let newcomer = join(&mut grown, Some(0));
    let joined = place(&grown, &all(&grown));
    check_bounds(&joined, &all(&grown));
    check_zones(&joined, &all(&grown));
    let moved = added(&grown, &joined);
    let share = shares::Share { replicas: 300 * u64::from(workers), divisor: u64::from(workers) + 1 };
    assert!((share.lower(10)..=share.upper(10)).contains(&(moved as u64)), "{moved} replicas moved");
    assert_eq!(joined.shards_of(newcomer).count(), moved, "only to the newcomer");

    let stay: BTreeSet<NodeId> = all(&placed).into_iter().filter(|node| node.0 != 50).collect();
    let left = place(&placed, &stay);
    check_bounds(&left, &stay);
    check_zones(&left, &stay);
    assert_eq!(added(&placed, &left), placed.shards_of(NodeId(50)).count(), "only what was there");
}
