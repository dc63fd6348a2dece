//! The leader's queue of writes for locked rows. Nothing here is needed for safety.
//!
//! A write waits until all its rows are free at once, and holds none of them meanwhile. A `Prepare` also lets
//! every older claim on its rows go first, so no claim starves. Other writes lock nothing, and may overtake.
//! Claims have one order, by age, so no cycle can form among them.
//!
//! When a row is released, the writes that can now pass it go before the next `Prepare`, whatever their age.
//! They delay it by no round. A `Commit` would otherwise wait for a whole queue while it holds rows
//! elsewhere, and the queues of those rows would wait for it.

use std::{sync::Arc, time::Duration};

use quoring_api::error::Error;
use tokio::{
    sync::Notify,
    time::{Instant, timeout_at},
};

use super::{ClaimKind, Held, Locks, Place, Release, Row, Table, Waiter};

/// Maximum number of places in the queues of one shard. A write takes one for each of its rows.
const MAX_WAITING_ROWS: usize = 65_536;

/// The age from which a lock counts as stuck. A write that waits for such a lock leaves the queues, so that
/// it does not keep others from its other rows.
const STUCK_AFTER: Duration = Duration::from_millis(500);

impl Held {
    fn is_stuck(&self) -> bool {
        self.since.elapsed() >= STUCK_AFTER
    }
}

impl Row {
    fn is_free(&self) -> bool {
        self.held.is_empty() && !self.is_preparing
    }

    /// Calls the writes that wait to pass, if the row has become free.
    pub(super) fn call_passing(&mut self) {
        if !self.is_free() {
            return;
        }
        for (place, waiter) in self.queue.iter().filter(|(_, waiter)| waiter.kind == ClaimKind::Passes) {
            self.called.insert(*place);
            waiter.wake.notify_one();
        }
    }

    /// Wakes the first claim if this row no longer holds it up. Returns whether the row is still in use.
    pub(super) fn wake(&self) -> bool {
        if let Some(first) = self.queue.values().next().filter(|_| self.is_free() && self.called.is_empty()) {
            first.wake.notify_one();
        }
        !self.is_free() || !self.queue.is_empty()
    }
}

/// The claim of one write on its rows.
pub(in crate::cluster::replica) struct Claim<'a> {
    locks: &'a Locks,
    rows: Vec<&'a str>,
    kind: ClaimKind,
    place: Place,
    /// Set while the claim is in the queues of its rows.
    wake: Option<Arc<Notify>>,
    is_preparing: bool,
}

/// What a claim does next.
enum Next {
    Go,
    Wait(Arc<Notify>),
    WaitAside(Release),
}

impl<'a> Claim<'a> {
    /// Creates the claim of a request that began at `since`.
    pub(in crate::cluster::replica) fn new(
        locks: &'a Locks,
        mut rows: Vec<&'a str>,
        kind: ClaimKind,
        since: Instant,
    ) -> Self {
        rows.sort_unstable();
        rows.dedup();
        Self { locks, rows, kind, place: (since, 0), wake: None, is_preparing: false }
    }

    /// Waits for the claim's turn, and returns whether that has come by `until`. The claim keeps later ones
    /// back until [`Claim::leave`].
    pub(in crate::cluster::replica) async fn turn(&mut self, until: Instant) -> Result<bool, Error> {
        loop {
            let locks = self.locks;
            let is_woken = match locks.with_table(|table| self.next(table))? {
                Next::Go => return Ok(true),
                _ if Instant::now() >= until => false,
                Next::Wait(wake) => timeout_at(until, wake.notified()).await.is_ok(),
                Next::WaitAside(mut release) => timeout_at(until, release.changed()).await.is_ok(),
            };
            if !is_woken {
                return Ok(false);
            }
        }
    }

    /// Returns the claim's rows.
    pub(in crate::cluster::replica) fn rows(&self) -> &[&'a str] {
        &self.rows
    }

    /// Returns whether one of the claim's rows has a lock that is stuck.
    pub(in crate::cluster::replica) fn is_stuck(&self) -> bool {
        let table = self.locks.table.lock();
        self.rows
            .iter()
            .filter_map(|name| table.rows.get(*name))
            .flat_map(|row| &row.held)
            .any(Held::is_stuck)
    }

    /// Lets later claims go. A write calls it once it is proposed, and a `Prepare` once it is applied.
    pub(in crate::cluster::replica) fn leave(&mut self) {
        if self.wake.is_some() || self.is_preparing {
            let locks = self.locks;
            locks.with_table(|table| self.leave_table(table));
        }
    }

    fn next(&mut self, table: &mut Table) -> Result<Next, Error> {
        if self.place.1 == 0 {
            table.claims += 1;
            self.place.1 = table.claims;
        }
        let is_open = |row: &Row| {
            let is_first = row.queue.first_key_value().is_none_or(|(first, _)| *first >= self.place);
            row.is_free() && ((is_first && row.called.is_empty()) || self.kind == ClaimKind::Passes)
        };
        if self.rows.iter().filter_map(|name| table.rows.get(*name)).all(is_open) {
            if self.kind == ClaimKind::Locks {
                for name in &self.rows {
                    table.rows.entry((*name).to_owned()).or_default().is_preparing = true;
                }
                self.is_preparing = true;
            }
            return Ok(Next::Go);
        }
        let is_stuck = |held: &&mut Held| held.is_stuck();
        let stuck =
            |name: &&str| table.rows.get_mut(*name)?.held.iter_mut().find(is_stuck).map(Held::release);
        if let Some(release) = self.rows.iter().find_map(stuck) {
            self.leave_table(table);
            return Ok(Next::WaitAside(release));
        }
        if let Some(wake) = &self.wake {
            // A write that was called, but still waits for another row, keeps only its place.
            for name in &self.rows {
                if table.rows.get_mut(*name).is_some_and(|row| row.called.remove(&self.place)) {
                    table.change(name, |_| {});
                }
            }
            return Ok(Next::Wait(wake.clone()));
        }
        if table.places + self.rows.len() > MAX_WAITING_ROWS {
            return Err(Error::Busy("writes that wait for the rows of transactions".into()));
        }
        table.places += self.rows.len();
        let wake = self.wake.insert(Arc::default());
        for name in &self.rows {
            let waiter = Waiter { kind: self.kind, wake: wake.clone() };
            table.rows.entry((*name).to_owned()).or_default().queue.insert(self.place, waiter);
        }
        Ok(Next::Wait(wake.clone()))
    }

    fn leave_table(&mut self, table: &mut Table) {
        let (was_queued, was_preparing) =
            (self.wake.take().is_some(), std::mem::take(&mut self.is_preparing));
        if was_queued {
            table.places -= self.rows.len();
        }
        for name in self.rows.iter().filter(|_| was_queued || was_preparing) {
            table.change(name, |row| {
                row.queue.remove(&self.place);
                row.called.remove(&self.place);
                if was_preparing {
                    row.is_preparing = false;
                    row.call_passing();
                }
            });
        }
    }
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        self.leave();
    }
}
