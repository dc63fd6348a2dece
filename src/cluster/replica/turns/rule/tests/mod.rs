//! Scripts of arrivals, grants and ends in virtual time, for each sentence of the rule.

mod lanes;

use super::*;

const MS: Duration = Duration::from_millis(1);
const NO_WORK: Duration = Duration::ZERO;
/// The small writes in the window of a lone tenant, and in the least window.
const LONE: usize = 1_000;
const LEAST: usize = 8;
const WRITE: Claim = Claim::of(Lane::Write);
const GET: Claim = Claim { cost: Duration::from_micros(50), ..Claim::of(Lane::Read) };

#[derive(Default)]
struct Script {
    rule: Rule<()>,
    now: Duration,
}

impl Script {
    /// Begins with a shard that has been idle since a write took this long.
    fn with_idle_round(round: Duration) -> Self {
        let mut script = Self::default();
        script.call("first", WRITE, round, NO_WORK);
        script.now += MAX_PRESENCE;
        script
    }

    fn arrive(&mut self, name: &str, claim: Claim) -> Ticket {
        self.rule.arrive(name, claim, self.now).0
    }

    fn begin(&mut self, ticket: &mut Ticket) -> Result<(), Duration> {
        self.rule.begin(ticket, self.now)
    }

    fn cancel(&mut self, ticket: &Ticket) {
        self.rule.end(ticket, None, true, self.now);
    }

    fn finish(&mut self, tickets: Vec<Ticket>, work: Duration) {
        tickets.iter().for_each(|ticket| self.rule.end(ticket, Some(work), true, self.now));
    }

    /// Begins up to `most` requests. The first that would have to wait gives up.
    fn start(&mut self, name: &str, claim: Claim, most: usize) -> Vec<Ticket> {
        let start = || {
            let mut ticket = self.arrive(name, claim);
            self.begin(&mut ticket).inspect_err(|_| self.cancel(&ticket)).ok().map(|()| ticket)
        };
        std::iter::from_fn(start).take(most).collect()
    }

    /// Runs one request, which must not wait.
    fn call(&mut self, name: &str, claim: Claim, took: Duration, work: Duration) {
        let tickets = self.start(name, claim, 1);
        assert_eq!(tickets.len(), 1, "the request has to wait");
        self.now += took;
        self.finish(tickets, work);
    }

    /// Returns how many requests tenant A could begin at once.
    fn room(&mut self, claim: Claim) -> usize {
        let tickets = self.start("a", claim, usize::MAX);
        tickets.iter().for_each(|ticket| self.cancel(ticket));
        tickets.len()
    }

    /// Returns how long the next request of tenant A waits, if it looks again when the rule says so.
    fn wait(&mut self, claim: Claim) -> Duration {
        let arrived = self.now;
        let mut ticket = self.arrive("a", claim);
        while let Err(pause) = self.begin(&mut ticket) {
            assert!(!pause.is_zero() && pause <= TURN_LOOK_INTERVAL && self.now < arrived + 9_000 * MS);
            self.now += pause;
        }
        self.cancel(&ticket);
        self.now - arrived
    }
}

fn of_range(ranges: u64) -> Claim {
    Claim { ranges, ..Claim::of(Lane::RangeWrite) }
}

#[test]
fn a_lone_tenant_has_a_window_of_cost_and_each_end_frees_its_part() {
    let mut script = Script::default();
    assert_eq!([WRITE, GET].map(|claim| script.room(claim)), [LONE, 2 * LONE]);
    let mut running = script.start("a", WRITE, LONE);
    let mut next = script.arrive("a", WRITE);
    assert_eq!(script.begin(&mut next), Err(TURN_LOOK_INTERVAL));
    script.finish(running.split_off(LONE - 1), NO_WORK);
    assert_eq!(script.begin(&mut next), Ok(()));
    assert_eq!(script.room(WRITE), 0);
}

#[test]
fn a_request_that_is_larger_than_the_window_runs_alone() {
    let mut script = Script::default();
    let huge = Claim { cost: 2 * LONE_WINDOW, ..WRITE };
    assert_eq!(script.room(huge), 1);
    let _small = script.start("a", WRITE, 1);
    assert_eq!(script.room(huge), 0);
}

#[test]
fn a_rival_is_a_tenant_whose_requests_follow_each_other() {
    for (took, presence) in [(MS, MIN_PRESENCE), (30 * MS, 60 * MS), (900 * MS, MAX_PRESENCE)] {
        for (pause, is_rival) in [(presence - MS, true), (presence, false)] {
            let mut script = Script::with_idle_round(MS);
            script.call("b", Claim::of(Lane::LocalRead), took, NO_WORK);
            assert_eq!(script.room(WRITE), LONE, "one request makes no rival");
            script.now += pause;
            let _second = script.start("b", WRITE, 1);
            assert_eq!(script.room(WRITE), if is_rival { LEAST } else { LONE }, "{pause:?} after {took:?}");
        }
    }
}

/// A get costs half as much as a put, so A gets twice as many answers as B if it sends gets.
#[test]
fn beside_rivals_the_window_is_what_the_most_modest_one_asks_for() {
    let mut script = Script::with_idle_round(MS);
    let _greedy = script.start("c", WRITE, 300);
    let modest = script.start("b", WRITE, 16);
    assert_eq!([WRITE, GET].map(|claim| script.room(claim)), [16, 32]);
    modest.iter().for_each(|ticket| script.cancel(ticket));
    assert_eq!(script.room(WRITE), LEAST, "the rival's next request is expected");
    script.now += MIN_PRESENCE;
    assert_eq!(script.room(WRITE), 300);
}

/// With 20 ms between the nodes, A has 50 to 200 puts under way, which are done while B's put travels.
#[test]
fn the_part_of_an_idle_round_grows_until_a_rival_is_delayed() {
    let mut script = Script::with_idle_round(20 * MS);
    script.call("b", Claim::of(Lane::LocalRead), MS, NO_WORK);
    let rooms = [31, 20, 25, 30, 20, 20, 20, 20, 31, 31, 31].map(|round| {
        let rival = script.start("b", WRITE, 1);
        let flood = script.start("a", WRITE, 1);
        script.now += round * MS;
        script.finish(rival, NO_WORK);
        script.cancel(&flood[0]);
        script.room(WRITE)
    });
    assert_eq!(rooms, [50, 75, 100, 125, 150, 175, 200, 200, 125, 75, 50]);
}

#[test]
fn only_light_requests_in_an_idle_shard_lengthen_the_idle_round() {
    let mut script = Script::with_idle_round(10 * MS);
    script.call("b", WRITE, 900 * MS, NO_WORK);
    assert_eq!(script.rule.idle_write, Some(20 * MS), "one election at most doubles it");
    script.call("b", WRITE, 30 * MS, HEAVY_WORK);
    script.call("b", GET, 7 * MS, NO_WORK);
    let without_round = script.start("b", WRITE, 1);
    script.rule.end(&without_round[0], Some(NO_WORK), false, script.now);
    let _other = script.start("c", WRITE, 1);
    script.call("b", WRITE, 30 * MS, NO_WORK);
    assert_eq!([script.rule.idle_read, script.rule.idle_write], [Some(7 * MS), Some(20 * MS)]);
    script.call("b", WRITE, 3 * MS, NO_WORK);
    assert_eq!(script.rule.idle_write, Some(3 * MS));
}

#[test]
fn a_scan_gives_way_only_to_a_rival_that_waits_for_a_third_of_its_time() {
    let scan = Claim::of(Lane::Scan);
    for (pause, scans, rest) in [(4 * MS, LONE, NO_WORK), (3 * MS, LEAST, 9 * MS - LEAST_WINDOW)] {
        let mut script = Script::default();
        script.call("b", WRITE, 2 * MS, NO_WORK);
        script.now += pause;
        let _second = script.start("b", WRITE, 1);
        assert_eq!([scan, WRITE].map(|claim| script.room(claim)), [scans, LEAST]);
        script.call("a", scan, 9 * MS, 9 * MS);
        assert_eq!(script.rule.has_scans("a", script.now), !rest.is_zero());
        assert_eq!(script.wait(scan), rest);
    }
}

#[test]
fn the_reads_of_a_window_are_spread_over_the_delayed_round_of_a_pressed_rival() {
    // The rival's round in ms, its pause after that, and the time in which 16 reads begin, µs.
    for (round, pause, spread) in [(1, 0, 0), (2, 0, 2_000), (3, 0, 3_000), (3, 6, 0), (40, 0, 3_200)] {
        let mut script = Script::with_idle_round(MS);
        let _busy = script.start("c", Claim { cost: LONE_WINDOW, ..WRITE }, 1);
        script.call("b", WRITE, round * MS, NO_WORK);
        script.now += pause * MS;
        let _rival = script.start("b", WRITE, 1);
        // The first reads may run ahead by one window.
        let mut window = || (0..16).map(|_| script.wait(GET)).sum::<Duration>();
        assert_eq!([window(), window()][1], Duration::from_micros(spread), "a round of {round} ms");
        assert_eq!(script.wait(WRITE), Duration::ZERO, "writes are not spread");
    }
}

#[test]
fn work_that_has_kept_another_caller_waiting_is_followed_by_as_much_rest() {
    let work = 700 * MS;
    let mut script = Script::default();
    script.call("a", of_range(0), work, work);
    script.call("a", of_range(0), work, work);
    assert_eq!(script.wait(of_range(0)), Duration::ZERO, "nobody has waited");
    // A request may begin one window before the rest ends.
    script.rule.has_other_writes = true;
    script.call("a", of_range(0), work, work);
    assert_eq!(script.wait(of_range(0)), work - LONE_WINDOW);
    script.call("a", of_range(0), work, work);
    assert_eq!(script.wait(of_range(0)), Duration::ZERO, "the other write counts once");
    let _other = script.start("b", GET, 1);
    for (work, rest) in [(work, work), (9 * work, MAX_TURN_REST)] {
        script.call("a", of_range(0), work, work);
        assert_eq!(script.wait(of_range(0)), rest - LONE_WINDOW);
    }
}

#[test]
fn time_on_the_network_costs_nothing() {
    let mut script = Script::default();
    let _other = script.start("b", GET, 1);
    script.call("a", of_range(0), 900 * MS, NO_WORK);
    assert_eq!(script.room(of_range(0)), LONE);
}

#[test]
fn a_write_of_unknown_work_counts_for_the_work_before_it() {
    let mut script = Script::default();
    let rooms = [39_900, 0, 0].map(|work_us| {
        script.call("a", Claim::of(Lane::Ending), MS, Duration::from_micros(work_us));
        script.room(Claim::of(Lane::Ending))
    });
    assert_eq!(rooms, [2, 4, 9]);
}

#[test]
fn a_range_is_heavy_until_it_is_light_or_forgotten() {
    let mut script = Script::default();
    for range in 0..=HEAVY_RANGES as u64 {
        script.call("a", of_range(range), MS, HEAVY_WORK);
    }
    script.call("a", of_range(2), MS, HEAVY_WORK - MS);
    let lanes = [0, 1, 2].map(|range| script.arrive("a", of_range(range)).claim.lane);
    assert_eq!(lanes, [Lane::RangeWrite, Lane::HeavyWrite, Lane::RangeWrite]);
}

#[test]
fn only_tenants_that_are_present_or_rest_are_kept() {
    let mut script = Script::default();
    let _running = script.start("running", GET, 1);
    script.call("resting", of_range(0), MS, MAX_TURN_REST);
    script.call("gone", WRITE, MS, NO_WORK);
    script.now += MAX_PRESENCE;
    script.arrive("new", WRITE);
    assert!(script.rule.tenants.keys().map(|name| &**name).eq(["new", "resting", "running"]));
}
