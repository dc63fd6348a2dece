//! `replication` rises and falls under random faults, often before the last change has ended.

use quoring::cluster::rpc::settings::ChangeSettings;
use quoring_core::{
    config::{ClusterSettings, Settings, WithOptions},
    coordinator::command::SettingsChange,
};
use rand::{RngExt, rngs::StdRng};

use super::{
    clients::{Clients, Reads},
    fault_kinds,
    faults::Faults,
    requests::spawn_on,
    rng,
    run::ANSWER_MS,
    scenario::{finish, play},
    world::{Spec, World},
};

/// Interval between requests, until one has arrived, ms.
const REQUEST_INTERVAL_MS: u64 = 250;

/// Time for the shards to reach their replicas once all faults have ended, ms.
const SETTLE_MS: u64 = 60_000;

/// Returns the option that each change sets together with a replication.
fn token_cache_ttl_ms(replication: u32) -> u64 {
    60_000 * u64::from(replication)
}

/// Checks that each node has the options of its own map, however that map has reached it.
fn check_options(world: &World) {
    let maps = world.nodes.iter().filter_map(|node| node.headless()?.router().map());
    for map in maps.filter(|map| map.settings_revision > 1) {
        assert_eq!(map.all_settings().token_cache_ttl_ms, token_cache_ttl_ms(map.settings.replication));
    }
}

/// Requests a replication, if that is due.
pub(crate) fn request_replication(world: &World, replication: u32, rng: &mut StdRng) {
    if world.now.is_multiple_of(REQUEST_INTERVAL_MS)
        && let Some(map) = world.map().filter(|map| map.settings.replication != replication)
        && let Some(place) = world.any_up(rng)
    {
        let settings = Settings { replication, ..map.settings };
        let change = ChangeSettings(SettingsChange { revision: map.settings_revision, settings, auth: None });
        let mut all = ClusterSettings::default();
        all.token_cache_ttl_ms = token_cache_ttl_ms(replication);
        let change = WithOptions::new(change, all.options());
        drop(spawn_on(world, place, |node, deadline| async move {
            node.router().coordinate(change, deadline).await
        }));
    }
}

pub(crate) fn has_copies(world: &World, copies: u32) -> Result<(), String> {
    let map = world.map().ok_or("no node has a map")?;
    match map.shards.values().find(|shard| shard.replicas.len() != copies as usize) {
        Some(shard) => Err(format!("{shard:?}")),
        None => world.is_healthy(),
    }
}

#[test]
fn replication_changes_under_faults() {
    let spec = Spec { workers: 4, spares: 0, shards: 2, replication: 1, ..Spec::default() };
    play("replication_changes_under_faults", 2, &spec, |world, seed| {
        let mut rng = rng(seed, "replication", 0);
        let mut clients = Clients::new(seed, 4, 8, Reads::Linearizable);
        let mut faults = Faults::new(seed, fault_kinds::with_changes());
        for goal in [3, 1] {
            for replication in [goal, rng.random_range(1..=4), goal] {
                for _ in 0..rng.random_range(500..5_000) {
                    world.tick()?;
                    check_options(world);
                    request_replication(world, replication, &mut rng);
                    faults.step(world)?;
                    clients.step(world)?;
                }
            }
            faults.end(world)?;
            let step = |world: &mut World| {
                check_options(world);
                request_replication(world, goal, &mut rng);
                faults.repair(world)?;
                clients.step(world)
            };
            world.until("every shard has its replicas", SETTLE_MS, step, |world| has_copies(world, goal))?;
        }
        finish(world, &mut clients)?;
        world.until("the surplus is wiped", ANSWER_MS, |_| Ok(()), World::replicas_agree)?;
        world.check_invariants()
    });
}
