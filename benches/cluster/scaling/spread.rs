//! The wait until a cluster has, by itself, spread its shards and their leaders over all workers.

use std::time::{Duration, Instant};

use serde_json::Value;

use crate::{Error, growth::nodes, systems::pause};

/// Timeout for all splits, moves and changes of leaders.
const SPREAD_TIMEOUT: Duration = Duration::from_secs(240);

/// The map counts as final once it has not changed for this long. The coordinators plan by heartbeats, so
/// this is longer than their interval.
const UNCHANGED_FOR: Duration = Duration::from_secs(7);

/// The number of positions on the ring.
const RING: f64 = u64::MAX as f64;

/// Returns `/cluster` once each of these nodes leads a shard and nothing changes any more.
pub(super) fn until_spread(ports: &[u16]) -> Result<Value, Error> {
    let begun = Instant::now();
    let (mut epoch, mut changed) = (Value::Null, begun);
    let mut why = "the map kept changing".to_owned();
    while begun.elapsed() < SPREAD_TIMEOUT {
        match nodes::cluster(ports).and_then(|cluster| check(&cluster, ports.len()).map(|()| cluster)) {
            Ok(cluster) if cluster["epoch"] != epoch => {
                (epoch, changed) = (cluster["epoch"].clone(), Instant::now());
            }
            Ok(cluster) if changed.elapsed() >= UNCHANGED_FOR => return Ok(cluster),
            Ok(_) => {}
            Err(error) => (why, changed) = (error.to_string(), Instant::now()),
        }
        pause();
    }
    Err(format!("the cluster has not spread over {} nodes in {SPREAD_TIMEOUT:?}: {why}", ports.len()).into())
}

/// Fails with what the cluster has yet to do.
fn check(cluster: &Value, workers: usize) -> Result<(), Error> {
    let leaders = leading_workers(cluster);
    if leaders < workers {
        return Err(format!("only {leaders} workers lead a shard").into());
    }
    if !list(cluster, "moves").is_empty() {
        return Err("shards are moving".into());
    }
    match list(cluster, "shards").iter().find(|shard| shard["leader"] != shard["replicas"][0]) {
        Some(shard) => Err(format!("shard {} lacks its preferred leader", shard["id"]).into()),
        None => Ok(()),
    }
}

/// Returns the number of workers that lead a shard.
pub(super) fn leading_workers(cluster: &Value) -> usize {
    let leads = |worker: &&Value| worker["leads"].as_u64().is_some_and(|shards| shards > 0);
    list(cluster, "workers").iter().filter(leads).count()
}

/// Returns the largest share of the ring that one worker leads, which bounds what more nodes can gain.
pub(super) fn largest_share(cluster: &Value) -> f64 {
    let share = |shard: &Value| {
        let position = |name: &str| u64::from_str_radix(shard[name].as_str()?, 16).ok();
        // An end of zero is the ring's end.
        Some(position("end")?.wrapping_sub(1).wrapping_sub(position("start")?) as f64 / RING)
    };
    let led_by = |worker: &Value| {
        list(cluster, "shards").iter().filter(|shard| shard["leader"] == worker["id"]).filter_map(share).sum()
    };
    list(cluster, "workers").iter().map(led_by).fold(0.0, f64::max)
}

pub(super) fn list<'v>(cluster: &'v Value, name: &str) -> &'v [Value] {
    cluster[name].as_array().map_or(&[], Vec::as_slice)
}
