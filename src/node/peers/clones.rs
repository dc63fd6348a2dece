//! Clones: a directory is copied, and the copy is started while the original still runs. The copy may lack
//! nothing yet, so it does not look rolled back. Yet both would vote and acknowledge as one member.
//!
//! The proof of a clone is an answer of another process with its store, to a question that was asked after
//! the new process had opened its own. A directory is locked while it is open, so there are two of them. A
//! restart or a move can never give that proof, however quick it is. Three parties look for it:
//! - A node that starts at another address than its map has asks at the old one, before it talks to any peer.
//! - Each peer asks on its connections with the old process, and at the old address, before it accepts a new
//!   one.
//! - That peer also has other members ask, as it may reach only the copy.
//!
//! The new process loses, for good: the original's store moves on, and each start of the copy raises its
//! durable sequence number until it would no longer look behind. If nobody gets an answer, the copy is taken
//! for a node that has moved, and the original is refused as rolled back (docs/operations/recovery.md has the
//! limits).

use std::{pin::pin, sync::Arc, time::Duration};

use futures_util::{
    StreamExt as _,
    future::{Either, select},
    stream::FuturesUnordered,
};
use quoring_api::ids::NodeId;
use raft_store::random;
use rand::seq::IteratorRandom as _;
use tokio::time::{Instant, sleep, timeout};

use crate::{
    cluster::{
        peer::{CallError, Conn, ConnectionClass, Identity, Links, Peer},
        rpc::{
            EncodedCall,
            node::{FindOriginal, ReadClock},
        },
    },
    node::{identity, state::Node},
    runtime::distance::FIRST_CALL_TIMEOUT,
};

/// Time limit for the original's answer to a peer.
const ORIGINAL_TIMEOUT: Duration = Duration::from_millis(900);

/// Time limit for the answers of other members. With it, a search fits into a handshake.
const WITNESS_TIMEOUT: Duration = Duration::from_millis(1_300);

/// The same for a process at its store's usual address. That is nearly always a restart, and must be quick.
const RESTART_WITNESS_TIMEOUT: Duration = Duration::from_millis(250);

/// Time after which the other members are asked, if the store's usual address has not answered.
const WITNESS_DELAY: Duration = Duration::from_millis(100);

/// The most members that are asked.
const MAX_WITNESSES: usize = 16;

/// For how long a node with a new address asks at its old one. The original may be starting, too.
const VACANCY_TIME: Duration = Duration::from_secs(2);

/// Interval between those questions.
const VACANCY_INTERVAL: Duration = Duration::from_millis(100);

/// What a node finds when it looks for the original.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::node) enum Found {
    /// Another process with the store.
    Original,
    /// Only the new process, at the store's address in the map.
    Itself,
    /// No process.
    Nobody,
}

/// Returns whether this node, or another member, gets an answer from the original of a new process.
pub(in crate::node) async fn is_clone(node: &Node, new: FindOriginal) -> bool {
    let elsewhere = async {
        sleep(WITNESS_DELAY).await;
        ask_witnesses(node, new, WITNESS_TIMEOUT).await
    };
    match select(pin!(look(node, new)), pin!(elsewhere)).await {
        Either::Left((Found::Original, _)) | Either::Right((true, _)) => true,
        Either::Left((Found::Nobody, elsewhere)) => elsewhere.await,
        // One address may lead to two machines, from different places.
        Either::Left((Found::Itself, _)) => {
            let new = FindOriginal { is_at_home: true, ..new };
            let within = RESTART_WITNESS_TIMEOUT + node.host.clock().distance();
            node.links.has_met(new.store) && ask_witnesses(node, new, within).await
        }
        Either::Right((false, here)) => here.await == Found::Original,
    }
}

/// Looks for the original from this node alone.
pub(in crate::node) async fn look(node: &Node, new: FindOriginal) -> Found {
    let FindOriginal { store, incarnation, is_at_home } = new;
    let directory = node.links.directory();
    let at_home = async {
        let home = directory.values().find(|(_, known)| *known == store).filter(|_| !is_at_home);
        let Some((home, _)) = home else { return if is_at_home { Found::Itself } else { Found::Nobody } };
        match node.links.probe(home, home, ORIGINAL_TIMEOUT).await.filter(|there| there.store == store) {
            Some(there) if there.incarnation.id == incarnation.id => Found::Itself,
            Some(there) if !node.links.is_outdated(&there) => Found::Original,
            _ => Found::Nobody,
        }
    };
    let connected = any(node.links.other_processes(store, incarnation).into_iter().map(answers).collect());
    match select(pin!(at_home), pin!(connected)).await {
        Either::Left((Found::Original, _)) | Either::Right((true, _)) => Found::Original,
        Either::Left((found, connected)) => match connected.await {
            true => Found::Original,
            false => found,
        },
        Either::Right((false, at_home)) => at_home.await,
    }
}

/// Returns whether the process behind a connection answers a new call. Other frames may be from before its
/// end.
async fn answers(conn: Arc<Conn>) -> bool {
    let (call, deadline) = (EncodedCall::new(&ReadClock), Instant::now() + ORIGINAL_TIMEOUT);
    let Ok(sent) = conn.call(call.method, call.body(deadline)) else { return false };
    matches!(sent.answer(deadline).await, Ok(_) | Err(CallError::Busy))
}

async fn ask_witnesses(node: &Node, new: FindOriginal, within: Duration) -> bool {
    let directory = node.links.directory();
    let others = directory.iter().filter(|(id, (_, store))| *store != new.store && Some(**id) != node.id());
    let mut others: Vec<NodeId> = others.map(|(id, _)| *id).collect();
    // The order of a hash table is outside a simulation's seed.
    others.sort_unstable();
    // The coordinators have connections with every node.
    let map = node.router.map();
    let is_coordinator = |id: &NodeId| map.as_ref().is_some_and(|map| map.coordinators.contains_key(id));
    let mut chosen: Vec<NodeId> = others.extract_if(.., |id| is_coordinator(id)).collect();
    let further = MAX_WITNESSES.saturating_sub(chosen.len());
    chosen.extend(random::with(|rng| others.into_iter().sample(rng, further)));
    let (call, deadline) = (&EncodedCall::new(&new), Instant::now() + within);
    let ask = |id: NodeId| async move {
        let reply = node.router.call_encoded(&Peer::Node(id), ConnectionClass::Control, call, deadline).await;
        reply.and_then(|reply| crate::cluster::rpc::decode_reply::<FindOriginal>(&reply)) == Ok(true)
    };
    timeout(within, any(chosen.into_iter().map(ask).collect())).await.unwrap_or(false)
}

async fn any(mut answers: FuturesUnordered<impl Future<Output = bool>>) -> bool {
    while let Some(answer) = answers.next().await {
        if answer {
            return true;
        }
    }
    false
}

/// Returns the address that this node had before its start, by its stored map.
pub(in crate::node) fn former_address(node: &Node) -> Option<String> {
    let store = node.host.store();
    let (member, map) = identity::member(store).ok()?.zip(identity::map(store).ok()?)?;
    map.members().remove(&member.node)
}

/// Keeps a node with a new address from its peers until [`check_former_address`]. Must run before any other
/// node can connect.
pub(in crate::node) fn hold_if_moved(node: &Node) {
    node.links.set_held(former_address(node).is_some_and(|former| former != node.advertise.to_string()));
}

/// Fences this node if its original answers at the address in its map.
pub(in crate::node) async fn check_former_address(node: &Node) {
    let Some(former) = former_address(node) else {
        return node.links.set_held(false);
    };
    let (me, until) = (node.links.identity(), Instant::now() + VACANCY_TIME);
    let is_original = |there: Identity| there.store == me.store && there.incarnation.id != me.incarnation.id;
    loop {
        let within = if node.links.is_held() { FIRST_CALL_TIMEOUT } else { ORIGINAL_TIMEOUT };
        if node.links.probe(&former, &former, within).await.is_some_and(is_original) {
            node.links.fence(Links::CLONE);
            break;
        }
        if !node.links.is_held() || Instant::now() >= until {
            break;
        }
        sleep(VACANCY_INTERVAL).await;
    }
    node.links.set_held(false);
}
