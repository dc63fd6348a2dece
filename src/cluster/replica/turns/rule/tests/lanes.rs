//! Shows who misses each lane: a victim's time beside a flood, with the lane and with the lane folded into
//! another. The shard is a model, so the times show a mechanism and are no measurement.

use std::collections::VecDeque;

use super::*;
use Lane::*;

/// The time of a request on the network.
const ROUND: Duration = MS;

/// Requests that arrive at once.
#[derive(Clone, Copy)]
struct Burst {
    tenant: &'static str,
    count: usize,
    claim: Claim,
    work: Duration,
    round: Duration,
}

fn burst(count: usize, claim: Claim, work: Duration) -> Burst {
    Burst { tenant: "a", count, claim, work, round: ROUND }
}

fn one(claim: Claim) -> Burst {
    burst(1, claim, claim.cost.min(REQUEST_COST))
}

fn puts() -> Burst {
    burst(20_000, WRITE, REQUEST_COST)
}

/// Deletions of ranges that are too light for [`HeavyWrite`].
fn light_deletions() -> Burst {
    burst(500, of_range(1), 4 * MS)
}

fn heavy_deletions() -> Burst {
    burst(40, of_range(2), 50 * MS)
}

fn revocations() -> Burst {
    burst(40, Claim::of(Ending), 50 * MS)
}

const ATTEMPT: Claim = Claim { cost: LONE_WINDOW, ..Claim::of(Attempt) };

/// Returns the scans of a node with two CPUs.
fn scans() -> Burst {
    burst(40, Claim { cost: LONE_WINDOW / 2, ..Claim::of(Scan) }, 100 * MS)
}

struct Request {
    ticket: Ticket,
    burst: Burst,
    is_victim: bool,
}

/// A shard that does one piece of work at a time. Only a scan has a thread of its own.
#[derive(Default)]
struct Shard {
    script: Script,
    queues: BTreeMap<(&'static str, usize), VecDeque<Request>>,
    /// The requests that run, by the time of their answer.
    answers: BTreeMap<Duration, Vec<Request>>,
    busy_until: Duration,
    /// A lane, and the lane that takes its requests.
    fold: Option<[Lane; 2]>,
}

impl Shard {
    fn send(&mut self, burst: Burst, is_victim: bool) {
        for _ in 0..burst.count {
            let mut ticket = self.script.arrive(burst.tenant, burst.claim);
            if let Some([_, other]) = self.fold.filter(|[lane, _]| *lane == ticket.claim.lane) {
                ticket.claim.lane = other;
            }
            let queue = self.queues.entry((burst.tenant, ticket.claim.lane as usize)).or_default();
            queue.push_back(Request { ticket, burst, is_victim });
        }
    }

    /// Begins all requests that may, and returns when a waiting one looks again.
    fn grant(&mut self) -> Duration {
        let now = self.script.now;
        let mut next_look = Duration::MAX;
        for queue in self.queues.values_mut() {
            while let Some(mut first) = queue.pop_front() {
                if let Err(pause) = self.script.begin(&mut first.ticket) {
                    next_look = next_look.min(now + pause);
                    queue.push_front(first);
                    break;
                }
                let mut done = now + first.burst.work;
                if first.burst.claim.lane != Scan {
                    done = self.busy_until.max(now) + first.burst.work;
                    self.busy_until = done;
                }
                self.answers.entry(done + first.burst.round).or_default().push(first);
            }
        }
        next_look
    }

    /// Returns the time until a victim has its answer.
    fn answer(&mut self, victim: Burst) -> Duration {
        let sent = self.script.now;
        self.send(victim, true);
        loop {
            let next_look = self.grant();
            self.script.now = self.answers.keys().next().map_or(next_look, |first| next_look.min(*first));
            let answered = self.answers.remove(&self.script.now).unwrap_or_default();
            let is_over = answered.iter().any(|request| request.is_victim);
            for Request { ticket, burst, .. } in answered {
                self.script.finish(vec![ticket], burst.work);
            }
            if is_over {
                return self.script.now - sent;
            }
        }
    }
}

/// Returns the victim's time in ms. Two earlier requests of the flood teach the rule its range and work.
fn time_ms(fold: Option<[Lane; 2]>, flood: Burst, victim: Burst) -> u128 {
    let mut shard = Shard { fold, ..Shard::default() };
    for _ in 0..2 {
        shard.answer(Burst { count: 1, round: ROUND, ..flood });
    }
    shard.send(flood, false);
    shard.grant();
    shard.answer(victim).as_millis()
}

/// Returns the victim's time with `lane`, and with its requests in `other`.
fn with_and_without(lane: Lane, other: Lane, flood: Burst, victim: Burst) -> [u128; 2] {
    [None, Some([lane, other])].map(|fold| time_ms(fold, flood, victim))
}

fn of_neighbour(claim: Claim) -> Burst {
    Burst { tenant: "b", ..one(claim) }
}

#[test]
fn a_get_passes_the_puts_of_its_tenant() {
    assert_eq!(with_and_without(Read, Write, puts(), one(GET)), [101, 2_001]);
}

#[test]
fn a_serializable_read_passes_reads_that_wait_for_a_majority() {
    let stuck = Burst { round: 5_000 * MS, ..burst(2_000, GET, NO_WORK) };
    assert_eq!(with_and_without(LocalRead, Read, stuck, one(Claim { lane: LocalRead, ..GET })), [1, 5_001]);
}

#[test]
fn a_put_passes_the_deletions_of_its_tenant() {
    assert_eq!(with_and_without(Write, RangeWrite, light_deletions(), one(WRITE)), [97, 2_001]);
}

#[test]
fn deletions_of_ranges_hold_up_a_neighbour_for_one_window() {
    assert_eq!(with_and_without(RangeWrite, Write, light_deletions(), of_neighbour(WRITE)), [97, 2_001]);
}

#[test]
fn a_write_of_a_light_range_passes_those_of_a_heavy_one() {
    assert_eq!(with_and_without(HeavyWrite, RangeWrite, heavy_deletions(), one(of_range(1))), [51, 2_041]);
}

#[test]
fn a_renewal_passes_puts_and_the_ends_of_other_leases() {
    let renewal = one(Claim::of(Renewal));
    assert_eq!(with_and_without(Renewal, Write, puts(), renewal), [101, 2_001]);
    assert_eq!(with_and_without(Renewal, Ending, revocations(), renewal), [51, 2_041]);
}

#[test]
fn the_end_of_a_lease_passes_all_other_writes() {
    let end = one(Claim::of(Ending));
    assert_eq!(with_and_without(Ending, Write, puts(), end), [101, 2_001]);
    assert_eq!(with_and_without(Ending, RangeWrite, light_deletions(), end), [97, 2_001]);
    assert_eq!(with_and_without(Ending, HeavyWrite, heavy_deletions(), end), [51, 2_041]);
}

#[test]
fn attempts_hold_up_neither_a_neighbour_nor_a_get() {
    let attempts = burst(2_000, ATTEMPT, MS);
    let as_plain_reads = Burst { claim: GET, ..attempts };
    assert_eq!([attempts, as_plain_reads].map(|flood| time_ms(None, flood, of_neighbour(WRITE))), [2, 2_001]);
    assert_eq!(with_and_without(Attempt, Read, attempts, one(GET)), [2, 4_001]);
}

#[test]
fn short_reads_pass_the_scans_of_their_tenant() {
    assert_eq!(with_and_without(Scan, Read, scans(), one(GET)), [1, 2_021]);
    assert_eq!(with_and_without(Scan, Attempt, scans(), one(ATTEMPT)), [1, 2_021]);
}
