//! Clock exchange between nodes. From the other nodes' clocks, each node derives the time that it stamps
//! entries with ([`crate::runtime::clock::agreement`]). A node asks the members of all its groups and the
//! coordinators. Their answers are also signs of life ([`super::failure_detector`]).

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures_util::future::join_all;
use parking_lot::Mutex;
use quoring_api::{
    error::Error,
    ids::{GroupId, NodeId},
};
use quoring_core::ring::map::IndexedMap;
use tokio::{
    sync::Notify,
    time::{Instant, timeout},
};

use super::reach;
use crate::{
    cluster::{
        consensus::group::Group,
        peer::{ConnectionClass, Peer},
        replica::ShardReplica,
    },
    node::state::{Node, UNFIT_TRANSFER_TIMEOUT},
    runtime::clock::agreement::{MAX_ROUND_TRIP_MS, SAMPLE_TTL_MS, Voters},
};

/// Interval between evaluations of the samples.
const TICK_INTERVAL: Duration = Duration::from_millis(200);

/// Interval between calls to one node, and between attempts to hand leaderships over.
const CLOCK_EXCHANGE_INTERVAL: Duration = Duration::from_secs(1);

/// This node hands over a group whose voters have not confirmed its time for this long. The delay leaves time
/// to ask the voters of a new group.
const UNCONFIRMED_TIMEOUT: Duration = Duration::from_secs(2);

/// Calls to the other nodes.
#[derive(Default)]
struct Polls {
    /// When each node was last asked.
    last: BTreeMap<NodeId, Instant>,
    /// Nodes that have not answered yet.
    in_flight: BTreeSet<NodeId>,
    /// Nodes that have not answered the call for a slow sample yet.
    slow: BTreeSet<NodeId>,
}

/// Exchanges clocks with the other nodes, and hands over the groups that this node's clock is unfit for, as
/// long as the node runs.
pub(in crate::node) async fn run(node: Arc<Node>) {
    let (polls, news) = (Arc::<Mutex<Polls>>::default(), Arc::new(Notify::new()));
    let mut handed_over: Option<Instant> = None;
    let (mut confirmed, mut ticked) = (BTreeMap::<GroupId, Instant>::new(), Instant::now());
    while !node.is_stopping() {
        let groups = node.host.all();
        let voters: Vec<Voters> = groups.iter().map(|group| group.voter_sets()).collect();
        let map = node.router.map();
        let peers = peers(&node, &groups, map.as_deref());
        node.contacts.lock().tick(&peers, Instant::now());
        reach::update(&node, map.as_deref());
        for peer in peers {
            poll(&node, peer, &polls, &news);
        }
        let is_off = node.host.clock().tick(node.id(), &voters);
        node.links.set_distance(node.host.clock().distance());
        let now = Instant::now();
        // A node that was paused has asked nobody meanwhile.
        if now - std::mem::replace(&mut ticked, now) >= UNCONFIRMED_TIMEOUT {
            confirmed.clear();
        }
        confirmed.retain(|id, _| groups.iter().any(|group| group.id() == *id));
        let mut unfit = Vec::new();
        let is_shard = |group: &Group| ShardReplica::of(group).is_some();
        for (group, voters) in groups.iter().zip(&voters).filter(|(group, _)| is_shard(group)) {
            let is_confirmed = node.host.clock().is_confirmed(voters);
            group.set_clock_confirmed(is_confirmed);
            let last = confirmed.entry(group.id()).or_insert(now);
            if is_confirmed || group.term_and_membership().is_none() {
                *last = now;
            }
            if group.is_leader() && (is_off || *last + UNCONFIRMED_TIMEOUT <= now) {
                unfit.push(group);
            }
        }
        if !unfit.is_empty() && handed_over.is_none_or(|at| at.elapsed() >= CLOCK_EXCHANGE_INTERVAL) {
            let why =
                if is_off { "the clock of this node is wrong" } else { "too few voters confirm the time" };
            tracing::warn!(groups = unfit.len(), "transfer leaderships: {why}");
            handed_over = Some(now);
            let (lives, deadline) = (|id| !node.links.is_down(id), now + UNFIT_TRANSFER_TIMEOUT);
            join_all(unfit.iter().map(|group| group.transfer_leadership(lives, deadline))).await;
        }
        // A timeout is the ordinary case.
        let _ = timeout(TICK_INTERVAL, news.notified()).await;
    }
}

fn peers(node: &Node, groups: &[Arc<Group>], map: Option<&IndexedMap>) -> BTreeSet<NodeId> {
    let mut peers: BTreeSet<NodeId> = groups.iter().flat_map(|group| group.members().into_keys()).collect();
    if let Some(map) = map {
        peers.extend(map.coordinators.keys().copied());
        // A group that has not begun has no members except those in the map.
        let shards = groups.iter().filter_map(|group| map.shard(group.id()));
        // A node that starts has its map before its groups. A peer that it does not ask counts as silent.
        let shards = shards.chain(node.id().into_iter().flat_map(|me| map.shards_of(me)));
        peers.extend(shards.flat_map(|(_, shard)| shard.replicas.iter().copied()));
    }
    if let Some(me) = node.id() {
        peers.remove(&me);
    }
    peers
}

/// Asks a node for its clock, unless it was asked within `CLOCK_EXCHANGE_INTERVAL` or has not answered yet.
fn poll(node: &Arc<Node>, peer: NodeId, polls: &Arc<Mutex<Polls>>, news: &Arc<Notify>) {
    {
        let mut polls = polls.lock();
        let is_recent = polls.last.get(&peer).is_some_and(|last| last.elapsed() < CLOCK_EXCHANGE_INTERVAL);
        if is_recent || !polls.in_flight.insert(peer) {
            return;
        }
        polls.last.insert(peer, Instant::now());
    }
    let (tasks, node, polls, news) = (&node.tasks, node.clone(), polls.clone(), news.clone());
    tasks.spawn("read a clock", async move {
        let (sent, sent_ms) = (Instant::now(), node.host.clock().elapsed_ms());
        let deadline = sent + Duration::from_millis(MAX_ROUND_TRIP_MS);
        let answer = node.router.fetch_clock(peer, deadline).await;
        polls.lock().in_flight.remove(&peer);
        if Instant::now() >= deadline {
            poll_slowly(&node, peer, &polls);
        }
        if matches!(answer, Ok(_) | Err(Error::Busy(_))) {
            node.contacts.lock().record_reply(peer);
        }
        match answer {
            Ok(reading) => {
                node.contacts.lock().record_round_trip(peer, sent..Instant::now());
                node.host.clock().record_sample(peer, sent_ms, reading.wall, reading.stamp);
                // Only the first agreement is urgent.
                if node.host.clock().stamp().is_none() {
                    news.notify_one();
                }
                // A connection to a distant peer takes seconds. A new leader's first commit must not wait
                // for that, so followers connect to each other beforehand.
                if !node.host.clock().distance().is_zero() {
                    let soon = Instant::now() + CLOCK_EXCHANGE_INTERVAL;
                    let _ = node.links.connection(&Peer::Node(peer), ConnectionClass::Main, soon).await;
                }
            }
            Err(_) => tracing::debug!(%peer, "no reply about the clock"),
        }
    });
}

/// Asks a node that has not answered in time again, and waits as long as a sample counts. Otherwise a leader
/// behind saturated links would stop its writes, although the links still carry them.
fn poll_slowly(node: &Arc<Node>, peer: NodeId, polls: &Arc<Mutex<Polls>>) {
    if !polls.lock().slow.insert(peer) {
        return;
    }
    let tasks = &node.tasks;
    let node = node.clone();
    let polls = polls.clone();
    tasks.spawn("read a clock slowly", async move {
        let sent_ms = node.host.clock().elapsed_ms();
        let deadline = Instant::now() + Duration::from_millis(SAMPLE_TTL_MS);
        if let Ok(reading) = node.router.fetch_clock(peer, deadline).await {
            node.host.clock().record_slow_sample(peer, sent_ms, reading.stamp.unwrap_or(reading.wall));
        }
        polls.lock().slow.remove(&peer);
    });
}
