//! Callees that are skipped for a while: shards that did not answer a lookup of a table, and nodes of this
//! zone that did not answer a stale read, or did not pass a write on.

use std::{collections::BTreeMap, time::Duration};

use parking_lot::Mutex;
use quoring_api::ids::{GroupId, NodeId};
use tokio::time::Instant;

/// How long a callee is skipped after it did not answer.
const UNRESPONSIVE_TTL: Duration = Duration::from_secs(1);

/// What did not answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Callee {
    Leader(GroupId),
    /// Any replica.
    Shard(GroupId),
    Node(NodeId),
    /// The way to a shard's leader through the replica of this zone.
    Relay(GroupId),
}

/// The callees that did not answer within the last [`UNRESPONSIVE_TTL`].
#[derive(Debug, Default)]
pub(super) struct Unresponsive(Mutex<BTreeMap<Callee, Instant>>);

impl Unresponsive {
    pub(super) fn contains(&self, callee: Callee) -> bool {
        self.0.lock().get(&callee).is_some_and(|since| since.elapsed() < UNRESPONSIVE_TTL)
    }

    pub(super) fn insert(&self, callee: Callee) {
        let mut unresponsive = self.0.lock();
        unresponsive.retain(|_, since| since.elapsed() < UNRESPONSIVE_TTL);
        unresponsive.insert(callee, Instant::now());
    }
}
