//! The one rule by which keyspaces share a shard: **a tenant may use what is idle, and under pressure
//! tenants take turns by the work done.** It only decides when a request begins, so no safety depends on it.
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
//!
//! For example, A sends 1,000 puts at once, and B keeps 16 under way. On loopback, both then have 16 under
//! way. With 20 ms between the nodes, A has 50 to 200, which are done while B's puts travel. A get costs half
//! as much as a put, so A would get twice as many answers as B if it sent gets.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use parking_lot::Mutex;
use quoring_api::error::Error;
use tokio::{
    sync::Notify,
    time::{Instant, timeout, timeout_at},
};

/// The cost of a small write, from its gateway to its answer.
pub(super) const REQUEST_COST: Duration = Duration::from_micros(100);
/// The window of a tenant without a rival.
pub(super) const LONE_WINDOW: Duration = Duration::from_millis(100);
/// A smaller window would lose more by small log entries than a rival gains.
const LEAST_WINDOW: Duration = Duration::from_micros(800);
/// The part of an idle round that a tenant may fill, as a divisor. Slow CPUs take several times a cost.
const IDLE_ROUND_DIVISOR: u32 = 4;
/// The steps in which that part grows to the whole round. Each prompt answer to the rival is one step.
const SLACK_STEPS: u32 = 6;
/// The time after an answer in which a tenant's next request is expected. It is twice the time that the
/// answer took, within these bounds.
const PRESENCE: [Duration; 2] = [Duration::from_millis(20), Duration::from_millis(500)];
/// The longest rest. `etcdctl` waits only 5 s.
const MAX_TURN_REST: Duration = Duration::from_secs(2);
/// The work from which a write is heavy, and the number of such ranges that are remembered for a tenant.
const HEAVY_WORK: Duration = Duration::from_millis(5);
const HEAVY_RANGES: usize = 32;
/// The interval at which a waiting request looks whether its rivals have left.
const TURN_LOOK_INTERVAL: Duration = Duration::from_millis(5);

/// A tenant has a queue and a window for each, so that its own lists keep no renewal of a lease waiting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Lane {
    Read,
    /// A serializable read. It must not wait behind reads that wait for a majority.
    LocalRead,
    Write,
    /// A write whose size does not bound its work.
    WideWrite,
    /// A wide write whose range has recently taken much work.
    HeavyWrite,
    Renewal,
    /// The end of a lease.
    Ending,
    /// A read that may be long, while its tenant has scans. These reads go one at a time, because thousands
    /// of futile attempts at once would keep Raft's tasks waiting for seconds.
    Attempt,
    /// A read that has turned out to be long.
    Scan,
}

const LANES: usize = Lane::Scan as usize + 1;

impl Lane {
    fn writes_unknown_work(self) -> bool {
        matches!(self, Self::WideWrite | Self::HeavyWrite | Self::Ending)
    }
}

/// What a request asks for.
#[derive(Clone, Copy)]
pub(super) struct Claim {
    pub(super) lane: Lane,
    pub(super) cost: Duration,
    /// A hash of the ranges of a wide write.
    pub(super) ranges: u64,
}

impl Claim {
    pub(super) const fn of(lane: Lane) -> Self {
        Self { lane, cost: REQUEST_COST, ranges: 0 }
    }
}

/// The turns at one replica.
#[derive(Default)]
pub(super) struct Turns {
    state: Mutex<State>,
    /// Whether the shard has had a write of another API since the last turn ended.
    has_other_writes: AtomicBool,
}

#[derive(Default)]
struct State {
    /// Only the tenants that are present, or rest.
    tenants: BTreeMap<Arc<str>, Tenant>,
    /// The time of a read and of a write in an idle shard.
    idle_rounds: [Option<Duration>; 2],
    running: usize,
}

struct Tenant {
    queues: Arc<[Queue; LANES]>,
    lanes: [Account; LANES],
    /// The cost of its requests that wait or run.
    demand: Duration,
    present_until: Instant,
    is_rival: bool,
    /// A request before this time shows that it is pressed.
    pressed_until: Instant,
    is_pressed: bool,
    /// The time that its last request has taken.
    last_round: Duration,
    /// The steps by which the windows of other tenants have grown without delaying it.
    slack: u32,
    heavy_ranges: Vec<u64>,
}

#[derive(Default)]
struct Queue {
    head: tokio::sync::Mutex<()>,
    freed: Notify,
}

#[derive(Clone, Copy)]
struct Account {
    running: Duration,
    /// The work that its next request is expected to do beyond its own cost.
    expected: Duration,
    rests_until: Instant,
}

impl Tenant {
    fn new(now: Instant) -> Self {
        let lanes = [Account { running: Duration::ZERO, expected: Duration::ZERO, rests_until: now }; LANES];
        Self {
            queues: Arc::default(),
            lanes,
            demand: Duration::ZERO,
            present_until: now,
            is_rival: false,
            pressed_until: now,
            is_pressed: false,
            last_round: Duration::ZERO,
            slack: 0,
            heavy_ranges: Vec::new(),
        }
    }

    fn is_present(&self, now: Instant) -> bool {
        !self.demand.is_zero() || now < self.present_until
    }

    fn rests(&self, now: Instant) -> bool {
        self.lanes.iter().any(|lane| now < lane.rests_until)
    }
}

impl State {
    /// Returns the tenants that a request of this tenant and lane can keep waiting.
    fn others(&self, name: &str, lane: Lane, now: Instant) -> impl Iterator<Item = &Tenant> {
        self.tenants
            .iter()
            .filter(move |(other, it)| ***other != *name && it.is_present(now))
            .map(|(_, it)| it)
            .filter(move |it| lane != Lane::Scan || it.is_pressed)
    }
}

/// A request that waits or runs.
pub(super) struct Turn<'t> {
    turns: &'t Turns,
    name: Arc<str>,
    claim: Claim,
    /// What it has taken of the window, once it runs.
    taken: Option<Duration>,
    /// The part of its rest that has begun with it.
    early_rest: Duration,
    began: Instant,
    began_idle: bool,
    /// Whether it has waited for a majority, so that its time is that of a round.
    pub(super) has_round: bool,
    work: Option<Duration>,
}

impl Turns {
    pub(super) fn note_other_write(&self) {
        if !self.has_other_writes.load(Relaxed) {
            self.has_other_writes.store(true, Relaxed);
        }
    }

    /// Returns whether a tenant's reads are turning out to be long.
    pub(super) fn has_scans(&self, name: &str) -> bool {
        let is_busy = |it: Account| !it.running.is_zero() || Instant::now() < it.rests_until;
        self.state.lock().tenants.get(name).is_some_and(|it| is_busy(it.lanes[Lane::Scan as usize]))
    }

    /// Waits for a turn. A quarter of the time stays for the request, because a write that began just before
    /// its deadline would have an unknown outcome.
    pub(super) async fn take(
        &self,
        name: &str,
        mut claim: Claim,
        deadline: Instant,
    ) -> Result<Turn<'_>, Error> {
        let began = Instant::now();
        let (name, queues) = {
            let tenants = &mut self.state.lock().tenants;
            let name = tenants.get_key_value(name).map(|(name, _)| name.clone()).unwrap_or_else(|| {
                tenants.retain(|_, tenant| tenant.is_present(began) || tenant.rests(began));
                name.into()
            });
            let tenant = tenants.entry(name.clone()).or_insert_with(|| Tenant::new(began));
            tenant.is_pressed = !tenant.demand.is_zero() || began < tenant.pressed_until;
            (tenant.is_rival, tenant.demand) = (tenant.is_present(began), tenant.demand + claim.cost);
            if claim.lane == Lane::WideWrite && tenant.heavy_ranges.contains(&claim.ranges) {
                claim.lane = Lane::HeavyWrite;
            }
            (name, tenant.queues.clone())
        };
        let mut turn = Turn {
            turns: self,
            name,
            claim,
            taken: None,
            early_rest: Duration::ZERO,
            began,
            began_idle: false,
            has_round: true,
            work: None,
        };
        let queue = &queues[claim.lane as usize];
        if queue.head.try_lock().is_ok() && turn.begin().is_ok() {
            return Ok(turn);
        }
        let wait = async {
            let _head = queue.head.lock().await;
            while let Err(pause) = turn.begin() {
                let _ = timeout(pause, queue.freed.notified()).await;
            }
        };
        match Box::pin(timeout_at(deadline - (deadline - began) / 4, wait)).await {
            Ok(()) => Ok(turn),
            Err(_) => Err(Error::Busy("the keyspace has more requests than its shard can do".into())),
        }
    }
}

impl Turn<'_> {
    /// Begins the request if the rule allows that, or else returns how soon to try again.
    fn begin(&mut self) -> Result<(), Duration> {
        let (mut state, now) = (self.turns.state.lock(), Instant::now());
        let round = state.idle_rounds[usize::from(self.claim.lane != Lane::Read)]
            .or(state.idle_rounds[1])
            .unwrap_or_default();
        let rivals = || state.others(&self.name, self.claim.lane, now).filter(|it| it.is_rival);
        let (part, slack) = (round / IDLE_ROUND_DIVISOR, rivals().map(|it| it.slack).min().unwrap_or(0));
        let least = (part + (round - part) * slack / SLACK_STEPS).clamp(LEAST_WINDOW, LONE_WINDOW);
        let modest = rivals().min_by_key(|it| it.demand);
        let window = modest.map_or(LONE_WINDOW, |it| it.demand.clamp(least, LONE_WINDOW));
        let rival_round = modest.filter(|it| it.is_pressed).map_or(Duration::ZERO, |it| it.last_round);
        // A round that is long because of the network or the disk shows no pressure.
        let delay = rival_round.saturating_sub(state.idle_rounds[1].unwrap_or_default());
        let spread = rival_round.min(2 * delay);
        let Some(tenant) = state.tenants.get_mut(&self.name) else { return Ok(()) };
        let account = &mut tenant.lanes[self.claim.lane as usize];
        let cost = self.claim.cost + account.expected;
        if now + window < account.rests_until {
            return Err((account.rests_until - (now + window)).min(TURN_LOOK_INTERVAL));
        }
        if !account.running.is_zero() && account.running + cost > window {
            return Err(TURN_LOOK_INTERVAL);
        }
        if matches!(self.claim.lane, Lane::Read | Lane::LocalRead) {
            // The rests of a whole window add up to the spread. A slow rival leaves the reads the same part
            // of its round as an idle shard does.
            self.early_rest = cost.mul_f64(spread.div_duration_f64(window)).min(cost * IDLE_ROUND_DIVISOR);
            account.rests_until = account.rests_until.max(now) + self.early_rest;
        }
        account.running += cost;
        (self.taken, self.began, self.began_idle) = (Some(cost), now, state.running == 0);
        state.running += 1;
        Ok(())
    }

    /// Ends the turn of a request that has been carried out, with this much work at the shard.
    pub(super) fn finish(mut self, work: Duration) {
        self.work = Some(work);
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        let (mut state, now) = (self.turns.state.lock(), Instant::now());
        let took = now - self.began;
        state.running -= usize::from(self.taken.is_some());
        let was_alone = self.began_idle && state.running == 0;
        let kind = match self.claim.lane {
            Lane::Read => Some(0),
            Lane::Write | Lane::WideWrite | Lane::Renewal => Some(1),
            _ => None,
        };
        let mut is_prompt = None;
        if let Some((_, round)) = self
            .work
            .filter(|work| self.has_round && *work < HEAVY_WORK)
            .zip(kind.map(|at| &mut state.idle_rounds[at]))
        {
            is_prompt = round.map(|idle| took <= idle + idle / 2);
            // Only an idle shard shows that its rounds have become longer, and one election does not.
            let most = round.map(|old| if was_alone { 2 * old.max(LEAST_WINDOW) } else { old });
            *round = Some(took.min(most.unwrap_or(took)));
        }
        let was_in_the_way = state.others(&self.name, self.claim.lane, now).next().is_some()
            | (self.claim.lane.writes_unknown_work() && self.turns.has_other_writes.swap(false, Relaxed));
        let Some(tenant) = state.tenants.get_mut(&self.name) else { return };
        tenant.demand -= self.claim.cost;
        match is_prompt {
            Some(true) => tenant.slack = (tenant.slack + 1).min(SLACK_STEPS),
            Some(false) => tenant.slack /= 2,
            None => {}
        }
        tenant.pressed_until = tenant.pressed_until.max(now + (2 * took).min(PRESENCE[1]));
        tenant.present_until = tenant.present_until.max(now + (2 * took).clamp(PRESENCE[0], PRESENCE[1]));
        let account = &mut tenant.lanes[self.claim.lane as usize];
        account.running -= self.taken.unwrap_or_default();
        if let Some(work) = self.work {
            tenant.last_round = took;
            if self.claim.lane.writes_unknown_work() {
                account.expected = work.max(account.expected / 2);
            }
            if matches!(self.claim.lane, Lane::WideWrite | Lane::HeavyWrite) {
                tenant.heavy_ranges.retain(|ranges| *ranges != self.claim.ranges);
                tenant.heavy_ranges.splice(..0, (work >= HEAVY_WORK).then_some(self.claim.ranges));
                tenant.heavy_ranges.truncate(HEAVY_RANGES);
            }
            if was_in_the_way {
                let rest = work.saturating_sub(self.early_rest);
                account.rests_until = (account.rests_until.max(now) + rest).min(now + MAX_TURN_REST);
            }
        }
        tenant.queues[self.claim.lane as usize].freed.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use tokio::time::advance;

    use super::*;

    /// Takes the turns that need no wait.
    fn take<'t>(turns: &'t Turns, name: &str, lane: Lane, most: usize) -> Vec<Turn<'t>> {
        let deadline = Instant::now() + Duration::from_secs(60);
        std::iter::from_fn(|| turns.take(name, Claim::of(lane), deadline).now_or_never()?.ok())
            .take(most)
            .collect()
    }

    #[tokio::test(start_paused = true)]
    async fn a_flood_gets_what_is_idle_or_as_much_as_its_rival() {
        for (round_ms, beside_rival) in [(1, 16), (20, 50)] {
            let turns = Turns::default();
            let flood = || take(&turns, "a", Lane::Write, usize::MAX).len();
            let first = take(&turns, "b", Lane::Write, 1).remove(0);
            assert_eq!(flood(), 1_000, "one request makes no rival");
            advance(Duration::from_millis(round_ms)).await;
            first.finish(Duration::ZERO);
            advance(PRESENCE[1]).await;
            let rival = take(&turns, "b", Lane::Write, 16);
            assert_eq!((rival.len(), flood()), (16, beside_rival));
            drop(rival);
            advance(PRESENCE[1]).await;
            assert_eq!(flood(), 1_000);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_flood_fills_the_round_of_a_rival_that_it_does_not_delay() {
        let (turns, mut floods) = (Turns::default(), Vec::new());
        let mut rival = take(&turns, "b", Lane::Write, 1).remove(0);
        for round_ms in [20, 20, 25, 30, 20, 20, 20, 20, 31, 40, 40, 20] {
            advance(Duration::from_millis(round_ms)).await;
            rival.finish(Duration::ZERO);
            let flood = take(&turns, "a", Lane::Write, 1);
            rival = take(&turns, "b", Lane::Write, 1).remove(0);
            floods.push(flood.len() + take(&turns, "a", Lane::Write, usize::MAX).len());
        }
        assert_eq!(floods, [50, 75, 100, 125, 150, 175, 200, 200, 125, 75, 50, 75]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_tenant_has_scans_until_they_have_rested() {
        let (turns, work) = (Turns::default(), Duration::from_millis(10));
        let _others = (take(&turns, "a", Lane::Read, 1), take(&turns, "b", Lane::Write, 2));
        assert!(!turns.has_scans("a"));
        let scan = take(&turns, "a", Lane::Scan, 1).remove(0);
        assert!(turns.has_scans("a") && !turns.has_scans("b"));
        scan.finish(work);
        assert!(turns.has_scans("a"));
        advance(work).await;
        assert!(!turns.has_scans("a"));
    }

    #[tokio::test(start_paused = true)]
    async fn quick_reads_do_as_much_work_as_the_writes_of_a_rival() {
        // The rival has 8 writes in each round. A round of 40 ms leaves the reads a quarter of the time.
        // If an idle round takes as long, only their own work limits the reads.
        for (idle_ms, round_ms, reads_per_round) in [(1, 2, 8), (1, 40, 100), (40, 40, 3_240)] {
            let (turns, mut reads) = (Turns::default(), 0);
            let first = take(&turns, "b", Lane::Write, 1).remove(0);
            advance(Duration::from_millis(idle_ms)).await;
            first.finish(Duration::ZERO);
            for round in 0..12 {
                let writes = take(&turns, "b", Lane::Write, 8);
                for _ in 0..round_ms {
                    while let Some(read) = take(&turns, "a", Lane::Read, 1).pop() {
                        read.finish(Duration::from_micros(10));
                        reads += usize::from(round >= 2);
                    }
                    advance(Duration::from_millis(1)).await;
                }
                writes.into_iter().for_each(|write| write.finish(Duration::ZERO));
            }
            assert!(
                (reads / 10).abs_diff(reads_per_round) <= 1,
                "{reads} reads in ten rounds of {round_ms} ms"
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn scans_give_way_only_to_a_tenant_that_waits_much() {
        for (pause_ms, scans) in [(15, 100), (1, 8)] {
            let turns = Turns::default();
            let first = take(&turns, "b", Lane::Write, 1).remove(0);
            advance(Duration::from_millis(2)).await;
            first.finish(Duration::ZERO);
            advance(Duration::from_millis(pause_ms)).await;
            let _second = take(&turns, "b", Lane::Write, 1);
            assert_eq!(take(&turns, "a", Lane::Scan, 100).len(), scans);
            assert_eq!(take(&turns, "a", Lane::Write, 100).len(), 8);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_work_that_was_in_the_way_needs_a_rest() {
        let (turns, second) = (Turns::default(), Duration::from_secs(1));
        let wide = |most| take(&turns, "a", Lane::WideWrite, most);
        (0..2).for_each(|_| wide(1).remove(0).finish(second));
        assert_eq!(wide(9).len(), 1);
        turns.note_other_write();
        wide(1).remove(0).finish(second);
        assert_eq!((wide(9).len(), take(&turns, "a", Lane::Write, 9).len()), (0, 9));
        let other_range = Claim { ranges: 1, ..Claim::of(Lane::WideWrite) };
        assert!(turns.take("a", other_range, Instant::now() + second).now_or_never().is_some());
        advance(second).await;
        let slow = wide(1).remove(0);
        advance(second).await;
        turns.note_other_write();
        slow.finish(Duration::ZERO);
        assert_eq!(wide(1).len(), 1, "time on the network is no work");
    }
}
