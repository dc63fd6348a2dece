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

use super::{
    Locks, Table,
    ranges::{Listed, Wants},
    row::{ClaimKind, Held, Place, Release, Row, STUCK_AFTER, Waiter},
};

/// Maximum number of places in the queues of one shard. A write takes one for each row and range.
const MAX_WAITING_ROWS: usize = 65_536;

/// The age at which the leader settles an intent that holds up an urgent, older transaction.
const HASTEN_AFTER: Duration = Duration::from_millis(150);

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
    wants: Wants<&'a str>,
    /// Whether the claim is [`Listed`].
    is_listed: bool,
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
        wants: Wants<&'a str>,
        kind: ClaimKind,
        since: Instant,
    ) -> Self {
        let mut rows: Vec<_> = wants.rows.iter().map(|(_, row)| *row).collect();
        rows.sort_unstable();
        rows.dedup();
        Self {
            locks,
            rows,
            kind,
            place: (since, 0),
            wake: None,
            is_preparing: false,
            wants,
            is_listed: false,
        }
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

    /// Returns whether a lock in the claim's way is stuck.
    pub(in crate::cluster::replica) fn is_stuck(&self) -> bool {
        let mut is_stuck = false;
        self.visit_blockers(&mut self.locks.table.lock(), |held| is_stuck |= held.is_stuck());
        is_stuck
    }

    /// Makes the younger transactions in the claim's way overdue, because they may be waiting for its own.
    pub(in crate::cluster::replica) fn hasten(&self) {
        let (Some(own), now) = (self.wants.id, Instant::now()) else { return };
        self.visit_blockers(&mut self.locks.table.lock(), |held| {
            if held.id.stamp > own.stamp && now - held.since >= HASTEN_AFTER {
                held.overdue_at = held.overdue_at.min(now);
            }
        });
    }

    /// Gives a lifetime to the locks that the claim's `Prepare` has taken.
    pub(in crate::cluster::replica) fn let_lapse(&self, after: Duration) {
        let Some(id) = self.wants.id else { return };
        let (mut table, lapses_at) = (self.locks.table.lock(), Some(Instant::now() + after));
        for name in &self.rows {
            let held = table.rows.get_mut(*name).into_iter().flat_map(|row| &mut row.held);
            held.filter(|held| held.id == id).for_each(|held| held.lapses_at = lapses_at);
        }
        if let Some((held, _)) = table.ranges.held.get_mut(&id) {
            held.lapses_at = lapses_at;
        }
    }

    /// Makes the locks in the claim's way overdue whose lifetimes are over.
    pub(in crate::cluster::replica) fn end_lapsed(&self) {
        let now = Instant::now();
        self.visit_blockers(&mut self.locks.table.lock(), |held| {
            if held.lapses_at.is_some_and(|at| at <= now) {
                held.overdue_at = held.overdue_at.min(now);
            }
        });
    }

    fn visit_blockers(&self, table: &mut Table, mut visit: impl FnMut(&mut Held)) {
        for name in &self.rows {
            table.rows.get_mut(*name).into_iter().flat_map(|row| &mut row.held).for_each(&mut visit);
        }
        table.ranges.visit_blockers(&mut table.rows, &self.wants, visit);
    }

    /// Lets later claims go. A write calls it once it is proposed, and a `Prepare` once it is applied.
    pub(in crate::cluster::replica) fn leave(&mut self) {
        if self.wake.is_some() || self.is_preparing || self.is_listed {
            let locks = self.locks;
            locks.with_table(|table| self.leave_table(table));
        }
    }

    fn next(&mut self, table: &mut Table) -> Result<Next, Error> {
        // It has waited aside, and competes again.
        if self.wake.is_none() {
            self.unlist(table);
        }
        if self.place.1 == 0 {
            table.claims += 1;
            self.place.1 = table.claims;
        }
        let is_open = |row: &Row| {
            let is_first = row.queue.first_key_value().is_none_or(|(first, _)| *first >= self.place);
            row.is_free() && ((is_first && row.called.is_empty()) || self.kind == ClaimKind::Passes)
        };
        let mut meets_range = table.ranges.must_yield(&self.wants, self.kind, self.place);
        table.ranges.visit_blockers(&mut table.rows, &self.wants, |_| meets_range = true);
        let has_ranges = !self.wants.ranges.is_empty();
        if !meets_range && self.rows.iter().filter_map(|name| table.rows.get(*name)).all(is_open) {
            if self.kind == ClaimKind::Locks {
                for name in &self.rows {
                    table.rows.entry((*name).to_owned()).or_default().is_preparing = true;
                }
                self.is_preparing = true;
                if has_ranges {
                    self.list(table, self.wants.to_owned());
                }
            }
            return Ok(Next::Go);
        }
        let mut stuck = None;
        self.visit_blockers(table, |held| {
            stuck = stuck.take().or_else(|| held.is_stuck().then(|| held.release()))
        });
        if let Some(release) = stuck {
            self.leave_table(table);
            // Slow ranges that overlap in time would otherwise keep the write out for ever.
            let covered = self.wants.rows.iter().copied().filter(|(of, row)| table.ranges.covers(of, row));
            let covered = Wants { rows: covered.collect(), ..Wants::default() };
            if !covered.rows.is_empty() {
                self.list(table, covered.to_owned());
            }
            return Ok(Next::WaitAside(release));
        }
        let wake = self.enqueue(table)?;
        if !self.is_listed && (meets_range || has_ranges) {
            self.list(table, self.wants.to_owned());
        }
        Ok(Next::Wait(wake))
    }

    fn list(&mut self, table: &mut Table, wants: Wants<String>) {
        let (kind, is_preparing, wake) = (self.kind, self.is_preparing, self.wake.clone());
        table.ranges.list(self.place, Listed { wants, kind, is_preparing, wake });
        self.is_listed = true;
    }

    fn unlist(&mut self, table: &mut Table) {
        if std::mem::take(&mut self.is_listed) {
            table.ranges.unlist(self.place);
        }
    }

    fn places(&self) -> usize {
        self.rows.len() + self.wants.ranges.len()
    }

    fn enqueue(&mut self, table: &mut Table) -> Result<Arc<Notify>, Error> {
        if let Some(wake) = &self.wake {
            // A write that was called, but still waits for another row, keeps only its place.
            for name in &self.rows {
                if table.rows.get_mut(*name).is_some_and(|row| row.called.remove(&self.place)) {
                    table.change(name, |_| {});
                }
            }
            return Ok(wake.clone());
        }
        if table.places + self.places() > MAX_WAITING_ROWS {
            return Err(Error::Busy("writes that wait for the rows of transactions".into()));
        }
        table.places += self.places();
        let wake = self.wake.insert(Arc::default());
        for name in &self.rows {
            let waiter = Waiter { kind: self.kind, wake: wake.clone() };
            table.rows.entry((*name).to_owned()).or_default().queue.insert(self.place, waiter);
        }
        Ok(wake.clone())
    }

    fn leave_table(&mut self, table: &mut Table) {
        self.unlist(table);
        let (was_queued, was_preparing) =
            (self.wake.take().is_some(), std::mem::take(&mut self.is_preparing));
        if was_queued {
            table.places -= self.places();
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
