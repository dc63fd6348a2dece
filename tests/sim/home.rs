//! `home_zones`: all leaders stay in the first fit zone, and keep away from a zone that fails again and
//! again.

use quoring::cluster::rpc::settings::ChangeSettings;
use quoring_api::ids::GroupId;
use quoring_core::{
    config::{ClusterSettings, WithOptions},
    coordinator::command::SettingsChange,
};

use super::{
    regions::{EAST, FAR, RegionCut, Regions, WEST},
    requests::run_on,
    run::HEAL_MS,
    scenario::{play, violation, write},
    world::{Failure, Spec, World},
};

/// Two nodes in each region. The first one of each is a coordinator, too.
pub(crate) fn six_nodes() -> Spec {
    Spec { both_roles: true, workers: 3, spares: 0, ..Spec::default() }.in_regions(Regions::three())
}

fn set_home(world: &mut World, zones: &[&str]) -> Result<(), Failure> {
    let map = world.map().ok_or_else(|| violation("no map"))?;
    let mut all = ClusterSettings::default();
    all.home_zones = zones.iter().map(ToString::to_string).collect();
    let change = SettingsChange { revision: map.settings_revision, settings: map.settings, auth: None };
    let call = WithOptions::new(ChangeSettings(change), all.options());
    let changed =
        run_on(world, 0, |node, deadline| async move { node.router().coordinate(call, deadline).await })?;
    changed.map(drop).map_err(violation)
}

/// Returns the zone of each group's leader.
fn leading_zones(world: &World) -> Vec<Option<&'static str>> {
    let shards = world.map().into_iter().flat_map(|map| map.shards.into_values()).map(|shard| shard.group);
    let zone = |group| world.leader(group).map(|(place, _)| world.zone(place));
    shards.chain([GroupId::COORDINATOR]).map(zone).collect()
}

/// Waits until a zone leads all groups, and returns how long that took, ms.
fn until_led_from(world: &mut World, zone: &str) -> Result<u64, Failure> {
    let began = world.now;
    let is_led = |world: &World| match leading_zones(world) {
        zones if zones.iter().all(|leading| *leading == Some(zone)) => Ok(()),
        zones => Err(format!("{zones:?}")),
    };
    world.until(&format!("{zone} leads"), 4 * HEAL_MS, |_| Ok(()), is_led)?;
    Ok(world.now - began)
}

#[test]
fn leaders_follow_the_home_and_fall_back_to_its_next_zone() {
    play("a home", 2, &six_nodes(), |world, _| {
        set_home(world, &[WEST])?;
        until_led_from(world, WEST)?;
        set_home(world, &["nowhere", EAST, FAR])?;
        until_led_from(world, EAST)?;
        world.set_region_cut(RegionCut::Whole(EAST), true);
        until_led_from(world, FAR)?;
        write(world, world.nodes_in(WEST)[0], "row", 1)?;
        world.set_region_cut(RegionCut::Whole(EAST), false);
        until_led_from(world, EAST).map(drop)
    });
}

#[test]
fn leaders_return_ever_later_to_a_home_that_keeps_failing() {
    play("a failing home", 2, &six_nodes(), |world, _| {
        set_home(world, &[EAST, WEST])?;
        until_led_from(world, EAST)?;
        for failures in 0..4 {
            world.set_region_cut(RegionCut::Whole(EAST), true);
            until_led_from(world, WEST)?;
            world.ticks(2_000)?;
            world.set_region_cut(RegionCut::Whole(EAST), false);
            let healed = world.now;
            let is_back = |world: &World| match leading_zones(world).contains(&Some(EAST)) {
                true => Ok(()),
                false => Err("the home leads nothing".to_owned()),
            };
            world.until("a leader returns", 4 * HEAL_MS, |_| Ok(()), is_back)?;
            // The pause begins with `inactive_after`, and is known to a round of the leader.
            let away = world.now - healed;
            let pause = (1_500 << failures) - 500;
            if away < pause {
                return Err(violation(format!("a leader returned {away} ms after failure {}", failures + 1)));
            }
            until_led_from(world, EAST)?;
        }
        Ok(())
    });
}

#[test]
fn planned_restarts_of_the_home_are_no_failures() {
    let spec = Spec { has_default_timeouts: true, ..six_nodes() };
    play("restarts at home", 2, &spec, |world, _| {
        set_home(world, &[EAST, WEST])?;
        until_led_from(world, EAST)?;
        for place in world.nodes_in(EAST).into_iter().cycle().take(4) {
            world.stop(place, 1_000);
            world.ticks(1_000)?;
            world.until("the node is back", HEAL_MS, |_| Ok(()), World::is_healthy)?;
            let away = until_led_from(world, EAST)?;
            if away > 12_000 {
                return Err(violation(format!("the leaders returned after {away} ms")));
            }
        }
        Ok(())
    });
}

#[test]
fn of_two_sites_the_home_serves_alone() {
    let spec = Spec { both_roles: true, workers: 1, spares: 0, shards: 4, ..Spec::default() }
        .in_zones(Regions::two(), &[EAST, WEST, EAST, WEST]);
    play("two sites", 2, &spec, |world, _| {
        set_home(world, &[EAST])?;
        let has_majorities = |world: &World| {
            let map = world.map().ok_or("no map")?;
            let is_home = |node: &&_| map.workers[*node].zone.as_deref() == Some(EAST);
            match map.shards.values().all(|shard| shard.replicas.iter().filter(is_home).count() == 2) {
                true => world.is_healthy(),
                false => Err(format!("{:?}", map.shards)),
            }
        };
        world.until("the home has every majority", HEAL_MS, |_| Ok(()), has_majorities)?;
        until_led_from(world, EAST)?;
        world.set_region_cut(RegionCut::Whole(WEST), true);
        world.ticks(10_000)?;
        (0..16).try_for_each(|row| write(world, 0, &format!("row{row}"), row))
    });
}
