//! The one rule by which keyspaces share a shard: **a tenant may use what is idle, and under pressure
//! tenants take turns by the work done.** It only decides when a request begins, so no safety depends on it.
//! The rule is pure: its caller passes each moment as the time since any fixed origin.
//!
//! Each request has a *cost*, which is about its CPU time. Time on the network costs nothing. A tenant may
//! have a *window* of cost under way, and its further requests wait in their order.
//!
//! - Alone, a tenant has a window that keeps the shard busy.
//! - A *rival* is another tenant whose requests follow each other. Beside rivals, the window is what the
//!   most modest rival asks for, so each round of the shard has equal work for both. The window is at least
//!   a part of an idle round, in which the rival would wait anyway. That part grows to the whole round while
//!   no rival is delayed, and shrinks again with each delay.
//! - A rival is *pressed* if it waits for the shard for a third of its time or more. A read needs no sync, so
//!   it would use the window several times within one round of such a rival. The reads of one window are
//!   therefore spread over that round, once the round takes twice as long as an idle one.
//! - A request cannot be divided. Work that has kept another caller waiting is therefore followed by a rest
//!   of the same cost.
//! - A scan has a thread of its own, so other requests do not queue behind it. A scan therefore gives way
//!   only to a pressed rival.

#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, mem, sync::Arc, time::Duration};

/// The cost of a small write, from its gateway to its answer.
pub(crate) const REQUEST_COST: Duration = Duration::from_micros(100);
/// The window of a tenant without a rival.
pub(crate) const LONE_WINDOW: Duration = Duration::from_millis(100);
/// A smaller window would lose more by small log entries than a rival gains.
const LEAST_WINDOW: Duration = Duration::from_micros(800);
/// The part of an idle round that a tenant may fill, as a divisor. Slow CPUs take several times a cost.
const IDLE_ROUND_DIVISOR: u32 = 4;
/// The steps in which that part grows to the whole round. Each prompt answer to the rival is one step.
const SLACK_STEPS: u32 = 6;
/// A tenant's next request is expected for twice the time that its last answer took, within these bounds.
const MIN_PRESENCE: Duration = Duration::from_millis(20);
pub(super) const MAX_PRESENCE: Duration = Duration::from_millis(500);
/// The longest rest. `etcdctl` waits only 5 s.
const MAX_TURN_REST: Duration = Duration::from_secs(2);
/// The work from which a write is heavy, and the number of such ranges that are remembered for a tenant.
const HEAVY_WORK: Duration = Duration::from_millis(5);
const HEAVY_RANGES: usize = 32;
/// The interval at which a waiting request looks whether its rivals have left.
const TURN_LOOK_INTERVAL: Duration = Duration::from_millis(5);

/// A tenant has a queue and a window for each. `tests/lanes.rs` shows who would wait without a lane.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lane {
    /// A get would otherwise wait behind its tenant's puts.
    Read,
    /// A serializable read would otherwise wait behind reads that wait for a majority.
    LocalRead,
    /// A put would otherwise wait behind its tenant's deletions of ranges.
    Write,
    /// A write whose size does not bound its work. Counted as puts, such writes would hold up a neighbour.
    RangeWrite,
    /// A write whose range has recently taken much work. Writes of light ranges would wait behind it.
    HeavyWrite,
    /// A lease would otherwise run out while its renewal waits behind writes.
    Renewal,
    /// The end of a lease would otherwise wait behind writes, and so would the next holder of its lock.
    Ending,
    /// A read that may be long, while its tenant has scans. These reads go one at a time, because thousands
    /// of futile attempts at once would keep Raft's tasks, and so a neighbour's writes, waiting for seconds.
    Attempt,
    /// A read that has turned out to be long. Its tenant's short reads would otherwise wait behind it.
    Scan,
}

pub(super) const LANES: usize = Lane::Scan as usize + 1;

/// What a request asks for.
#[derive(Clone, Copy)]
pub(crate) struct Claim {
    pub(crate) lane: Lane,
    pub(crate) cost: Duration,
    /// A hash of the ranges of a write.
    pub(crate) ranges: u64,
}

impl Claim {
    pub(crate) const fn of(lane: Lane) -> Self {
        Self { lane, cost: REQUEST_COST, ranges: 0 }
    }
}

/// The accounts of one replica. The rule keeps the queues `Q` of each tenant, but never looks into them.
#[derive(Default)]
pub(super) struct Rule<Q> {
    /// Only the tenants that are present, or rest.
    tenants: BTreeMap<Arc<str>, Tenant<Q>>,
    /// The time of a read and of a write in an idle shard.
    idle_read: Option<Duration>,
    idle_write: Option<Duration>,
    running: usize,
    /// Whether the shard has had a write of another API since the last write of unknown work ended.
    pub(super) has_other_writes: bool,
}

#[derive(Default)]
struct Tenant<Q> {
    queues: Q,
    lanes: [Account; LANES],
    /// The cost of its requests that wait or run.
    demand: Duration,
    present_until: Duration,
    is_rival: bool,
    /// A request before this time shows that it is pressed.
    pressed_until: Duration,
    is_pressed: bool,
    /// The time that its last request has taken.
    last_round: Duration,
    /// The steps by which the windows of other tenants have grown without delaying it.
    slack: u32,
    heavy_ranges: Vec<u64>,
}

#[derive(Default, Clone, Copy)]
struct Account {
    running: Duration,
    /// The work that its next request is expected to do beyond its own cost.
    expected: Duration,
    rests_until: Duration,
}

/// A request that waits or runs.
pub(super) struct Ticket {
    name: Arc<str>,
    pub(super) claim: Claim,
    /// Its arrival, and later the beginning of its turn.
    since: Duration,
    grant: Option<Grant>,
}

#[derive(Default, Clone, Copy)]
struct Grant {
    /// What the request has taken of the window.
    taken: Duration,
    /// The part of its rest that has begun with it.
    early_rest: Duration,
    was_idle: bool,
}

impl<Q> Tenant<Q> {
    fn is_present(&self, now: Duration) -> bool {
        !self.demand.is_zero() || now < self.present_until
    }
}

impl<Q: Default + Clone> Rule<Q> {
    pub(super) fn has_scans(&self, name: &str, now: Duration) -> bool {
        let scans = self.tenants.get(name).map(|tenant| tenant.lanes[Lane::Scan as usize]);
        scans.is_some_and(|it| !it.running.is_zero() || now < it.rests_until)
    }

    /// Counts a request until its [end](Self::end), and returns the queues of its tenant too.
    pub(super) fn arrive(&mut self, name: &str, mut claim: Claim, now: Duration) -> (Ticket, Q) {
        debug_assert!(!claim.cost.is_zero(), "only its demand keeps a tenant with a request present");
        let name = self.tenants.get_key_value(name).map(|(name, _)| name.clone()).unwrap_or_else(|| {
            self.tenants.retain(|_, it| it.is_present(now) || it.lanes.iter().any(|it| now < it.rests_until));
            name.into()
        });
        let tenant = self.tenants.entry(name.clone()).or_default();
        tenant.is_pressed = !tenant.demand.is_zero() || now < tenant.pressed_until;
        tenant.is_rival = tenant.is_present(now);
        tenant.demand += claim.cost;
        if claim.lane == Lane::RangeWrite && tenant.heavy_ranges.contains(&claim.ranges) {
            claim.lane = Lane::HeavyWrite;
        }
        (Ticket { name, claim, since: now, grant: None }, tenant.queues.clone())
    }

    /// Begins the first request of a queue if the rule allows that, or else returns how soon to try again.
    pub(super) fn begin(&mut self, ticket: &mut Ticket, now: Duration) -> Result<(), Duration> {
        debug_assert!(ticket.grant.is_none(), "a request has one turn");
        let lane = ticket.claim.lane;
        let round = self.idle_read.filter(|_| lane == Lane::Read).or(self.idle_write).unwrap_or_default();
        let rivals = || self.others(ticket, now).filter(|it| it.is_rival);
        let part = round / IDLE_ROUND_DIVISOR;
        let slack = rivals().map(|it| it.slack).min().unwrap_or(0);
        let least = (part + (round - part) * slack / SLACK_STEPS).clamp(LEAST_WINDOW, LONE_WINDOW);
        let modest = rivals().min_by_key(|it| it.demand);
        let window = modest.map_or(LONE_WINDOW, |it| it.demand.clamp(least, LONE_WINDOW));
        let rival_round = modest.filter(|it| it.is_pressed).map_or(Duration::ZERO, |it| it.last_round);
        // A round that is long because of the network or the disk shows no pressure.
        let spread = rival_round.min(2 * rival_round.saturating_sub(self.idle_write.unwrap_or_default()));
        let Some(tenant) = self.tenants.get_mut(&ticket.name) else { return Ok(()) };
        let account = &mut tenant.lanes[lane as usize];
        let taken = ticket.claim.cost + account.expected;
        if now + window < account.rests_until {
            return Err((account.rests_until - (now + window)).min(TURN_LOOK_INTERVAL));
        }
        if !account.running.is_zero() && account.running + taken > window {
            return Err(TURN_LOOK_INTERVAL);
        }
        let grant = ticket.grant.insert(Grant { taken, was_idle: self.running == 0, ..Grant::default() });
        if matches!(lane, Lane::Read | Lane::LocalRead) {
            // The rests of a whole window add up to the spread. A slow rival leaves the reads the same part
            // of its round as an idle shard does.
            grant.early_rest = taken.mul_f64(spread.div_duration_f64(window)).min(taken * IDLE_ROUND_DIVISOR);
            account.rests_until = account.rests_until.max(now) + grant.early_rest;
        }
        ticket.since = now;
        account.running += taken;
        self.running += 1;
        Ok(())
    }

    /// Ends a request, which has `work` only if it was carried out. `has_round` says whether it has waited
    /// for a majority.
    pub(super) fn end(&mut self, ticket: &Ticket, work: Option<Duration>, has_round: bool, now: Duration) {
        let Claim { lane, cost, ranges } = ticket.claim;
        let grant = ticket.grant.unwrap_or_default();
        let took = now - ticket.since;
        self.running -= usize::from(ticket.grant.is_some());
        let shows_round = has_round && work.is_some_and(|work| work < HEAVY_WORK);
        let is_prompt = shows_round.then(|| self.note_round(lane, took, grant.was_idle)).flatten();
        let has_unknown_work = matches!(lane, Lane::RangeWrite | Lane::HeavyWrite | Lane::Ending);
        let has_met_other_writes = has_unknown_work && mem::take(&mut self.has_other_writes);
        let was_in_the_way = has_met_other_writes || self.others(ticket, now).next().is_some();
        let Some(tenant) = self.tenants.get_mut(&ticket.name) else { return };
        if let Some(is_prompt) = is_prompt {
            tenant.slack = if is_prompt { (tenant.slack + 1).min(SLACK_STEPS) } else { tenant.slack / 2 };
        }
        tenant.pressed_until = tenant.pressed_until.max(now + (2 * took).min(MAX_PRESENCE));
        tenant.present_until = tenant.present_until.max(now + (2 * took).clamp(MIN_PRESENCE, MAX_PRESENCE));
        tenant.demand -= cost;
        let account = &mut tenant.lanes[lane as usize];
        account.running -= grant.taken;
        debug_assert!(account.running.is_zero() || !tenant.demand.is_zero(), "an end frees its whole part");
        let Some(work) = work else { return };
        tenant.last_round = took;
        if has_unknown_work {
            account.expected = work.max(account.expected / 2);
        }
        if matches!(lane, Lane::RangeWrite | Lane::HeavyWrite) {
            tenant.heavy_ranges.retain(|known| *known != ranges);
            tenant.heavy_ranges.splice(..0, (work >= HEAVY_WORK).then_some(ranges));
            tenant.heavy_ranges.truncate(HEAVY_RANGES);
        }
        if was_in_the_way {
            let rest = work.saturating_sub(grant.early_rest);
            account.rests_until = (account.rests_until.max(now) + rest).min(now + MAX_TURN_REST);
        }
    }

    /// Learns the idle round from a request that has ended, and returns whether that request was prompt.
    fn note_round(&mut self, lane: Lane, took: Duration, was_idle: bool) -> Option<bool> {
        let round = match lane {
            Lane::Read => &mut self.idle_read,
            Lane::Write | Lane::RangeWrite | Lane::Renewal => &mut self.idle_write,
            _ => return None,
        };
        let old = round.replace(took)?;
        // Only an idle shard shows that its rounds have become longer, and one election does not.
        *round = Some(took.min(if was_idle && self.running == 0 { 2 * old.max(LEAST_WINDOW) } else { old }));
        Some(took <= old + old / 2)
    }

    /// Returns the tenants that a request can keep waiting.
    fn others(&self, ticket: &Ticket, now: Duration) -> impl Iterator<Item = &Tenant<Q>> {
        let others = self.tenants.iter().filter(|(name, _)| **name != ticket.name).map(|(_, it)| it);
        others.filter(move |it| it.is_present(now) && (ticket.claim.lane != Lane::Scan || it.is_pressed))
    }
}
