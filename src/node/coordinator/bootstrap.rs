//! Bootstrap: how the coordinator group begins.
//!
//! A coordinator's number is its position in the sorted `--peers`. Each coordinator starts the group empty.
//! The first one, the founder, asks every coordinator on its list for its promise, itself before the others.
//! With the promises of all, it initializes the group with its members, each identified by its store.
//!
//! No two groups have a member in common, whatever lists the coordinators were given, and whenever they
//! crash:
//! - A store promises itself to one founder, which is a store too. The promise is on disk before it is sent,
//!   and is never taken back ([`handle_promise`]).
//! - A founder names only stores that have promised themselves to it, and begins one group: once its log has
//!   members, it gives no promise and asks for none.
//! - Messages are addressed to a store, not to a network address (`peer::hello`), so only named members take
//!   part.
//!
//! Equal lists are required to catch typing errors, which would otherwise show much later. `tests/models`
//! explores the states, and also variants in which promises end in some way; each of these makes two groups.
//!
//! A promise has a cost: if the founder loses its directory before the group has begun, the coordinators that
//! had promised themselves to it can bootstrap with no other founder. The founder therefore first asks
//! whether all *would* promise, and only then for the promises. That leaves a risky moment, where days might
//! otherwise pass until the last machine is up. A coordinator that gets stuck nevertheless reports that, and
//! the remedy: an empty directory. That decision is for an operator who knows that no group has begun.
//!
//! A coordinator that lost its directory learns that the group has members. It then bootstraps nothing and
//! waits to be admitted ([`super::membership`]), as a coordinator without peers does from the start.

use std::{
    collections::{BTreeMap, BTreeSet},
    future::pending,
    sync::Arc,
    time::Duration,
};

use futures_util::future::join_all;
use quoring_api::{
    error::Error,
    ids::{GroupId, NodeId, StoreId},
};
use quoring_core::{config::Address, ring::map};
use tokio::time::{Instant, sleep};

use super::{group::start, state::Coordinator};
use crate::{
    cluster::{
        peer::Peer,
        replica::CoordinatorReplica,
        rpc::coordinator::{BootstrapState, GetBootstrapState, PromiseRefused, RequestPromise},
    },
    node::{
        identity::{self, Promise},
        not_ready::{self, NotReady},
        state::Node,
    },
    runtime::tasks::spawn_blocking,
};

/// Interval between attempts to reach all the other coordinators.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Time limit for one call.
const BOOTSTRAP_CALL_TIMEOUT: Duration = Duration::from_secs(1);

const WAITING: &str = "waiting for the coordinator group to be initialized";

/// Bootstraps the group with this coordinator's peers, or waits until the coordinator is admitted to an
/// existing group.
pub(super) async fn bootstrap_or_join(coordinator: &Arc<Coordinator>) -> anyhow::Result<CoordinatorReplica> {
    let (node, peers) = (&coordinator.node, coordinator.peers());
    let place = peers.iter().position(|peer| *peer == node.advertise).filter(|_| !node.has_joined());
    let bootstrap = async {
        let Some(place) = place else {
            coordinator.readiness.set(Some(match binding_promise(node)? {
                Some(promise) => NotReady::Bootstrapping(promised_elsewhere_message(node, &promise)),
                None => {
                    coordinator.admission.open();
                    NotReady::WaitingForAdmission(node.advertise.clone())
                }
            }));
            return pending().await;
        };
        let number = NodeId(place as u64 + 1);
        node.set_member(number, None)?;
        let group = start(coordinator, number).await?;
        if place == 0 {
            bootstrap_group(coordinator, &group).await?;
            return Ok(group);
        }
        wait_for_bootstrap(coordinator, &group).await;
        // A node that has joined a cluster as a worker has stopped this group, which ends the wait. It may
        // still be admitted.
        if coordinator.admission.close(|| node.runs(&group)).await { Ok(group) } else { pending().await }
    };
    tokio::select! {
        group = bootstrap => group,
        number = coordinator.admission.admitted() => {
            coordinator.readiness.set(Some(NotReady::BeingAdded));
            start(coordinator, number).await
        }
    }
}

/// Initializes the group with its members, once every coordinator on the list has promised itself to this
/// one.
async fn bootstrap_group(coordinator: &Arc<Coordinator>, group: &CoordinatorReplica) -> anyhow::Result<()> {
    let node = &coordinator.node;
    while !node.is_stopping() && node.runs(group) {
        // Ask for no binding promise before all coordinators have said that they would give it.
        let asked = match request_promises(coordinator, false).await {
            Ok(_) => request_promises(coordinator, true).await,
            refused => refused,
        };
        match asked {
            Ok(all) => {
                if !coordinator.admission.close(|| node.runs(group)).await {
                    return pending().await;
                }
                let coordinators: BTreeMap<_, _> = (1..).map(NodeId).zip(all).collect();
                let members = coordinators
                    .iter()
                    .map(|(id, c)| (*id, raft_store::types::Node { addr: c.addr.clone(), store: c.store.0 }));
                node.add_coordinators(&coordinators);
                group.initialize(members.collect()).await?;
                return Ok(());
            }
            Err(why) => coordinator.readiness.set(Some(NotReady::Bootstrapping(why))),
        }
        sleep(RETRY_INTERVAL).await;
    }
    pending().await
}

/// Asks every coordinator on the list for its promise, or, without `bind`, whether it would give it. On
/// failure, returns one reason; a refusal takes precedence over a missing answer.
async fn request_promises(
    coordinator: &Arc<Coordinator>,
    bind: bool,
) -> Result<Vec<map::Coordinator>, String> {
    let (node, peers) = (&coordinator.node, coordinator.peers());
    let call = RequestPromise {
        founder: own_store_id(node),
        addr: node.advertise.to_string(),
        peers: peers.iter().map(Address::to_string).collect(),
        bind,
    };
    // This store first: while it may still promise itself to another founder, it must not be counted.
    let own = handle_promise(coordinator, &call).await;
    let own = own.map_err(|error| error.to_string())?.map_err(|not| not.why)?;
    let ask = async |peer: &Address| {
        let addr = peer.to_string();
        if *peer == node.advertise {
            return Ok(Ok(map::Coordinator { addr, store: own }));
        }
        let asked = Peer::Addr(addr.clone());
        let told = node.router.call_node(&asked, &call, Instant::now() + BOOTSTRAP_CALL_TIMEOUT).await?;
        Ok(told.map(|store| map::Coordinator { addr, store }))
    };
    let told: Vec<Result<_, Error>> = join_all(peers.iter().map(&ask)).await;
    let refusals = || told.iter().flatten().filter_map(|told| told.as_ref().err());
    if let Some(begun) = refusals().find(|not| not.begun) {
        coordinator.admission.open();
        return Err(begun.why.clone());
    }
    if let Some(not) = refusals().next() {
        return Err(not.why.clone());
    }
    let all: Result<Result<Vec<_>, PromiseRefused>, Error> = told.into_iter().collect();
    match all {
        // A stale DNS record can lead to another coordinator of the list.
        Ok(Ok(all)) if all.iter().map(|one| one.store).collect::<BTreeSet<_>>().len() < all.len() => {
            Err("two of the peers' names lead to one coordinator; correct them, and restart this one".into())
        }
        Ok(Ok(all)) => Ok(all),
        Ok(Err(not)) => Err(not.why),
        Err(error) => Err(format!("waiting for the other coordinators: {error}")),
    }
}

/// Promises this store to a founder, durably, if it may.
pub(in crate::node) async fn handle_promise(
    coordinator: &Coordinator,
    request: &RequestPromise,
) -> Result<Result<StoreId, PromiseRefused>, Error> {
    let RequestPromise { founder, addr, peers, bind } = request;
    // Admission takes the same lock: a store either promises itself to a founder or is admitted.
    let _guard = coordinator.admission.lock().await;
    let asks = Promise { founder: *founder, addr: addr.clone(), peers: peers.clone() };
    let decision = evaluate_promise(coordinator, &asks).await?;
    coordinator.refused_founders.note(*founder, decision.as_ref().err().map(|not| not.why.as_str()));
    if decision.is_ok() && *bind {
        let store = coordinator.node.host.store().clone();
        // The promise is on disk before it is sent.
        let kept = spawn_blocking(move || match identity::promise(&store)? {
            Some(known) if known == asks => Ok(()),
            _ => identity::set_promise(&store, &asks),
        });
        kept.await
            .map_err(|error| anyhow::anyhow!(error))
            .flatten()
            .map_err(|error| Error::Unavailable(format!("cannot store the bootstrap promise: {error:#}")))?;
    }
    Ok(decision.map(|()| own_store_id(&coordinator.node)))
}

/// Decides whether this store may promise itself to a founder.
async fn evaluate_promise(
    coordinator: &Coordinator,
    asks: &Promise,
) -> Result<Result<(), PromiseRefused>, Error> {
    let node = &coordinator.node;
    let (me, founder) = (&node.advertise, &asks.addr);
    if coordinator.peers.get().is_none() {
        return Err(Error::Unavailable(format!("the coordinator at {me} is still looking for its peers")));
    }
    let own: Vec<String> = coordinator.peers().iter().map(Address::to_string).collect();
    let lists = match own == asks.peers {
        true => None,
        false if own.is_empty() => Some(format!(
            "the coordinator at {me} was started with --join, but the one at {founder} lists it in its \
             --peers {}",
            asks.peers.join(",")
        )),
        false => Some(format!(
            "--peers differ: the coordinator at {me} was started with {}, the one at {founder} with {}; start both \
             with the same list",
            own.join(","),
            asks.peers.join(",")
        )),
    };
    let (votes, has_members) = match node.coordinator_group() {
        Some(group) => (group.is_initialized().await?, group.has_members().await?),
        None if node.host.store().groups().contains(&GroupId::COORDINATOR.0) => {
            return Err(Error::Unavailable(format!("the coordinator at {me} is being started")));
        }
        None => (false, false),
    };
    if has_members || node.member().is_some_and(|member| member.cluster.is_some()) {
        let mut why = lost_directory_message(node, &me.to_string(), founder);
        if let Some(lists) = lists {
            why = format!("{why}; if it is meant to bootstrap another cluster: {lists}");
        }
        return Ok(Err(PromiseRefused { why, begun: true }));
    }
    let no = |why| Ok(Err(PromiseRefused { why, begun: false }));
    if let Some(lists) = lists {
        return no(lists);
    }
    let failed = |error: anyhow::Error| Error::Unavailable(format!("{error:#}"));
    match identity::promise(node.host.store()).map_err(failed)? {
        Some(known) if known.founder != asks.founder => no(promised_elsewhere_message(node, &known)),
        // The founder asks again only if its log is empty. Whatever it sends is on its own disk first, so any
        // vote that this store has from it is for a group that no store has.
        Some(_) => Ok(Ok(())),
        None if votes => no(format!(
            "the coordinator at {me} has already voted in a group; if no coordinator is ready, start it on \
             an empty directory"
        )),
        None => Ok(Ok(())),
    }
}

/// Waits until the group has members, and keeps the reason why this coordinator is not ready up to date.
pub(super) async fn wait_for_bootstrap(coordinator: &Coordinator, group: &CoordinatorReplica) {
    while !coordinator.node.is_stopping() {
        // A vote alone does not make a group: the candidate may be lost before any other store has its log.
        if matches!(group.has_members().await, Ok(true) | Err(_)) {
            return;
        }
        let why = poll_peers(coordinator).await;
        coordinator.readiness.set(Some(NotReady::Bootstrapping(why)));
        sleep(RETRY_INTERVAL).await;
    }
}

/// Asks the other coordinators for their state, and returns what this one waits for.
async fn poll_peers(coordinator: &Coordinator) -> String {
    let (node, peers) = (&coordinator.node, coordinator.other_peers());
    let ask = async |peer: &Peer| {
        let deadline = Instant::now() + BOOTSTRAP_CALL_TIMEOUT;
        let state = node.router.call_node(peer, &GetBootstrapState, deadline).await;
        state.map(|state| (state.store, state.stores, state.addr))
    };
    let told = join_all(peers.iter().map(&ask)).await;
    let promise = identity::promise(node.host.store()).ok().flatten();
    let elsewhere = promise.as_ref().filter(|promise| promise.founder != own_store_id(node));
    let begun = told.iter().flatten().find(|(_, stores, _)| !stores.is_empty());
    if let Some((_, stores, addr)) = begun {
        // The group names this store, so its leader will call.
        if stores.contains(&own_store_id(node)) {
            return WAITING.into();
        }
        if let Some(promise) = elsewhere {
            return format!(
                "{addr} is a member of a coordinator group and this coordinator is not, but it has promised \
                 to join the group bootstrapped by {}: start it on an empty directory, with --join; then, {}",
                promise.addr,
                not_ready::admission(node.advertise.as_str(), &[addr.as_str()], node.links.requires_tls())
            );
        }
        coordinator.admission.open();
        return lost_directory_message(node, addr, &node.advertise.to_string());
    }
    if let Some(promise) = elsewhere {
        let own: Vec<String> = coordinator.peers().iter().map(Address::to_string).collect();
        let is_other = |(store, _, addr): &(StoreId, Vec<StoreId>, String)| {
            *addr == promise.addr && *store != promise.founder
        };
        // The group has members at the founder first, and then at others on its list. The founder's store is
        // gone, and each of the others has just answered that it has no members.
        let is_void =
            own == promise.peers && told.iter().all(Result::is_ok) && told.iter().flatten().any(is_other);
        return match is_void {
            true => format!(
                "{} lost its directory while it bootstrapped the coordinator group, and no group was \
                 initialized: start this coordinator, and every other one that reports the same, on an empty \
                 directory",
                promise.addr
            ),
            false => format!(
                "{WAITING} by {}, whose group this coordinator has promised to join: start it and the others \
                 in its --peers",
                promise.addr
            ),
        };
    }
    match coordinator.refused_founders.reason() {
        Some(why) => format!("{WAITING}; a bootstrap request was refused: {why}"),
        None => match told.iter().find_map(|told| told.as_ref().err()) {
            Some(error) => format!("{WAITING}: {error}"),
            None => WAITING.into(),
        },
    }
}

/// Returns whether this coordinator may be admitted to an existing group: it bootstraps no group, is in none,
/// and is promised to no founder, whose group would name it.
pub(super) async fn may_be_admitted(coordinator: &Coordinator) -> Result<bool, Error> {
    let node = &coordinator.node;
    let votes = match node.coordinator_group() {
        Some(group) => group.is_initialized().await?,
        None => false,
    };
    let promise = binding_promise(node).map_err(|error| Error::Unavailable(format!("{error:#}")))?;
    Ok(coordinator.admission.is_open() && !votes && promise.is_none())
}

/// Returns the promise that keeps this store out of every other group: one to another founder, unless the
/// store already belongs to a cluster. In that case the promise was for this cluster's group, or is void.
fn binding_promise(node: &Node) -> anyhow::Result<Option<Promise>> {
    let promise = identity::promise(node.host.store())?;
    Ok(promise.filter(|promise| promise.founder != own_store_id(node) && !node.has_joined()))
}

/// Returns this coordinator's identity and state, for a founder or for a leader that adds members.
pub(in crate::node) async fn bootstrap_state(coordinator: &Coordinator) -> Result<BootstrapState, Error> {
    let node = &coordinator.node;
    let (initialized, members) = match node.coordinator_group() {
        Some(group) => (group.is_initialized().await?, group.members()),
        None => (false, BTreeMap::new()),
    };
    let cluster = coordinator.shared.state().map().map(|map| map.cluster);
    Ok(BootstrapState {
        initialized,
        cluster: cluster.or_else(|| node.member()?.cluster),
        store: own_store_id(node),
        stores: members.into_values().map(|member| StoreId(member.store)).collect(),
        addr: node.advertise.to_string(),
        free: may_be_admitted(coordinator).await?,
    })
}

fn own_store_id(node: &Node) -> StoreId {
    identity::store_id(node.host.store())
}

/// The group has begun without the store at `addr` and will not rely on it, so that store may be admitted.
fn lost_directory_message(node: &Node, told_by: &str, addr: &str) -> String {
    format!(
        "{told_by} is a member of a coordinator group and the coordinator at {addr} is not: its directory is \
         new or was lost; {}",
        not_ready::admission(addr, &[told_by], node.links.requires_tls())
    )
}

fn promised_elsewhere_message(node: &Node, promise: &Promise) -> String {
    format!(
        "the coordinator at {} has promised to join the group bootstrapped by {} with store {}; if that \
         group was never initialized and never will be, start the coordinator at {} on an empty directory",
        node.advertise, promise.addr, promise.founder, node.advertise
    )
}
