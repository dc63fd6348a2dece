//! Lets the requests of keyspaces wait at a replica until the [rule] gives them their turns.

mod rule;
#[cfg(test)]
mod tests;

use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use parking_lot::Mutex;
use quoring_api::error::Error;
use tokio::{sync::Notify, time::Instant};

pub(super) use self::rule::{Claim, LONE_WINDOW, Lane, REQUEST_COST};
use self::rule::{LANES, Rule, Ticket};
use crate::runtime::{
    deadline::{Deadline as _, QUARTER},
    queue::Queue,
};

type Queues = Arc<[(Queue, Notify); LANES]>;

#[derive(Default)]
pub(super) struct Turns {
    rule: Mutex<Rule<Queues>>,
    origin: OnceLock<Instant>,
    /// The rule learns of this when a turn ends, so the writes of other APIs take no lock.
    has_other_writes: AtomicBool,
}

/// A request that waits or runs. It ends when this is dropped.
pub(super) struct Turn<'t> {
    turns: &'t Turns,
    ticket: Ticket,
    queues: Queues,
    /// Whether it has waited for a majority, so that its time is that of a round.
    pub(super) has_round: bool,
    work: Option<Duration>,
}

impl Turns {
    /// Reads the clock under the lock, so that the rule's time never goes back.
    fn ask<T>(&self, ask: impl FnOnce(&mut Rule<Queues>, Duration) -> T) -> T {
        ask(&mut self.rule.lock(), self.origin.get_or_init(Instant::now).elapsed())
    }

    pub(super) fn note_other_write(&self) {
        if !self.has_other_writes.load(Relaxed) {
            self.has_other_writes.store(true, Relaxed);
        }
    }

    /// Returns whether a tenant's reads are turning out to be long.
    pub(super) fn has_scans(&self, name: &str) -> bool {
        self.ask(|rule, now| rule.has_scans(name, now))
    }

    /// Waits for a turn. A write that began just before its deadline would have an unknown outcome.
    pub(super) async fn take(&self, name: &str, claim: Claim, deadline: Instant) -> Result<Turn<'_>, Error> {
        let (ticket, queues) = self.ask(|rule, now| rule.arrive(name, claim, now));
        let mut turn = Turn { turns: self, ticket, queues, has_round: true, work: None };
        let (queue, freed) = &turn.queues[turn.ticket.claim.lane as usize];
        let begin = || self.ask(|rule, now| rule.begin(&mut turn.ticket, now));
        let busy = || Error::Busy("the keyspace has more requests than its shard can do".into());
        queue.wait(freed, deadline.keeping(QUARTER), begin).await.map(|()| turn).ok_or_else(busy)
    }
}

impl Turn<'_> {
    /// Ends the turn of a request that has been carried out, with this much work at the shard.
    pub(super) fn finish(mut self, work: Duration) {
        self.work = Some(work);
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.turns.ask(|rule, now| {
            rule.has_other_writes |= self.turns.has_other_writes.swap(false, Relaxed);
            rule.end(&self.ticket, self.work, self.has_round, now);
        });
        let (_, freed) = &self.queues[self.ticket.claim.lane as usize];
        freed.notify_one();
    }
}
