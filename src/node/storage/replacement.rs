//! Repair of a damaged log: the node sets its store aside, and returns as a new member.
//!
//! A log that is cut at the damage has forgotten votes and acknowledgements, and so has one that is emptied
//! under its old name (Alagappan et al., "Protocol-Aware Recovery for Consensus-Based Storage", FAST 2018).
//! Here the old member never speaks again: to Raft it has crashed for good. The new store has another id and
//! gets another number. It votes in a group only after a membership change, which a majority of the old
//! members must commit without it. That majority has every committed entry. Until there is one, the successor
//! waits. Above all it bootstraps no cluster, whatever its arguments say.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use quoring_api::{
    error::Error,
    ids::{GroupId, NodeId},
};
use quoring_core::{
    config::{self, Address},
    quorum::is_majority,
    ring::map::ClusterMap,
};
use raft_store::{Options, Store, StoreError};
use tokio::time::{Instant, sleep, timeout};

use crate::{
    cluster::{
        peer::Peer,
        rpc::coordinator::{AddCoordinator, GetCoordinators},
    },
    node::state::Node,
    runtime::{
        durable::{self, Readers},
        tasks::spawn_blocking,
        throttle::Throttle,
    },
};

/// The file with the addresses through which a successor finds the cluster. The map is lost with the log, and
/// the node's arguments may name no other node.
const SEEDS_FILE: &str = "seeds";

/// The file with the address at which the directory last ran.
const ADDRESS_FILE: &str = "address";

/// Interval between checks of the voters for that file.
const SEEDS_INTERVAL: Duration = Duration::from_secs(1);

/// Interval between attempts to take the place of the old member.
const REPLACEMENT_INTERVAL: Duration = Duration::from_millis(500);

/// Time limit for one attempt.
const REPLACEMENT_TIMEOUT: Duration = Duration::from_secs(5);

/// Opens the store, or a successor if its log is damaged and other nodes have its groups. Blocks.
///
/// A copy of a running node often has a torn log, and its successor would wait to evict the original. A
/// directory that last ran at another address than `me` therefore gets none.
pub(in crate::node) fn open(options: Options, me: Option<&Address>) -> Result<Store, StoreError> {
    let opened = match Store::open(options.clone()) {
        // A read error may pass.
        Err(StoreError::LogCorrupted { .. }) => Store::open(options.clone()),
        opened => opened,
    };
    match (opened, &options.dir) {
        (Err(StoreError::LogCorrupted { reason, .. }), Some(dir)) if !read_seeds(dir).is_empty() => {
            let former = fs::read_to_string(dir.join(ADDRESS_FILE)).ok();
            if let Some(former) = former.filter(|former| me.is_some_and(|me| me.to_string() != former.trim()))
            {
                let what = format!(
                    "{reason}. It may be a copy of the running node at {}: start on an empty directory, or, if that \
                     node has moved here, remove the file `{ADDRESS_FILE}`",
                    former.trim()
                );
                return Err(StoreError::Damaged { dir: dir.clone(), what });
            }
            let aside = raft_store::set_aside(dir, &reason)?;
            tracing::error!(reason, aside = %aside.display(), "the log is damaged; return as a new member");
            Store::open(options)
        }
        (opened, _) => opened,
    }
}

/// If the store is a successor, makes the node join its cluster and bootstrap none. Returns the nodes to ask.
pub(in crate::node) fn prepare(
    config: &mut config::Node,
    store: &Store,
) -> Result<Option<Vec<Peer>>, StoreError> {
    if !store.is_successor()? {
        return Ok(None);
    }
    let mut seeds = config.dir.as_deref().map(read_seeds).unwrap_or_default();
    if let Some(coordinator) = &mut config.coordinator {
        seeds.append(&mut coordinator.peers);
    }
    if let Some(dns) = &mut config.dns {
        dns.bootstrap_expect = None;
    }
    seeds.extend(config.worker.iter().flat_map(|worker| worker.join.clone()));
    seeds.retain(|seed| *seed != config.advertise);
    seeds.sort();
    seeds.dedup();
    if let Some(worker) = &mut config.worker {
        worker.join.clone_from(&seeds);
    }
    Ok(Some(seeds.iter().map(|seed| Peer::Addr(seed.to_string())).collect()))
}

/// Takes the place of the old member. A worker does so by joining under its old id; a coordinator has itself
/// added at its old address.
pub(in crate::node) async fn run(node: Arc<Node>, config: config::Node, seeds: Vec<Peer>) {
    let log_throttle = Throttle::default();
    while !node.is_stopping() {
        sleep(REPLACEMENT_INTERVAL).await;
        if config.worker.is_none() {
            node.router.set_seeds(seeds.clone());
        } else if !node.is_listed_worker() {
            continue;
        }
        let seated = if config.coordinator.is_some() { claim_seat(&node).await } else { Ok(()) };
        match seated {
            // Until then a restart must not bootstrap.
            Ok(()) if node.has_joined() => {
                let store = node.host.store().clone();
                if let Ok(Err(error)) = spawn_blocking(move || store.complete_succession()).await {
                    node.log_error("record that the damaged store was replaced", &error);
                }
                return;
            }
            Ok(()) => {}
            Err(error) => {
                if let Some(omitted) = log_throttle.pass() {
                    tracing::warn!(%error, omitted, "replace the coordinator whose log is damaged");
                }
            }
        }
    }
}

/// Replaces the coordinator at this node's address, unless that is done or there is none.
async fn claim_seat(node: &Node) -> Result<(), Error> {
    let (addr, deadline) = (node.advertise.to_string(), Instant::now() + REPLACEMENT_TIMEOUT);
    let members = node.router.coordinate(GetCoordinators, deadline).await?.members;
    if !node.is_listed_coordinator() && members.values().any(|member| *member == addr) {
        node.router.coordinate(AddCoordinator { addr }, deadline).await?;
    }
    Ok(())
}

/// Keeps the file of seeds up to date, as long as the node runs.
pub(in crate::node) async fn record_seeds(node: Arc<Node>, dir: PathBuf) {
    let (mut epochs, mut recorded) = (node.router.epochs(), None);
    // A store that is being abandoned relies on the file as it is.
    while !node.is_stopping() && !node.host.is_leaving() {
        let is_own = !node.links.is_held() && node.links.rolled_back_from().is_none();
        if let (Some(map), Some(me), true) = (node.router.map(), node.id(), is_own) {
            let now = if is_needed_as_voter(&node, me) { String::new() } else { seeds(&map, me) };
            if recorded.as_ref() != Some(&now) {
                node.has_seeds.store(false, Ordering::SeqCst);
                let (dir, text, address) = (dir.clone(), now.clone(), format!("{}\n", node.advertise));
                let write = move || {
                    save_if_changed(&dir, ADDRESS_FILE, &address)
                        .and_then(|()| save_if_changed(&dir, SEEDS_FILE, &text))
                };
                match spawn_blocking(write).await.map_err(io::Error::other).flatten() {
                    Ok(()) => node.has_seeds.store(!recorded.insert(now).is_empty(), Ordering::SeqCst),
                    Err(error) => {
                        tracing::warn!(%error, "record the addresses of the coordinators");
                        recorded = None;
                    }
                }
            }
        }
        // The sender lives as long as the router; a timeout is the ordinary case.
        let _ = timeout(SEEDS_INTERVAL, epochs.changed()).await;
    }
}

/// Returns whether the voters of any group here have no majority without this node. The map may be ahead of
/// them.
fn is_needed_as_voter(node: &Node, me: NodeId) -> bool {
    node.host.store().groups().into_iter().map(|id| node.host.known_voters(GroupId(id))).any(|voters| {
        let mut sets = voters.committed.sets.iter().chain(&voters.latest.sets);
        sets.any(|set| set.contains(&me) && !is_majority(set.len() - 1, set.len()))
    })
}

/// Returns the addresses of the other coordinators, a line each. A node gets none if one of its groups has no
/// majority without it, as no successor would be admitted. Nor does one that was removed.
fn seeds(map: &ClusterMap, me: NodeId) -> String {
    let is_member = map.workers.contains_key(&me) || map.coordinators.contains_key(&me);
    let coordinators = map.coordinators.contains_key(&me).then_some(map.coordinators.len());
    let mut sizes = map.shards_of(me).map(|(_, shard)| shard.replicas.len()).chain(coordinators);
    if !is_member || sizes.any(|size| !is_majority(size - 1, size)) {
        return String::new();
    }
    let others = map.coordinators.iter().filter(|(id, _)| **id != me);
    others.map(|(_, other)| other.addr.clone() + "\n").collect()
}

fn read_seeds(dir: &Path) -> Vec<Address> {
    let bytes = fs::read(dir.join(SEEDS_FILE)).unwrap_or_default();
    String::from_utf8_lossy(&bytes).lines().filter_map(|line| line.parse().ok()).collect()
}

fn save_if_changed(dir: &Path, name: &str, text: &str) -> io::Result<()> {
    let path = dir.join(name);
    if fs::read(&path).unwrap_or_default() == text.as_bytes() {
        return Ok(());
    }
    durable::replace(&path, text, Readers::All).map(drop)
}
