//! Transactions, lists by name and reads at any replica, beside the other clients of a run.
//!
//! All clients act at the same beat. They then meet on their few rows, although they are too few to slow the
//! run down much.

mod appenders;
mod dead_gateway;
mod history;
pub(crate) mod leftovers;
mod ranges;
mod readers;
mod renewals;
pub(crate) mod requests;

use self::{appenders::Appender, history::History, ranges::Ranges, renewals::Renewals};
use super::{
    run::ANSWER_MS,
    world::{Failure, World},
};

pub(crate) const TABLE: &str = "lists";

/// Appends after which the appenders leave a list.
const LIST_APPENDS: usize = 12;

/// Answers that the clients must get at the end, without faults.
const ANSWERS_AFTER: u64 = 10;

/// Round trips between regions that the end may take. Each kind of turn must be drawn and pass once, a turn
/// takes up to a dozen round trips, and many lose against the appenders.
const FINAL_ROUND_TRIPS: u64 = 1_000;

/// How much the clients do.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Load {
    /// Number of clients that append to lists, and read them.
    pub(crate) appenders: u64,
    /// Number of clients whose transactions read ranges.
    pub(crate) range_readers: usize,
    /// Interval of their turns, ms.
    pub(crate) beat_ms: u64,
    /// Interval of the cells that are renewed as they expire, ms; `None` if there are none.
    pub(crate) renewal_ms: Option<u64>,
}

impl Load {
    pub(crate) const NONE: Self = Self { appenders: 0, range_readers: 0, beat_ms: 1, renewal_ms: None };
    pub(crate) const LIGHT: Self =
        Self { appenders: 3, range_readers: 2, beat_ms: 1_000, renewal_ms: Some(4_000) };
    /// Almost every fault meets transactions between their steps.
    pub(crate) const HEAVY: Self =
        Self { appenders: 6, range_readers: 4, beat_ms: 50, renewal_ms: Some(300) };
}

pub(crate) struct Transactions {
    appenders: Vec<Appender>,
    history: History,
    ranges: Ranges,
    renewals: Renewals,
    /// While set, no client begins a request.
    pub(crate) paused: bool,
}

impl Transactions {
    /// Creates clients of a table that nobody has written to.
    pub(crate) fn new(seed: u64, table: &'static str, load: Load) -> Self {
        Self {
            appenders: (1..=load.appenders)
                .map(|number| Appender::new(seed, table, number, load.beat_ms))
                .collect(),
            history: History::new(table, LIST_APPENDS),
            ranges: Ranges::new(seed, table, load.range_readers, load.beat_ms),
            renewals: Renewals::new(seed, load.renewal_ms),
            paused: false,
        }
    }

    /// Runs every client for this ms.
    pub(crate) fn step(&mut self, world: &World) -> Result<(), Failure> {
        let Self { appenders, history, ranges, renewals, paused } = self;
        ranges.step(world, *paused);
        let stepped = appenders.iter_mut().try_for_each(|appender| appender.step(history, world, *paused));
        let stepped = stepped.and_then(|()| renewals.step(world, *paused));
        stepped.map_err(|why| Failure::InvariantViolated(format!("at {} ms: {why}", world.now)))
    }

    /// Once all faults have ended: lets the clients get some more answers, reads all lists, and judges the
    /// history. Returns a summary.
    pub(crate) fn finish(mut self, world: &mut World) -> Result<String, Failure> {
        let wanted = self.history.answers() + if self.appenders.is_empty() { 0 } else { ANSWERS_AFTER };
        let deadline = world.now + ANSWER_MS + FINAL_ROUND_TRIPS * world.spec.longest_round_trip_ms();
        self.appenders.iter_mut().for_each(|appender| appender.hurry(Load::HEAVY.beat_ms));
        self.ranges.beat_ms = Load::HEAVY.beat_ms;
        let has_enough = |all: &Self| all.history.answers() >= wanted && all.ranges.has_enough();
        while !has_enough(&self) || !self.appenders.iter().all(Appender::is_idle) || !self.ranges.is_idle() {
            self.paused = has_enough(&self);
            world.tick()?;
            self.step(world)?;
            if world.now >= deadline {
                return Err(Failure::TimedOut("transactions are answered at the end".into()));
            }
        }
        Ok(format!("{}, with ranges {}", self.history.judge(world)?, self.ranges.judge(world)?))
    }
}
