//! The locks of one row, and the claims that wait for it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use quoring_api::{ids::Position, transaction::TxnId};
use quoring_core::shard::intent::TableFilter;
use tokio::{
    sync::{Notify, watch},
    time::Instant,
};

/// The age at which the leader settles an intent, as its gateway may be dead. It tries again as often.
pub const SETTLE_AFTER: Duration = Duration::from_secs(2);

/// The age from which a lock counts as stuck. A write that waits for such a lock leaves the queues, so that
/// it does not keep others from its other rows.
pub(super) const STUCK_AFTER: Duration = Duration::from_millis(500);

/// A row that is locked, or that a request waits for.
#[derive(Default)]
pub(super) struct Row {
    /// A row has one intent at most, but the next may be applied before the last one's resolution is
    /// readable.
    pub(super) held: Vec<Held>,
    /// Whether a `Prepare` for the row is on its way through the log.
    pub(super) is_preparing: bool,
    pub(super) queue: BTreeMap<Place, Waiter>,
    /// The writes in the queue that were told that the row is free, and have not yet acted on that.
    pub(super) called: BTreeSet<Place>,
}

pub(super) struct Held {
    pub(super) id: TxnId,
    pub(super) position: Position,
    pub(super) tables: TableFilter,
    pub(super) since: Instant,
    pub(super) overdue_at: Instant,
    /// Of a read's lock: from then on, a write that waits for it makes it overdue.
    pub(super) lapses_at: Option<Instant>,
    /// Wakes the readers when it is dropped.
    pub(super) released: Option<watch::Sender<()>>,
}

/// When a claim's request began, and the claim's number.
pub(super) type Place = (Instant, u64);

/// What a write does with its rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::cluster::replica) enum ClaimKind {
    /// It only needs them to be free.
    Passes,
    /// It locks them.
    Locks,
}

/// A claim as the queue of a row has it.
pub(super) struct Waiter {
    pub(super) kind: ClaimKind,
    pub(super) wake: Arc<Notify>,
}

/// Closes when a lock is released.
pub(in crate::cluster::replica) type Release = watch::Receiver<()>;

impl Held {
    pub(super) fn new(id: TxnId, position: Position, tables: TableFilter) -> Self {
        let since = Instant::now();
        Self {
            id,
            position,
            tables,
            since,
            overdue_at: since + SETTLE_AFTER,
            lapses_at: None,
            released: None,
        }
    }

    pub(super) fn release(&mut self) -> Release {
        self.released.get_or_insert_with(|| watch::Sender::new(())).subscribe()
    }
}

/// An intent within the bounds of a list.
pub(in crate::cluster::replica) struct Pending {
    pub(in crate::cluster::replica) position: Position,
    pub(in crate::cluster::replica) row: String,
    pub(in crate::cluster::replica) stuck_at: Instant,
    pub(in crate::cluster::replica) release: Release,
}

impl Pending {
    pub(in crate::cluster::replica) fn is_held(&self) -> bool {
        self.release.has_changed().is_ok()
    }
}
