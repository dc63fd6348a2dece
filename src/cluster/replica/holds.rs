//! Holds: a shard's leader keeps back its answers from a mark in its log until all other shards have theirs
//! (docs/internals/decisions/0023-consistent-cut.md).
//!
//! Invariant: while a hold is listed here, no answer that depends on an entry after its mark has left. An
//! answer that can wait no longer removes the hold before it leaves. The invariant therefore relies on no
//! clock, and no request fails because of a hold.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    time::Duration,
};

use parking_lot::Mutex;
use quoring_api::{
    error::Error,
    ids::{Epoch, KeyRange, PinId},
};
use tokio::{
    sync::watch,
    time::{Instant, timeout_at},
};

use super::{
    early_replies::AwaitedReplies, journal::Journal, locks::Locks, prelude::Prelude, signals::Signals,
};
use crate::runtime::{
    metrics::HELD_ANSWER_SECONDS,
    trace::{self, Phase},
};

/// Maximum time from the proposal of a mark for which answers wait.
pub const MAX_HOLD_TIME: Duration = Duration::from_secs(1);

/// Maximum number of holds of one shard.
const MAX_HOLDS: usize = 8;

/// The holds of one replica, and all else that its state machine tells it. A released constructor passes only
/// this value to both.
#[derive(Default)]
pub struct Holds {
    /// Whether `holds` has any. A request usually reads no more than this.
    any: AtomicBool,
    holds: Mutex<BTreeMap<PinId, Hold>>,
    /// See [`Holds::frozen`]; no map has the epoch 0.
    frozen: AtomicU64,
    /// The open transactions, which keep back answers, too.
    pub(super) locks: Locks,
    pub(super) journal: Journal,
    pub(crate) awaited: AwaitedReplies,
    /// What ends the wait of a query for changes.
    pub(super) signals: Signals,
    /// The commands that go before those of any request.
    pub(crate) prelude: Prelude,
    /// How often this replica has stored a cell that the name index has.
    pub(crate) stored_names: AtomicU64,
    /// Whether the shard's log of changed keys may be on. The state decides, so this only saves its reading.
    pub(super) may_log_keys: AtomicBool,
}

struct Hold {
    /// The leader's term before it proposed the mark.
    term: u64,
    until: Instant,
    /// When the mark was applied, and the shard's arc then.
    mark: Option<(Instant, Option<KeyRange>)>,
    /// Wakes the answers when it is dropped.
    ended: watch::Sender<()>,
}

/// A hold that no answer has passed.
pub(crate) struct Held {
    pub(crate) term: u64,
    pub(crate) key_range: Option<KeyRange>,
    pub(crate) time: Duration,
}

impl Holds {
    /// Returns the epoch of the merge that keeps the shard from answering at all. This is a copy of what its
    /// state says, and is set before that state can be read.
    pub fn frozen(&self) -> Option<Epoch> {
        Some(Epoch(self.frozen.load(SeqCst))).filter(|epoch| epoch.0 > 0)
    }

    pub(super) fn set_frozen(&self, epoch: Option<Epoch>) {
        self.frozen.store(epoch.map_or(0, |epoch| epoch.0), SeqCst);
    }

    /// Prepares a hold, before its mark is proposed.
    pub(crate) fn prepare(&self, id: PinId, term: u64) -> Result<(), Error> {
        let (mut holds, now) = (self.holds.lock(), Instant::now());
        holds.retain(|_, hold| hold.until > now);
        if holds.len() >= MAX_HOLDS {
            return Err(Error::Busy("backups that begin at the same time".into()));
        }
        holds
            .insert(id, Hold { term, until: now + MAX_HOLD_TIME, mark: None, ended: watch::Sender::new(()) });
        self.any.store(true, SeqCst);
        Ok(())
    }

    /// Begins a hold if it was prepared here. Call it before any entry after the mark is applied.
    pub(super) fn begin(&self, id: PinId, key_range: Option<KeyRange>) {
        if let Some(hold) = self.holds.lock().get_mut(&id) {
            hold.mark = Some((Instant::now(), key_range));
        }
    }

    /// Ends a hold; `None` if it has not begun, or has ended before.
    pub(crate) fn end(&self, id: PinId) -> Option<Held> {
        let mut holds = self.holds.lock();
        let hold = holds.remove(&id)?;
        self.any.store(!holds.is_empty(), SeqCst);
        hold.mark.map(|(since, key_range)| Held { term: hold.term, key_range, time: since.elapsed() })
    }

    /// Returns whether a hold is prepared or has begun.
    pub(super) fn has_any(&self) -> bool {
        self.any.load(SeqCst)
    }

    /// Waits until an answer may leave. Call it *after* the answer was read from the state.
    pub async fn pass(&self, deadline: Instant) {
        if self.has_any() {
            // Boxed because it is rare: otherwise every request's future would include it.
            Box::pin(self.wait(deadline)).await;
        }
    }

    /// Waits for the holds that have begun. The marks of all others follow the answer.
    async fn wait(&self, deadline: Instant) {
        let start = Instant::now();
        let begun: Vec<_> = {
            let holds = self.holds.lock();
            // A hold whose mark was lost is removed this way, too.
            let begun = holds.iter().filter(|(_, hold)| hold.mark.is_some() || hold.until <= start);
            begun.map(|(id, hold)| (*id, hold.until, hold.ended.subscribe())).collect()
        };
        if begun.is_empty() {
            return;
        }
        trace::enter(Phase::Hold);
        for (id, until, mut ended) in begun {
            if timeout_at(until.min(deadline), ended.changed()).await.is_err() {
                self.end(id);
            }
        }
        metrics::histogram!(HELD_ANSWER_SECONDS).record(start.elapsed());
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_answer_waits_for_every_mark_before_it_and_for_no_other() {
        let (holds, [a, b, c]) = (Holds::default(), [1, 2, 3].map(PinId));
        [a, b, c].into_iter().for_each(|id| holds.prepare(id, 1).unwrap());
        [a, b].into_iter().for_each(|id| holds.begin(id, None));
        let mut answer = Box::pin(holds.pass(Instant::now() + MAX_HOLD_TIME));
        for id in [a, b] {
            assert_eq!(answer.as_mut().now_or_never(), None);
            holds.begin(c, None);
            assert!(holds.end(id).is_some());
        }
        assert_eq!(answer.now_or_never(), Some(()));
    }

    #[tokio::test(start_paused = true)]
    async fn an_answer_that_can_wait_no_longer_voids_the_hold() {
        for timeout in [MAX_HOLD_TIME / 2, MAX_HOLD_TIME * 2] {
            let (holds, id, start) = (Holds::default(), PinId(1), Instant::now());
            holds.prepare(id, 1).unwrap();
            holds.begin(id, None);
            holds.pass(start + timeout).await;
            assert_eq!(start.elapsed(), timeout.min(MAX_HOLD_TIME));
            assert!(holds.end(id).is_none());
        }
    }
}
