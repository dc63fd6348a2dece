//! Admission of workers, on the coordinators' leader. Before a worker is admitted, or recorded at a new
//! address, the leader calls it back at the address that it advertises, because all nodes will connect to it
//! there.

use quoring_api::{error::Error, ids::StoreId};
use quoring_core::{
    config::WithOptions,
    coordinator::{
        clock_skew,
        command::{Command, Reply},
        leave::may_replace,
    },
};
use tokio::time::Instant;

use super::{group::propose, leave, observations::WorkerReport, state::Coordinator};
use crate::{
    cluster::{
        peer::{CallError, ConnectionClass},
        replica::CoordinatorReplica,
        rpc::{
            self, EncodedCall,
            coordinator::{Join, JoinReply},
            node::ReadClock,
        },
    },
    node::{identity, state::Node},
    runtime::distance::{FIRST_CALL_TIMEOUT, LONGEST_ROUND_TRIP},
};

/// Makes a worker a member, or renews its membership.
pub(super) async fn join(
    coordinator: &Coordinator,
    group: &CoordinatorReplica,
    request: Join,
    deadline: Instant,
) -> Result<WithOptions<JoinReply>, Error> {
    group.read_barrier(deadline).await?;
    let Join { id, store, addr, zone, node: number, incarnation } = request;
    let node = &coordinator.node;
    let (known, is_elsewhere) = {
        let state = coordinator.shared.state();
        if let Some(number) = number.filter(|number| state.is_decommissioned(*number)) {
            let coordinates = state.map().is_some_and(|map| map.coordinators.contains_key(&number));
            return Ok(WithOptions::bare(JoinReply::Decommissioned { coordinates }));
        }
        let known = state.worker(&id);
        let is_at_home = known.is_some_and(|(_, worker)| worker.store == store && worker.addr == addr);
        (known.map(|(number, worker)| (number, worker.store)), !is_at_home)
    };
    let mut offset_ms = None;
    if is_elsewhere {
        let offset = check_advertised_address(node, &addr, store, deadline).await?;
        // A member is accepted despite a wrong clock, because its data is needed. The answers to its
        // heartbeats report the skew.
        let off = coordinator.observations.lock().excess_clock_skew(number, offset);
        if let Some(off) = off.filter(|_| number.is_none()) {
            return Err(Error::Refused(clock_skew::message(off)));
        }
        offset_ms = Some(offset);
    }
    let join = |replace| Command::Join {
        id: id.clone(),
        store,
        addr: addr.clone(),
        zone: zone.clone(),
        node: number,
        replace,
        incarnation,
    };
    let reply = match known.filter(|(_, known)| *known != store) {
        // The id came back with another store, so the old worker has to be abandoned.
        Some((old, _)) => {
            let rule = |map: &_, observed: &_| may_replace(map, observed, old);
            leave::commit(coordinator, group, deadline, |_| Some(old), rule, |epoch| join(Some(epoch)))
                .await?
        }
        None => propose(group, &join(None), deadline).await?,
    };
    match reply {
        Reply::Joined { node: number, .. } => {
            // Its first heartbeat tells whether its state is complete.
            let report = WorkerReport { offset_ms, incomplete: true, ..WorkerReport::default() };
            coordinator.observations.lock().record_heartbeat(
                number,
                &[],
                report,
                Instant::now(),
                node.host.clock().wall(),
            );
            coordinator.with_options(|map| JoinReply::Joined { node: number, map: Box::new(map.clone()) })
        }
        Reply::RolledBack { durable_seq } => Ok(WithOptions::bare(JoinReply::RolledBack { durable_seq })),
        other => {
            other.into_result()?;
            Err(Error::Unknown("the coordinators did not confirm that the worker has joined".into()))
        }
    }
}

/// Checks that the worker answers at the address that it advertises. Returns by how many milliseconds its
/// clock is ahead of this node's.
async fn check_advertised_address(
    node: &Node,
    addr: &str,
    store: StoreId,
    deadline: Instant,
) -> Result<i64, Error> {
    let deadline = deadline.min(Instant::now() + FIRST_CALL_TIMEOUT);
    // An address that accepts no connection fails sooner, and with another error.
    let slow = || {
        Error::Refused(format!(
            "this worker's address, {addr}, answers the coordinators too slowly; check its load and the \
             network, whose round trip may take at most {} ms",
            LONGEST_ROUND_TRIP.as_millis()
        ))
    };
    let unreachable = |why: String| {
        let whose =
            address_owner(node, |_, at| at == addr).map(|name| format!(", which is the address of {name}"));
        Error::Refused(format!(
            "the coordinators cannot reach this worker at its advertised address, {addr}{}: {why}; start it \
             with an --advertise that other nodes can reach",
            whose.unwrap_or_default()
        ))
    };
    let taken = |whose: String| {
        Error::Refused(format!(
            "at the advertised address of this worker, {addr}, {whose} responds; every node needs its own \
             --advertise"
        ))
    };
    if store == identity::store_id(node.host.store()) {
        // The leader itself becomes a worker, too.
        return Ok(0);
    }
    // No node connects to itself.
    if addr == node.advertise.to_string() {
        return Err(taken(
            address_owner(node, |_, at| at == addr).unwrap_or_else(|| "the coordinators' leader".into()),
        ));
    }
    let conn = match node.links.dial(addr, ConnectionClass::Main, deadline).await {
        Ok(conn) => conn,
        Err(CallError::Refused(why)) => return Err(Error::Refused(why)),
        Err(CallError::Timeout) => return Err(slow()),
        Err(error) => return Err(unreachable(error.to_string())),
    };
    let there = conn.peer().store;
    if there != store {
        conn.close();
        return Err(taken(
            address_owner(node, |known, _| known == there).unwrap_or_else(|| "another node".into()),
        ));
    }
    let sent_ms = node.host.clock().elapsed_ms();
    let call = EncodedCall::new(&ReadClock);
    let answer = match conn.call(call.method, call.body(deadline)) {
        Ok(call) => call.answer(deadline).await,
        Err(error) => Err(error),
    };
    conn.close();
    let answer = answer.map_err(|error| match error {
        CallError::Timeout => slow(),
        _ => unreachable(error.to_string()),
    })?;
    let reading = rpc::decode_reply::<ReadClock>(&rpc::decode_result(answer)?)?;
    let ahead_ms = node.host.clock().ahead_of(reading.wall, sent_ms);
    ahead_ms.map(i64::saturating_neg).ok_or_else(slow)
}

/// Describes the member whose store or address in the map matches.
fn address_owner(node: &Node, is_it: impl Fn(StoreId, &str) -> bool) -> Option<String> {
    let map = node.router.map()?;
    let worker = map.workers.values().find(|worker| is_it(worker.store, &worker.addr));
    let worker = worker.map(|worker| format!("worker {}", worker.id));
    let coordinator =
        || map.coordinators.iter().find(|(_, coordinator)| is_it(coordinator.store, &coordinator.addr));
    worker.or_else(|| coordinator().map(|(number, _)| format!("coordinator {number}")))
}
