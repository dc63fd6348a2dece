//! The loops that wait for a shared call, by the node that leads their shards. `quiet.rs` makes the calls.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use quoring_api::{
    command::Version,
    ids::{GroupId, KeyRange, NodeId},
};
use tokio::{sync::oneshot, time::Instant};

use super::feed::Feed;

/// The nodes that calls go to.
#[derive(Default)]
pub(super) struct Quiet(pub(super) Mutex<BTreeMap<NodeId, Callee>>);

pub(super) struct Callee {
    /// The loops for the next call.
    pub(super) offered: Vec<(Parked, oneshot::Sender<()>)>,
    /// The oldest proof that a parked loop rests on.
    pub(super) answered_at: Instant,
}

pub(super) struct Parked {
    pub(super) feed: Arc<Feed>,
    pub(super) shard: (GroupId, KeyRange),
    /// The part of the shard's arc that the feed follows.
    pub(super) key_range: KeyRange,
    pub(super) reached: Version,
    /// When its shard has last proved that it has no change.
    pub(super) answered_at: Instant,
    pub(super) wake: oneshot::Sender<Instant>,
}

impl Quiet {
    /// Returns when all shards of parked loops have last answered.
    pub(super) fn answered_at(&self) -> Instant {
        self.0.lock().values().fold(Instant::now(), |oldest, callee| oldest.min(callee.answered_at))
    }
}
