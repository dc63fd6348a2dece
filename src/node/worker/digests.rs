//! A worker's part in the comparison of replicas: it pins, hashes, and accepts the verdict.

use std::time::Duration;

use quoring_api::{
    error::Error,
    ids::{GroupId, KeyRange, PinId},
};
use quoring_core::shard::digest::{self, Step};
use raft_store::random;
use tokio::time::{Instant, sleep};

use super::replicas::{led_replica, replica};
use crate::{
    cluster::rpc::verify::{FenceReplica, HashReplica, PinnedReplicas},
    node::state::Node,
    runtime::tasks::spawn_blocking,
};

/// One call hashes the bytes of a second, divided by this, so that round trips do not bound the rate.
const DIGEST_STEPS_PER_SECOND: u64 = 4;

/// The most that one call hashes, bytes.
const MAX_DIGEST_STEP_BYTES: u64 = 32 << 20;

/// Time for a replica to apply the entry with a pin. One that gets a snapshot instead never does.
const PIN_ARRIVAL_TIMEOUT: Duration = Duration::from_secs(3);

/// Interval between checks whether it has.
const PIN_ARRIVAL_INTERVAL: Duration = Duration::from_millis(10);

/// Makes all replicas of a shard that this node leads pin their states at one index.
pub(in crate::node) async fn pin(
    node: &Node,
    group: GroupId,
    deadline: Instant,
) -> Result<PinnedReplicas, Error> {
    let (group, pin) = (led_replica(node, group)?, PinId(random::value()));
    let index = group.pin(pin, deadline).await?.index;
    Ok(PinnedReplicas { pin, index, voters: group.status().voters.into_iter().collect() })
}

/// Hashes a part of a pinned state, and takes as long for it as the maximum rate requires.
pub(in crate::node) async fn hash(node: &Node, request: HashReplica) -> Result<Option<Step>, Error> {
    let (HashReplica { group, pin: id, from }, began) = (request, Instant::now());
    let pin = loop {
        match node.pins().get(group, id) {
            _ if node.host.store().is_corrupted() => return Ok(None),
            Some(pin) => break pin,
            None if began.elapsed() < PIN_ARRIVAL_TIMEOUT => replica(node, group)?,
            None => return Err(Error::NotFound("this replica does not have the state at that index".into())),
        };
        sleep(PIN_ARRIVAL_INTERVAL).await;
    };
    let key_range = pin.key_range.unwrap_or(KeyRange::FULL);
    let rate = node.host.throttle.rate();
    let step_bytes = MAX_DIGEST_STEP_BYTES.min(rate / DIGEST_STEPS_PER_SECOND);
    let step = spawn_blocking(move || digest::step(&pin.applied_view(), group, key_range, from, step_bytes));
    let step = match step.await.map_err(unavailable)? {
        Err(_) if node.host.store().is_corrupted() => return Ok(None),
        step => step.map_err(unavailable)?,
    };
    let mut bytes = step.digest.bytes;
    match step.next {
        Some(_) => bytes = bytes.max(step_bytes),
        None => node.pins().release(id),
    }
    let least = Duration::from_secs_f64(bytes as f64 / rate as f64);
    sleep(least.saturating_sub(began.elapsed())).await;
    Ok(Some(step))
}

/// Takes all shards on this node out of service, until [`crate::node::storage::corruption`] has rebuilt them.
/// The cause is unknown, and the wrong cells may belong to another shard by now. The replicas keep voting and
/// acknowledging: their logs are not in doubt.
pub(in crate::node) async fn fence(
    node: &Node,
    FenceReplica { group, index }: FenceReplica,
) -> Result<(), Error> {
    let store = node.host.store().clone();
    let what = format!("shard {group} differs from a majority of its replicas at index {index}");
    spawn_blocking(move || store.report_divergence(what)).await.map_err(unavailable)?.map_err(unavailable)
}

fn unavailable(error: impl std::fmt::Display) -> Error {
    Error::Unavailable(error.to_string())
}
