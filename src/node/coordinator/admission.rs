//! What a coordinator remembers while it belongs to no group: whether a group may admit it, and which
//! founders it has refused.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use quoring_api::ids::{NodeId, StoreId};
use tokio::sync::watch;

/// Number of refused founders to remember, so that each refusal is logged once.
const MAX_LOGGED_REFUSALS: usize = 16;

/// Where a coordinator that is not a member of the group waits to be admitted.
#[derive(Debug)]
pub(super) struct Admission {
    /// Whether it may be admitted: it bootstraps no group, and no group that has begun knows its store.
    open: watch::Sender<bool>,
    /// The number under which it was admitted.
    admitted: watch::Sender<Option<NodeId>>,
    lock: tokio::sync::Mutex<()>,
}

impl Admission {
    pub(super) fn new() -> Self {
        Self {
            open: watch::Sender::new(false),
            admitted: watch::Sender::new(None),
            lock: tokio::sync::Mutex::default(),
        }
    }

    /// Allows admission from now on.
    pub(super) fn open(&self) {
        self.open.send_replace(true);
    }

    pub(super) fn is_open(&self) -> bool {
        *self.open.borrow()
    }

    /// Waits until admission is allowed.
    pub(super) async fn opened(&self) {
        // The sender lives as long as the node.
        let _ = self.open.subscribe().wait_for(|open| *open).await;
    }

    /// Allows another admission, after the group has removed this coordinator.
    pub(super) fn reopen(&self) {
        self.admitted.send_replace(None);
        self.open();
    }

    /// Blocks admission for as long as the guard lives.
    pub(super) async fn lock(&self) -> tokio::sync::MutexGuard<'_, ()> {
        self.lock.lock().await
    }

    /// Records that the coordinator was admitted under this number. The caller holds the [lock](Self::lock).
    pub(super) fn complete(&self, number: NodeId) {
        self.open.send_replace(false);
        self.admitted.send_replace(Some(number));
    }

    /// Forbids admission from now on if the coordinator `has_begun` a group of its own and was not admitted
    /// before. Returns whether it did.
    pub(super) async fn close(&self, has_begun: impl FnOnce() -> bool) -> bool {
        let _guard = self.lock.lock().await;
        let closes = !self.is_complete() && has_begun();
        if closes {
            self.open.send_replace(false);
        }
        closes
    }

    /// Returns whether the coordinator was admitted.
    pub(super) fn is_complete(&self) -> bool {
        self.admitted.borrow().is_some()
    }

    /// Waits until the coordinator is admitted, and returns its number.
    pub(super) async fn admitted(&self) -> NodeId {
        let mut admitted = self.admitted.subscribe();
        match admitted.wait_for(Option::is_some).await.map(|number| *number) {
            Ok(Some(number)) => number,
            // The sender lives as long as the node.
            _ => std::future::pending().await,
        }
    }
}

/// The founders that were refused a promise, and why.
#[derive(Debug, Default)]
pub(super) struct RefusedFounders(Mutex<BTreeMap<StoreId, String>>);

impl RefusedFounders {
    /// Records the answer given to a founder, and logs a refusal once.
    pub(super) fn note(&self, founder: StoreId, why: Option<&str>) {
        let mut refused = self.0.lock();
        let Some(why) = why else {
            refused.remove(&founder);
            return;
        };
        if refused.get(&founder).is_none_or(|told| told != why) {
            tracing::warn!(%founder, why, "refuse a bootstrap request");
            if refused.len() >= MAX_LOGGED_REFUSALS {
                refused.clear();
            }
            refused.insert(founder, why.to_owned());
        }
    }

    /// Returns why a founder was refused, if one was.
    pub(super) fn reason(&self) -> Option<String> {
        self.0.lock().values().next().cloned()
    }
}
