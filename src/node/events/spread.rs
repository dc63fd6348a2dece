//! Passes this node's events on to every coordinator. Coordinators pass on what they get, too, so one that
//! was away, or is new, gets the whole list.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::future::join_all;
use quoring_api::{error::Error, ids::NodeId};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::list::EventList;
use crate::cluster::{peer::Peer, router::Router, rpc::monitoring::AddEvents};

/// The most events in one call.
const MAX_EVENTS_SENT: usize = 200;

/// Time limit of a call, and the interval at which a coordinator that has missed one is tried again.
const SPREAD_INTERVAL: Duration = Duration::from_secs(1);

/// The pause after a round. The events of that time share the next call.
const SPREAD_PAUSE: Duration = Duration::from_millis(100);

/// A coordinator with an older binary is tried again after this time.
const OLD_BINARY_PAUSE: Duration = Duration::from_secs(60);

/// What a coordinator has of this node's list.
#[derive(Default)]
struct Cursor {
    arrival: u64,
    /// The process that has taken it.
    run: Option<u64>,
    rests_until: Option<Instant>,
}

/// Runs as long as the node does.
pub(in crate::node) async fn run(router: Router, list: Arc<EventList>) {
    let (mut cursors, mut arrivals) = (BTreeMap::<NodeId, Cursor>::new(), list.arrivals());
    loop {
        let last = *arrivals.borrow_and_update();
        if let Some(map) = router.map() {
            cursors.retain(|node, _| map.coordinators.contains_key(node));
            for node in map.coordinators.keys().filter(|node| **node != router.me()) {
                cursors.entry(*node).or_default();
            }
        }
        let is_due = |cursor: &Cursor| {
            cursor.arrival < last && cursor.rests_until.is_none_or(|at| at <= Instant::now())
        };
        let due = cursors.iter_mut().filter(|(_, cursor)| is_due(cursor));
        let sent =
            join_all(due.map(|(node, cursor)| send(&router, &list, *node, cursor)).collect::<Vec<_>>()).await;
        if !sent.is_empty() {
            sleep(SPREAD_PAUSE).await;
        }
        if !cursors.values().any(is_due) {
            // A timeout is the ordinary case.
            let _ = timeout(SPREAD_INTERVAL, arrivals.changed()).await;
        }
    }
}

/// Sends the newest events at once, as the node may end before the next round.
pub(in crate::node) async fn flush(router: &Router, list: &EventList, deadline: Instant) {
    let Some(map) = router.map() else { return };
    let call = AddEvents(list.newest(MAX_EVENTS_SENT, |_| true));
    let send = async |node| timeout_at(deadline, router.call_node(&Peer::Node(node), &call, deadline)).await;
    let others = map.coordinators.keys().copied().filter(|node| *node != router.me());
    join_all(others.map(&send).collect::<Vec<_>>()).await;
}

async fn send(router: &Router, list: &EventList, node: NodeId, cursor: &mut Cursor) {
    let (events, arrival) = list.after(cursor.arrival, MAX_EVENTS_SENT);
    match router.call_node(&Peer::Node(node), &AddEvents(events), Instant::now() + SPREAD_INTERVAL).await {
        // A coordinator that has restarted may have lost what it had not saved yet.
        Ok(run) => {
            cursor.arrival = if cursor.run.replace(run).is_none_or(|it| it == run) { arrival } else { 0 }
        }
        Err(Error::NotLeader { .. } | Error::Invalid(_)) => {
            cursor.rests_until = Some(Instant::now() + OLD_BINARY_PAUSE);
        }
        Err(_) => cursor.rests_until = Some(Instant::now() + SPREAD_INTERVAL),
    }
}
