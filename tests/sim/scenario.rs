//! Tests that play a fixed scenario on a bootstrapped cluster, with a few seeds each.

use std::{collections::BTreeSet, fmt::Display, time::Duration};

use quoring::cluster::consensus::log_compaction::LogLimits;
use quoring_api::ids::GroupId;
use tokio::time::{Instant, sleep_until};

use super::{
    clients::Clients,
    net::NodeIndex,
    requests,
    run::{ANSWER_MS, BOOTSTRAP_MS},
    seeds::{every_seed, seeds},
    world::{Failure, Spec, World},
};

/// Downtime longer than any of these scenarios, ms.
pub(crate) const FOR_GOOD_MS: u64 = 10_000_000;

/// Plays a scenario once the cluster is bootstrapped. Only the release tier plays all of its `few` seeds.
pub(crate) fn play(
    test: &str,
    few: u64,
    spec: &Spec,
    scenario: impl Fn(&mut World, u64) -> Result<(), Failure>,
) {
    play_seeds(test, seeds(few), spec, scenario);
}

/// Plays a scenario whose seed selects one of its cases. Every tier plays all cases.
pub(crate) fn play_cases(
    test: &str,
    cases: u64,
    spec: &Spec,
    scenario: impl Fn(&mut World, u64) -> Result<(), Failure>,
) {
    play_seeds(test, every_seed(cases), spec, scenario);
}

fn play_seeds(
    test: &str,
    seeds: Vec<u64>,
    spec: &Spec,
    scenario: impl Fn(&mut World, u64) -> Result<(), Failure>,
) {
    for seed in seeds {
        let mut world = World::new(seed, spec.clone()).unwrap();
        let bootstrapped = world.until("the cluster is founded", BOOTSTRAP_MS, |_| Ok(()), is_founded);
        if let Err(failure) = bootstrapped.and_then(|()| scenario(&mut world, seed)) {
            panic!("{test}, SIM_SEED={seed}: {failure}\nthe last events:\n{}", world.events());
        }
    }
}

/// Shards of one replica all begin on the first worker that joins. The cluster is healthy for a moment before
/// they spread, and a scenario that began then would run while its shards move. Only with automatic shards
/// does each worker surely get one.
fn is_founded(world: &World) -> Result<(), String> {
    world.is_healthy()?;
    let shards = world.map().ok_or("no node has a map")?.shards;
    let used: BTreeSet<_> = shards.values().flat_map(|shard| &shard.replicas).collect();
    let must_spread = world.spec.replication == 1 && world.spec.auto_shards;
    if must_spread && used.len() < world.spec.workers.min(shards.len()) {
        return Err(format!("the shards lie only on {used:?}"));
    }
    Ok(())
}

/// A cluster of one coordinator and one shard.
pub(crate) fn one_shard(workers: usize) -> Spec {
    Spec { coordinators: 1, workers, spares: 0, shards: 1, ..Spec::default() }
}

pub(crate) fn violation(what: impl Display) -> Failure {
    Failure::InvariantViolated(what.to_string())
}

/// Returns the leader of a group, and fails if there is none.
pub(crate) fn leader(world: &World, group: GroupId) -> Result<NodeIndex, Failure> {
    world.leader(group).map(|(place, _)| place).ok_or_else(|| violation("no leader"))
}

/// Lets the clients' last operations end, and checks their history.
pub(crate) fn finish(world: &mut World, clients: &mut Clients) -> Result<(), Failure> {
    clients.paused = true;
    let deadline = world.now + ANSWER_MS;
    while !clients.are_idle() {
        world.tick()?;
        clients.step(world)?;
        if world.now >= deadline {
            return Err(Failure::TimedOut("clients are answered at the end".into()));
        }
    }
    clients.judge().map(drop)
}

/// Writes a value, and fails unless the write is acknowledged.
pub(crate) fn write(world: &mut World, at: NodeIndex, row: &str, value: u64) -> Result<(), Failure> {
    requests::put(world, at, row, value)?.map_err(|error| violation(format!("write {value}: {error}")))
}

/// Compacts a node's logs as far as possible.
pub(crate) fn compact(world: &mut World, place: NodeIndex) -> Result<(), Failure> {
    compact_all(world, &[place])
}

/// Does the same on several nodes at once.
pub(crate) fn compact_all(world: &mut World, places: &[NodeIndex]) -> Result<(), Failure> {
    for node in places.iter().map(|place| &world.nodes[*place]) {
        let limits =
            LogLimits { reclaimable_bytes: 1, retain_for_lagging: 0, keep: 0, ..LogLimits::within(u64::MAX) };
        let host = node.headless().expect("it is up").host().clone();
        node.handle().expect("it is up").spawn(async move {
            for _ in 0..4 {
                // Fails only with the node.
                let _ = host.compact(&limits).await;
                sleep_until(Instant::now() + Duration::from_millis(50)).await;
            }
        });
    }
    world.ticks(1_000)
}
